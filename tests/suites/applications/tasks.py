"""A Celery task, and a web application that waits for its result."""

import time

import celery
import flask

# Celery's transactions have keys of several slots, which a gateway serves in any database but 0.
URL = "redis://127.0.0.1/1"
TASK_SECONDS = 0.03

queue = celery.Celery(__name__, broker=URL, backend=URL)
app = flask.Flask(__name__)


@queue.task
def shout(word):
    time.sleep(TASK_SECONDS)
    return word.upper()


@app.get("/<word>")
def result(word):
    return shout.delay(word).get()
