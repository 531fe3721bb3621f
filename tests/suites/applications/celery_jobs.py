"""A Celery task. As a program, this file is its producer."""

import caller
import celery

app = celery.Celery(broker=caller.URL)
record = app.task(caller.record)

if __name__ == "__main__":
    caller.serve(record.delay)
