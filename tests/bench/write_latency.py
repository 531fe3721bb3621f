#!/usr/bin/env python3
"""The latency of a SET with a round trip of 1 ms between the servers. Redis with a replica is the control.

    tests/bench/write_latency.py --server BINARY [--update]

It needs root and redis-server. With --update it writes its table to docs/benchmarks.md.
"""
import argparse
import os
import statistics
import time

import publish
from deployments import wait_until
from harness import Server, encode, larder_cluster
from machines import three_machines

KEYS = 2_000
VALUE = "v" * 100
# All keys have this hash tag, and so the same owner.
TAG = "{k}"
# Without a pause, a write could queue behind the replication of the one before.
PAUSE_SECONDS = 0.002


def write_ms(client, key, has_wait):
    request = encode("SET", key, VALUE) + (encode("WAIT", 1, 0) if has_wait else b"")
    expected = [b"+OK", b":1"] if has_wait else [b"+OK"]
    time.sleep(PAUSE_SECONDS)

    began = time.perf_counter()
    client.socket.sendall(request)
    replies = [client.read() for _ in expected]
    seconds = time.perf_counter() - began
    if replies != expected:
        raise SystemExit(f"A write has failed: {replies}")
    return 1000 * seconds


def row(title, client, has_wait=False):
    """Writes new keys, and then the same keys again."""
    cells = [title]
    for _ in range(2):
        times = [write_ms(client, f"{TAG}:{title}:{number}", has_wait) for number in range(KEYS)]
        cells += [f"{statistics.median(times):.2f} ms", f"{statistics.quantiles(times, n=100)[-1]:.2f} ms"]
    return cells


def larder_rows(program, machines):
    with larder_cluster(program, "--threads", 1, machines=machines) as nodes:
        owner = next(node for node in nodes if node.connect().call("SET", TAG, 1) == b"+OK")
        other = next(node for node in nodes if node is not owner)
        yield row("Larder, at the key's node", owner.connect())
        yield row("Larder, through another node's gateway", other.connect(other.gateway_port))


def redis_rows(machines):
    name = publish.peer_name("redis-server")
    with Server("redis-server", "--repl-diskless-sync-delay", 0, machine=machines[0]) as primary:
        with Server("redis-server", "--replicaof", primary.host, primary.port, machine=machines[1]) as replica:
            wait_until("the replica is in sync", lambda: replica.info("master_link_status") == "up")
            yield row(name, primary.connect())
            yield row(f"{name}, with `WAIT 1 0`", primary.connect(), has_wait=True)


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    publish.add_options(parser)
    options = parser.parse_args()
    with three_machines(round_trip_ms=1) as machines:
        rows = [*larder_rows(os.path.abspath(options.server), machines), *redis_rows(machines)]
    head = ["latency of `SET`", "new key, median", "new key, p99", "overwrite, median", "overwrite, p99"]
    publish.report(options, "write-latency", publish.table(head, rows))


if __name__ == "__main__":
    main()
