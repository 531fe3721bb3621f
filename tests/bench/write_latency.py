#!/usr/bin/env python3
"""The latency of a SET with a round trip of 1 ms between the servers. Redis with a replica is the control.

    tests/bench/write_latency.py --server BINARY [--update]

It needs root and redis-server. With --update it writes its table to docs/benchmarks.md.
It fails if the median of an overwrite at the key's node is above that of Redis with WAIT.
"""
import argparse
import contextlib
import dataclasses
import os
import statistics
import time

import publish
from deployments import wait_until
from harness import Client, Server, encode, larder_cluster
from machines import three_machines

KEYS = 2_000
# The writers take turns after this many keys, so that a slow phase of the machine affects all of them.
TURN_KEYS = 100
VALUE = "v" * 100
# All keys have this hash tag, and so the same owner.
TAG = "{k}"
# Without a pause, a write could queue behind the replication of the one before.
PAUSE_SECONDS = 0.002


@dataclasses.dataclass(frozen=True)
class Writer:
    title: str
    client: Client
    has_wait: bool = False


def write_ms(writer, number):
    client = writer.client
    request = encode("SET", f"{TAG}:{writer.title}:{number}", VALUE) + (encode("WAIT", 1, 0) if writer.has_wait else b"")
    expected = [b"+OK", b":1"] if writer.has_wait else [b"+OK"]
    time.sleep(PAUSE_SECONDS)

    began = time.perf_counter()
    client.socket.sendall(request)
    replies = [client.read() for _ in expected]
    seconds = time.perf_counter() - began
    if replies != expected:
        raise SystemExit(f"A write has failed: {replies}")
    return 1000 * seconds


def write_all_keys(writers):
    """Returns the milliseconds of each write, by the writer."""
    times = {writer: [] for writer in writers}
    for first in range(0, KEYS, TURN_KEYS):
        for writer in writers:
            times[writer] += [write_ms(writer, number) for number in range(first, first + TURN_KEYS)]
    return times


def cells(times):
    return [f"{statistics.median(times):.2f} ms", f"{statistics.quantiles(times, n=100)[-1]:.2f} ms"]


def larder_writers(stack, program, machines):
    nodes = stack.enter_context(larder_cluster(program, "--threads", 1, machines=machines))
    owner = next(node for node in nodes if node.connect().call("SET", TAG, 1) == b"+OK")
    other = next(node for node in nodes if node is not owner)
    return Writer("Larder, at the key's node", owner.connect()), Writer("Larder, through another node's gateway", other.connect(other.gateway_port))


def redis_writers(stack, machines):
    name = publish.peer_name("redis-server")
    primary = stack.enter_context(Server("redis-server", "--repl-diskless-sync-delay", 0, machine=machines[0]))
    replica = stack.enter_context(Server("redis-server", "--replicaof", primary.host, primary.port, machine=machines[1]))
    wait_until("the replica is in sync", lambda: replica.info("master_link_status") == "up")
    return Writer(name, primary.connect()), Writer(f"{name}, with `WAIT 1 0`", primary.connect(), has_wait=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    publish.add_options(parser)
    options = parser.parse_args()
    with three_machines(round_trip_ms=1) as machines, contextlib.ExitStack() as stack:
        at_owner, through_gateway = larder_writers(stack, os.path.abspath(options.server), machines)
        plain, with_wait = redis_writers(stack, machines)
        writers = [at_owner, through_gateway, plain, with_wait]
        new_keys = write_all_keys(writers)
        overwrites = write_all_keys(writers)

    rows = [[writer.title, *cells(new_keys[writer]), *cells(overwrites[writer])] for writer in writers]
    head = ["latency of `SET`", "new key, median", "new key, p99", "overwrite, median", "overwrite, p99"]
    publish.report(options, "write-latency", publish.table(head, rows))
    if (ratio := statistics.median(overwrites[at_owner]) / statistics.median(overwrites[with_wait])) > 1:
        publish.check_goals([f"an overwrite takes {ratio:.2f} times as long as that of Redis with WAIT"])


if __name__ == "__main__":
    main()
