"""The clients of the benchmark. A call counts as failed if its library gives up."""
import dataclasses
import json
import pathlib
import random
import time

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from deployments import LIMIT_SECONDS
from machines import start_until_ready

KEYS = [f"key:{number}" for number in range(300)]
VALUE = b"x" * 100
PAUSE_SECONDS = 0.02
WRITE_SHARE = 0.5
CALLERS_PER_SHARED_CONNECTION = 2


@dataclasses.dataclass
class Outcome:
    """The result of one caller in one round. Times are seconds."""

    errors: int = 0
    # From the start of a call to the next reply, also across failed calls.
    longest_wait: float = 0


def connect(port, database, **settings):
    client = redis.Redis("127.0.0.1", port, database, **settings)
    client.ping()
    return client


def connect_without_retries(port, database):
    """Its caller goes on at once after an error. So its wait is the servers' pause, without a library's back-off."""
    return connect(port, database, socket_timeout=LIMIT_SECONDS, retry=Retry(NoBackoff(), 0))


class Ioredis:
    """The callers of callers.js, with a connection for each item of `databases`."""

    def __init__(self, stack, port, databases):
        settings = {
            "port": port,
            "databases": databases,
            "callersPerConnection": CALLERS_PER_SHARED_CONNECTION,
            "keys": KEYS,
            "value": VALUE.decode(),
            "pauseSeconds": PAUSE_SECONDS,
            "writeShare": WRITE_SHARE,
        }
        self.process = start_until_ready(stack, "node", pathlib.Path(__file__).with_name("callers.js"), json.dumps(settings))

    def call_until(self, end):
        seconds = end - time.monotonic()
        output, _ = self.process.communicate(f"{seconds}\n", timeout=seconds + LIMIT_SECONDS)
        return [Outcome(**fields) for fields in json.loads(output)]


def fill(client):
    batch = client.pipeline(transaction=False)
    for key in KEYS:
        batch.set(key, VALUE)
    batch.wait(1, 0).execute()


def read_or_write(client):
    """A lost key counts as an error."""
    key = random.choice(KEYS)
    return client.set(key, VALUE) if random.random() < WRITE_SHARE else client.get(key) == VALUE


def call_until(end, client):
    """Goes on after `end` until it has had a reply."""
    outcome = Outcome()
    waiting_since = None
    while (began := time.monotonic()) < end or waiting_since:
        if began > end + LIMIT_SECONDS:
            raise RuntimeError("the servers have not recovered")
        waiting_since = waiting_since or began
        try:
            has_succeeded = read_or_write(client)
        except redis.RedisError:
            has_succeeded = False
        if has_succeeded:
            outcome.longest_wait = max(outcome.longest_wait, time.monotonic() - waiting_since)
            waiting_since = None
        else:
            outcome.errors += 1
        time.sleep(random.uniform(0, 2 * PAUSE_SECONDS))
    return outcome
