"""What the Python applications of workloads.py share. That file describes their input and their variables."""

import os
import sys
import traceback

URL = os.environ["REDIS_URL"]


def record(job):
    with open(os.environ["RECORD"], "a") as file:
        print(job, file=file)


def serve(handle):
    for line in sys.stdin:
        try:
            reply = handle(*line.split())
        except Exception:
            traceback.print_exc()
            reply = ""
        print(reply, flush=True)
