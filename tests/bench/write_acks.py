#!/usr/bin/env python3
"""The CPU time of a SET that waits for its replica, beside the same SET without that wait.

    tests/bench/write_acks.py --server BINARY [--update]

It needs redis-benchmark. With --update it writes its table to docs/benchmarks.md.
"""
import argparse
import statistics
import subprocess

import publish
from harness import larder_cluster

# Connections, the length of their pipelines, and the requests of one turn.
LOADS = [(1, 1, 3_000), (50, 1, 20_000), (50, 16, 100_000)]
MODES = ["none", "auto"]
TURNS = 7
KEYS = 1_000


def cpu_us(nodes, primary, mode, load):
    """The CPU time of all nodes for one SET."""
    connections, pipeline, requests = load
    if (reply := primary.connect().call("CONFIG", "SET", "cluster-write-acks", mode)) != b"+OK":
        raise SystemExit(reply)
    command = f"redis-benchmark -p {primary.port} -c {connections} -P {pipeline} -n {requests} -r {KEYS}".split()
    before = sum(node.cpu_seconds() for node in nodes)
    subprocess.run([*command, "SET", "{k}:__rand_int__", "v" * 100], stdout=subprocess.DEVNULL, check=True)
    return (sum(node.cpu_seconds() for node in nodes) - before) * 1e6 / requests


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    publish.add_options(parser)
    options = parser.parse_args()
    rows = []
    with larder_cluster(options.server, "--threads", 1) as nodes:
        primary = next(node for node in nodes if node.connect().call("SET", "{k}", 1) == b"+OK")
        for load in LOADS:
            turns = [[cpu_us(nodes, primary, mode, load) for mode in MODES] for _ in range(TURNS)]
            free, waiting = map(statistics.median, zip(*turns))
            rows.append([str(load[0]), str(load[1]), f"{free:.1f} µs", f"{waiting:.1f} µs", f"{waiting / free:.1f} ×"])
    table = publish.table(["connections", "pipeline", "without the wait", "with it", "ratio"], rows)
    publish.report(options, "write-acks", table)


if __name__ == "__main__":
    main()
