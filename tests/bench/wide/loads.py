"""The loads of the rows.

A load takes a row and its data, and returns a function that connects to a target. That is a context manager, whose value
runs the load a number of times and returns the number of operations. All targets get the same requests.
"""

import hashlib
import itertools
import os
import pathlib
import socket
import struct
import subprocess
import tempfile
import time
from contextlib import ExitStack, closing, contextmanager

from harness import encode
from scripts import SCRIPTS

PIPELINE = 48
# A pipeline is shorter if its requests and replies would have more bytes, or take longer.
PIPELINE_BYTES, PIPELINE_SECONDS = 1 << 20, 0.1
# A row has this many different pipelines, unless they would have more bytes.
PIPELINES, PIPELINES_BYTES = 50, 8 << 20
# The load does not parse replies. It ends each pipeline with this command, and reads until its reply.
END, END_REPLY = encode("ECHO", "\0end\0"), b"$5\r\n\0end\0\r\n"
BUFFER = memoryview(bytearray(1 << 20))
SUBSCRIBERS = 10
DIGESTS = {name: hashlib.sha1(script.encode()).hexdigest() for name, script in SCRIPTS.items()}

TOOLS = pathlib.Path(os.environ.get("LARDER_TEST_TOOLS", pathlib.Path.home() / ".cache/larder-ci"))
BULLMQ = pathlib.Path(__file__).with_name("bullmq.js")
JOBS = 500


def receive_until(connection, ending):
    """Returns the number of bytes."""
    total, tail = 0, b""
    while not tail.endswith(ending):
        if not (size := connection.recv_into(BUFFER)):
            raise ConnectionError("closed by the server")
        total, tail = total + size, tail[-len(ending) :] + BUFFER[max(size - len(ending), 0) : size]
    return total


def check(reply):
    """Fails if a reply is an error. No value of the benchmark begins as one does."""
    if isinstance(reply, list):
        for element in reply:
            check(element)
    elif reply[:1] == b"-" and reply[1:4].isalpha() and reply[1:4].isupper():
        raise RuntimeError(f"the server replied {reply[:200]}")


def send_all(client, requests):
    """Sends requests in pipelines, and checks their replies."""
    for batch in itertools.batched(requests, PIPELINE, strict=False):
        client.socket.sendall(b"".join(batch))
        for _ in batch:
            check(client.read())


def call_all(client, commands):
    send_all(client, (encode(*words) for words in commands))


def in_pipelines(operation, is_tls=False):
    """`operation` returns the commands of one operation."""
    batches, depth, sample = [], 0, operation()

    def prepare(client):
        nonlocal depth
        request = b"".join(encode(*words) for words in sample)
        began = time.monotonic()
        client.socket.sendall(request + END)
        size = len(request) + receive_until(client.socket, END_REPLY)

        in_time = int(PIPELINE_SECONDS / (time.monotonic() - began))
        depth = max(min(PIPELINE, PIPELINE_BYTES // size, in_time), 1)
        for _ in range(min(max(PIPELINES_BYTES // (size * depth), 2), PIPELINES)):
            batches.append(
                b"".join(encode(*words) for _ in range(depth) for words in operation()) + END
            )

    @contextmanager
    def connect(target):
        with closing(target.connect(is_tls)) as client:
            call_all(client, sample)
            if not batches:
                prepare(client)
            endless = itertools.cycle(batches)

            def run(times):
                for batch in itertools.islice(endless, times):
                    client.socket.sendall(batch)
                    receive_until(client.socket, END_REPLY)
                return times * depth

            yield run

    return connect


def commands_of(row, data):
    return data.fill_in(row.text.partition(",")[0], **DIGESTS)


def pipelines(row, data):
    return in_pipelines(lambda: commands_of(row, data))


def tls_pipelines(row, data):
    return in_pipelines(lambda: commands_of(row, data), is_tls=True)


def appends(_, data):
    def operations():
        for number in itertools.count():
            key = f"log:{number % 8}"
            yield [
                ("APPEND", key, data.rng.randbytes(20).hex()),
                *([("DEL", key)] if number % 4800 >= 4792 else []),
            ]

    return in_pipelines(operations().__next__)


def single_requests(row, data):
    requests = [commands_of(row, data)[0] for _ in range(PIPELINES)]

    @contextmanager
    def connect(target):
        def run(times):
            for words in itertools.islice(itertools.cycle(requests), times):
                check(client.call(*words))
            return times

        with closing(target.connect()) as client:
            yield run

    return connect


def connections(is_tls):
    def load(_, data):
        @contextmanager
        def connect(target):
            def run(times):
                for key in itertools.islice(itertools.cycle(data.keys), times):
                    with closing(target.connect(is_tls)) as client:
                        check(client.call("GET", key))
                        # A reset leaves no port in the state TIME_WAIT, of which there would soon be too many.
                        client.socket.setsockopt(
                            socket.SOL_SOCKET, socket.SO_LINGER, struct.pack("ii", 1, 0)
                        )
                return times

            yield run

        return connect

    return load


def subscribers(command, channel):
    def load(_, data):
        messages = [*(data.draw("value") for _ in range(PIPELINE - 1)), "last"]
        batch = b"".join(encode("PUBLISH", "news:today", message) for message in messages) + END

        @contextmanager
        def connect(target):
            def run(times):
                for _ in range(times):
                    publisher.socket.sendall(batch)
                    receive_until(publisher.socket, END_REPLY)
                    for listener in listeners:
                        receive_until(listener.socket, b"\r\nlast\r\n")
                return times * PIPELINE

            with ExitStack() as stack:
                publisher, *listeners = (
                    stack.enter_context(closing(target.connect())) for _ in range(1 + SUBSCRIBERS)
                )
                for listener in listeners:
                    listener.call(command, channel)
                yield run

        return connect

    return load


def blocked_clients(_, data):
    jobs = [("RPUSH", "jobs", data.draw("value")) for _ in range(PIPELINE)]

    @contextmanager
    def connect(target):
        def run(times):
            for _ in range(times):
                for worker in workers:
                    worker.socket.sendall(encode("BLPOP", "jobs", 0))
                # The server has read the other clients' requests when it answers this one.
                producer.call("LLEN", "jobs")
                call_all(producer, jobs)
                for worker in workers:
                    check(worker.read())
            return times * PIPELINE

        with ExitStack() as stack:
            producer, *workers = (
                stack.enter_context(closing(target.connect())) for _ in range(1 + PIPELINE)
            )
            yield run

    return connect


def bullmq_jobs(*_):
    modules = max(TOOLS.glob("suites/job-queue-*/node_modules"), default=None)
    if not modules:
        raise SystemExit(
            f"BullMQ is missing. Run: LARDER_TEST_TOOLS={TOOLS} tests/suites/job-queue --install"
        )

    @contextmanager
    def connect(target):
        def run(times):
            print(times * JOBS, file=application.stdin, flush=True)
            if not application.stdout.readline():
                errors.seek(0)
                raise RuntimeError(f"BullMQ has ended: {errors.read()}")
            return times * JOBS

        command = ["node", BULLMQ, str(target.port), str(target.database)]
        environment = os.environ | {"NODE_PATH": str(modules)}
        pipe = subprocess.PIPE
        # BullMQ warns about each eviction policy but one.
        with (
            tempfile.TemporaryFile("w+") as errors,
            subprocess.Popen(
                command, env=environment, stdin=pipe, stdout=pipe, stderr=errors, text=True
            ) as application,
        ):
            application.stdout.readline()
            yield run

    return connect
