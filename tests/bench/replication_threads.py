#!/usr/bin/env python3
"""Counts the user-space instructions per replicated write on each thread, for nodes with one worker and with eight.

    tests/bench/replication_threads.py target/release/larder [--requests N]

Two nodes run under callgrind, and replicate each other. Each gets the same number of SETs of 100 bytes, in pipelines of
16, so it sends one write and applies one for each write of a client. The busiest replication thread limits the writes
of a node, and the control thread should have no part in them. The table has the mean of both nodes. It includes
periodic work, which grows with the time of a run, so use an idle machine.
"""
import argparse
import binascii
import concurrent.futures
import contextlib
import pathlib
import runpy
import sys
import tempfile
import time

from harness import Server, encode, reserve_port

INSTRUCTIONS = runpy.run_path(str(pathlib.Path(__file__).with_name("instructions")))
# Longest wait for a cluster, in seconds.
FORM_LIMIT_S = 300
PIPELINE = 16
CONNECTIONS = 32
KEYS = 16_384


class CountedNode(Server):
    """A node under callgrind, which counts each thread on its own once `tell` has turned the instrumentation on."""

    tell = INSTRUCTIONS["CountedServer"].tell

    def __init__(self, program, folder, *flags):
        self.folder = folder
        callgrind = ["valgrind", "-q", "--tool=callgrind", "--instr-atstart=no", "--separate-threads=yes"]
        super().__init__(program, *flags, wrapper=[*callgrind, "--fair-sched=yes", f"--callgrind-out-file={folder}/%p"])

    def counts(self):
        """Returns the instructions since `zero` of the control thread, and those of each replication thread."""
        self.tell("dump")
        control, replication = 0, []
        for path in self.folder.glob(f"{self.process.pid}.1-*"):
            text = path.read_text()
            total = next(int(line.split()[1]) for line in text.splitlines() if line.startswith("totals:"))
            # Callgrind does not name the threads, so the functions that they have run tell them apart.
            if "larder::peer::control::status" in text:
                control = total
            elif "larder::peer::" in text:
                replication.append(total)
        if not control or not replication:
            sys.exit("callgrind shows no threads of the cluster; the program needs its symbols")
        return control, replication


def start_cluster(stack, program, folder, workers):
    ports = [reserve_port(), reserve_port()]
    flags = ["--cluster-seeds", f"127.0.0.1:{ports[0]}", "--cluster-bootstrap-expect", 2, "--threads", workers]
    flags += ["--cluster-node-timeout", 60_000, "--cluster-join-delay", 0, "--maxmemory", "1gb"]
    nodes = [stack.enter_context(CountedNode(program, folder, *flags, "--cluster-port", port)) for port in ports]
    deadline = time.monotonic() + FORM_LIMIT_S
    while not all(map(is_in_sync, nodes)):
        if time.monotonic() > deadline:
            sys.exit(f"two nodes did not form a cluster within {FORM_LIMIT_S} s")
        time.sleep(0.2)
    return nodes


def is_in_sync(node):
    info = node.connect().call("CLUSTER", "INFO").decode().split()
    zeros = ["slots_misplaced", "placement_pending", "slots_under_replicated"]
    return {"cluster_state:ok", "cluster_known_nodes:2", *(f"cluster_{name}:0" for name in zeros)} <= set(info)


def pipelines(node):
    """Pipelines of SETs that cover `KEYS` keys of a node."""
    ranges = node.connect().call("CLUSTER", "SLOTS")
    own = [range(int(start[1:]), int(end[1:]) + 1) for start, end, owner, *_ in ranges if int(owner[1][1:]) == node.port]
    keys = (b"key:%012d" % number for number in range(4 * KEYS))
    keys = [key for key in keys if any(binascii.crc_hqx(key, 0) % 16_384 in slots for slots in own)][:KEYS]
    sets = [encode("SET", key, "v" * 100) for key in keys]
    return [b"".join(sets[first : first + PIPELINE]) for first in range(0, KEYS, PIPELINE)]


def write(node, batches, requests):
    """Sends about this many SETs, and waits until the replica has them. Returns their number."""
    clients = [node.connect() for _ in range(CONNECTIONS)]
    sent = 0
    while sent < requests:
        for client in clients:
            client.socket.sendall(batches[sent // PIPELINE % len(batches)])
            sent += PIPELINE
        for client in clients:
            if any(client.read() != b"+OK" for _ in range(PIPELINE)):
                sys.exit("a SET has failed")
    if any(client.call("WAIT", 1, 60_000) != b":1" for client in clients):
        sys.exit("the replica has fallen behind")
    return sent


def measure(program, workers, requests):
    """Returns the instructions per write of the control thread, the busiest replication thread, and all of those."""
    with contextlib.ExitStack() as stack:
        folder = pathlib.Path(stack.enter_context(tempfile.TemporaryDirectory()))
        nodes = start_cluster(stack, program, folder, workers)
        batches = [pipelines(node) for node in nodes]
        pool = stack.enter_context(concurrent.futures.ThreadPoolExecutor())
        for node in nodes:
            node.tell("instrumentation", "on")
        list(pool.map(write, nodes, batches, [KEYS, KEYS]))
        for node in nodes:
            node.tell("zero")
        writes = sum(pool.map(write, nodes, batches, [requests, requests]))
        # The control thread publishes the status in this time, by which `counts` knows it.
        time.sleep(2)
        counts = [node.counts() for node in nodes]
        columns = [(control, max(replication), sum(replication)) for control, replication in counts]
        return [round(sum(column) / writes) for column in zip(*columns)]


def main():
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("program")
    parser.add_argument("--requests", type=int, default=100_000, help="SETs for each node")
    options = parser.parse_args()
    INSTRUCTIONS["hide_kernel_auxv"]()
    print("| workers | control thread | busiest replication thread | all replication threads |\n|---|---|---|---|")
    for workers in [1, 8]:
        counts = measure(options.program, workers, options.requests)
        print("|", " | ".join(f"{number:,}" for number in [workers, *counts]), "|", flush=True)


main()
