"""A producer of RQ jobs."""

import caller
import redis
import rq

queue = rq.Queue(connection=redis.from_url(caller.URL))
caller.serve(lambda job: queue.enqueue(caller.record, job).id)
