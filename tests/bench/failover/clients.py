"""The clients of the benchmark. None repeats a call, so that each error counts."""
import dataclasses
import random
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from deployments import LIMIT_SECONDS
from harness import Client, encode

KEYS = [f"key:{number}" for number in range(300)]
VALUE = b"x" * 100
PAUSE_SECONDS = 0.02
WRITE_SHARE = 0.1


@dataclasses.dataclass
class Outcome:
    """The result of one caller in one round. Times are seconds."""

    errors: int = 0
    # From the start of a call to the next reply, also across failed calls.
    longest_wait: float = 0


def connect(port, database):
    client = redis.Redis("127.0.0.1", port, database, socket_timeout=LIMIT_SECONDS, retry=Retry(NoBackoff(), 0))
    client.ping()
    return client


class SharedConnection:
    """Carries the requests of several callers, as ioredis, node-redis and Lettuce do. A reply waits for all earlier ones."""

    def __init__(self, port):
        self.port, self.client = port, Client(port)
        self.lock, self.reader = threading.Lock(), ThreadPoolExecutor(1)

    def call(self, *words):
        client = None
        try:
            with self.lock:
                client = self.client = self.client or Client(self.port)
                client.socket.sendall(encode(*words))
                reply = self.reader.submit(client.read)
            return reply.result(LIMIT_SECONDS)
        except ConnectionError:
            with self.lock:
                if self.client is client:
                    self.client = None
            raise

    def get(self, key):
        return self.call("GET", key)

    def set(self, key, value):
        return self.call("SET", key, value) == b"+OK"


def fill(client):
    batch = client.pipeline(transaction=False)
    for key in KEYS:
        batch.set(key, VALUE)
    batch.wait(1, 0).execute()


def read(client):
    """A lost key counts as an error."""
    return client.get(random.choice(KEYS)) == VALUE


def write(client):
    return client.set(random.choice(KEYS), VALUE)


def read_or_write(client):
    return write(client) if random.random() < WRITE_SHARE else read(client)


def call_until(end, client, call):
    """Goes on after `end` until it has had a reply."""
    outcome = Outcome()
    waiting_since = None
    while (began := time.monotonic()) < end or waiting_since:
        if began > end + LIMIT_SECONDS:
            raise RuntimeError("the servers have not recovered")
        waiting_since = waiting_since or began
        try:
            has_succeeded = call(client)
        except (redis.RedisError, ConnectionError):
            has_succeeded = False
        if has_succeeded:
            outcome.longest_wait = max(outcome.longest_wait, time.monotonic() - waiting_since)
            waiting_since = None
        else:
            outcome.errors += 1
        time.sleep(random.uniform(0, 2 * PAUSE_SECONDS))
    return outcome
