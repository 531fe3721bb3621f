"""Workloads and their load, in RESP and in memcached's text protocol.

Each connection has one batch of requests in flight. All keys and all values that are read have one size, so the size of
the replies is known, and the load does not parse them. A batch then costs it two system calls and little else.
"""
import array
import dataclasses
import functools
import itertools
import random
import socket
import struct
import time

from harness import encode

CONNECTIONS = 50
# Keys have 16 bytes: "key:" and a number of twelve digits.
KEY = b"key:%d"
FIRST_KEY = 10**11
# Number of random keys that a load uses in turn.
SAMPLES = 1 << 20
# Longest wait for the replies to a batch, in seconds. A miss ends in this timeout, because its reply is shorter.
REPLY_LIMIT_S = 20
FILL_PIPELINE = 20
MEMCACHED_STORED = b"STORED\r\n"
# A full memcached sometimes finds no item that it can evict at once. Such a write counts as done, in its favour.
MEMCACHED_REFUSAL = b"SERVER_ERROR out of memory storing object\r\n"


@dataclasses.dataclass(frozen=True)
class Data:
    """The contents of a server."""

    keys: int
    value_bytes: int = 100
    ttl: int = 0
    maxmemory_mb: int = 2048
    # The keys are more than the memory holds, and each write has a new key.
    overflows: bool = False
    # The name of a corpus, whose `values` are written in turn instead of filler.
    corpus: str = ""
    values: tuple = ()


@dataclasses.dataclass(frozen=True)
class Workload:
    name: str
    title: str
    data: Data
    writes: bool = False
    pipeline: int = 1
    keys_per_request: int = 1


def resp_exchange(workload, value):
    """Returns a request and its reply, with `KEY` for each key."""
    data, count = workload.data, workload.keys_per_request
    bulk = b"$%d\r\n%s\r\n" % (len(value), value)
    key = KEY % FIRST_KEY
    if workload.writes:
        request, reply = encode("SET", key, value, *(["EX", data.ttl] if data.ttl else [])), b"+OK\r\n"
    elif count == 1:
        request, reply = encode("GET", key), bulk
    else:
        request, reply = encode("MGET", *[key] * count), b"*%d\r\n" % count + bulk * count
    return request.replace(b"%", b"%%").replace(key, KEY), reply


def memcached_exchange(workload, value):
    """The same in memcached's text protocol."""
    data, count = workload.data, workload.keys_per_request
    value = b"%d\r\n%s\r\n" % (len(value), value.replace(b"%", b"%%"))
    if workload.writes:
        return b"set %s 0 %d %s" % (KEY, data.ttl, value), MEMCACHED_STORED
    return b"get%s\r\n" % (b" %s" % KEY * count), b"VALUE %s 0 %s" % (KEY, value) * count + b"END\r\n"


@functools.cache
def samples(keys):
    return array.array("q", random.Random(1).choices(range(FIRST_KEY, FIRST_KEY + keys), k=SAMPLES))


def key_numbers(data, share=0.0):
    """The endless keys of a load. Loads that run at the same time begin at different shares of the sequence."""
    if data.overflows:
        return itertools.count(FIRST_KEY + data.keys)
    numbers = samples(data.keys)
    return itertools.chain(numbers[int(share * SAMPLES) :], itertools.chain.from_iterable(itertools.repeat(numbers)))


class Load:
    """Connections to one server. They close at the end of the `with` block."""

    def __init__(self, port, workload, numbers, exchange=resp_exchange, connections=CONNECTIONS):
        values = workload.data.values or [b"v" * workload.data.value_bytes] * workload.pipeline
        requests = [exchange(workload, value)[0] for value in values]
        templates = list(map(b"".join, zip(*[iter(requests)] * workload.pipeline)))
        reply = exchange(workload, values[0])[1] * workload.pipeline
        self.pipeline = workload.pipeline
        self.batches = map(bytes.__mod__, itertools.cycle(templates), zip(*[iter(numbers)] * templates[0].count(KEY)))
        self.replies = bytearray(reply.replace(KEY, KEY % FIRST_KEY))
        # The replies to reads differ in their keys, so only their end is compared.
        self.ending = reply if workload.writes else reply[-5:]
        self.sockets = [socket.create_connection(("127.0.0.1", port)) for _ in range(connections)]
        for connection in self.sockets:
            connection.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # Python's own timeout would cost a further system call for each read.
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", REPLY_LIMIT_S, 0))

    def __enter__(self):
        return self

    def __exit__(self, *_):
        for connection in self.sockets:
            connection.close()

    def receive(self, connection):
        size = connection.recv_into(self.replies, 0, socket.MSG_WAITALL)
        if size != len(self.replies) or not self.replies.endswith(self.ending):
            self.accept_refusals(connection, bytes(self.replies[:size]))

    def accept_refusals(self, connection, replies):
        """Reads the rest of a batch in which memcached has refused writes. Any other reply is an error."""
        if self.ending.startswith(MEMCACHED_STORED):
            while replies.count(b"\n") < self.pipeline and (more := connection.recv(len(self.replies))):
                replies += more
            lines = replies.splitlines(keepends=True)
            if len(lines) == self.pipeline and set(lines) <= {MEMCACHED_STORED, MEMCACHED_REFUSAL}:
                return
        raise RuntimeError(f"unexpected replies: {replies[:200]}")

    def run(self, seconds):
        """Sends batches for this time, or until the keys end. Returns the number of requests, which all have replies."""
        deadline = time.monotonic() + seconds
        waiting = []
        for connection, batch in zip(self.sockets, self.batches):
            connection.sendall(batch)
            waiting.append(connection)
        batches = len(waiting)
        while waiting:
            answered, waiting = waiting, []
            goes_on = time.monotonic() < deadline
            for connection in answered:
                self.receive(connection)
                if goes_on and (batch := next(self.batches, None)):
                    connection.sendall(batch)
                    waiting.append(connection)
            batches += len(waiting)
        return batches * self.pipeline


def fill(port, data, exchange=resp_exchange):
    """Writes each key once."""
    pipeline = FILL_PIPELINE if data.keys % FILL_PIPELINE == 0 else 1
    workload = Workload("fill", "fill", data, writes=True, pipeline=pipeline)
    with Load(port, workload, range(FIRST_KEY, FIRST_KEY + data.keys), exchange, connections=4) as load:
        load.run(float("inf"))


def rotations(items, rounds):
    """All items once in each round. Each round begins with the next item, so that none is always first."""
    for number in range(rounds):
        first = number % len(items)
        yield from items[first:] + items[:first]


def choose(parser, workloads, names):
    """The workloads with these names, or all if there are no names."""
    if unknown := set(names) - {workload.name for workload in workloads}:
        parser.error(f"no workload is called {unknown.pop()}")
    return [workload for workload in workloads if not names or workload.name in names]


def print_row(*cells):
    """Prints a row of a Markdown table."""
    print("|", " | ".join(cells), "|", flush=True)


def print_head(*cells):
    print_row(*cells)
    print("|" + "---|" * len(cells))
