"""A large database gets a replica and then moves, while a client writes through the gateway. No write may be lost.

usage: large_database.py LARDER [KEYS [WRITES_PER_SECOND]]
"""
import random
import sys
import threading
import time

from harness import larder_cluster

KEYS = int(sys.argv[2]) if len(sys.argv) > 2 else 2_000_000
RATE = int(sys.argv[3]) if len(sys.argv) > 3 else 50_000
PIPELINE, BATCH, STEP_LIMIT_SECONDS = 500, 1000, 300
SET = b"*3\r\n$3\r\nSET\r\n$12\r\nkey:%08d\r\n$100\r\n%0100d\r\n"


def connect(node):
    """A connection to database 1."""
    client = node.connect(node.gateway_port)
    if client.call("SELECT", 1) != b"+OK":
        sys.exit("SELECT has failed")
    return client


class Writer(threading.Thread):
    """Overwrites random keys at a fixed rate. The value of each write is its number."""

    def __init__(self, node):
        super().__init__(daemon=True)
        self.client, self.expected = connect(node), [0] * KEYS
        self.writes, self.longest_wait, self.is_over = 0, 0, False

    def write(self, keys):
        writes = list(zip(keys, range(self.writes, self.writes + len(keys))))
        request, began = b"".join(SET % write for write in writes), time.monotonic()
        self.client.socket.sendall(request)
        replies = self.client.reader.read(5 * len(writes))
        if replies != b"+OK\r\n" * len(writes):
            raise RuntimeError(f"a write has failed: {replies.replace(b'+OK', b'').strip()[:100]}")
        self.longest_wait = max(self.longest_wait, time.monotonic() - began)
        for key, number in writes:
            self.expected[key] = number
        self.writes += len(writes)

    def run(self):
        numbers, began, first = random.Random(1), time.monotonic(), self.writes
        while not self.is_over:
            self.write(numbers.choices(range(KEYS), k=PIPELINE))
            time.sleep(max(0, began + (self.writes - first) / RATE - time.monotonic()))


def place(node):
    """The fields of the database in CLUSTER DATABASES."""
    [fields] = node.connect().call("CLUSTER", "DATABASES")
    return dict(zip(fields[::2], fields[1::2]))


def measure(name, writer, nodes, command, is_done):
    """Sends a command to the first node, and prints a row of the table when all nodes have reached a state."""
    writer.longest_wait, first, began, peak = 0, writer.writes, time.monotonic(), 0
    if command and nodes[0].connect().call(*command) != b"+OK":
        sys.exit(f"{name}: the command has failed")
    while not all(is_done(place(node)) for node in nodes):
        if not writer.is_alive() or time.monotonic() > began + STEP_LIMIT_SECONDS:
            sys.exit(f"{name}: the step has failed")
        peak = max(peak, *(node.status_bytes("VmRSS") for node in nodes))
        time.sleep(0.1)
    took = time.monotonic() - began
    rate = (writer.writes - first) / took
    print(f"| {name} | {took:.1f} s | {rate:,.0f} | {writer.longest_wait * 1000:.0f} ms | {peak >> 20} MB |", flush=True)


def count_differences(node, expected):
    client, differences = connect(node), 0
    for first in range(0, KEYS, BATCH):
        keys = range(first, min(first + BATCH, KEYS))
        values = client.call("MGET", *(b"key:%08d" % key for key in keys))
        differences += sum(value != b"%0100d" % expected[key] for key, value in zip(keys, values, strict=True))
    return differences


def main(nodes):
    ids = {node.connect().call("CLUSTER", "MYID"): node for node in nodes}
    writer = Writer(nodes[0])
    for first in range(0, KEYS, BATCH):
        writer.write(range(first, min(first + BATCH, KEYS)))
    writer.start()
    print("| | time | writes a second | longest wait for a pipeline | resident memory of the largest node |\n|---|---|---|---|---|")
    until = time.monotonic() + 3
    measure("without a replica", writer, nodes, None, lambda _: time.monotonic() > until)
    measure("new replica", writer, nodes, ("CLUSTER", "SET-REPLICAS", 1), lambda fields: fields[b"replicas"])
    until = time.monotonic() + 3
    measure("with a replica", writer, nodes, None, lambda _: time.monotonic() > until)
    before = place(nodes[0])
    [target] = set(ids) - {before[b"node"], *before[b"replicas"]}
    has_moved = lambda fields: fields[b"node"] == target and len(fields[b"replicas"]) == 1
    measure("move to the third node", writer, nodes, ("CLUSTER", "MOVE-DATABASE", 1, target), has_moved)
    if not writer.is_alive():
        sys.exit("the client has failed")
    writer.is_over = True
    writer.join()
    for node in nodes:
        lines = node.connect().call("CLUSTER", "INFO").decode().split()
        pauses = [line.removeprefix("cluster_stats_migration_") for line in lines if "migration_pauses" in line]
        print(f"\nport {node.port}:", *pauses)
    differences = count_differences(nodes[0], writer.expected)
    [replica] = place(nodes[0])[b"replicas"]
    ids[target].process.kill()
    while place(ids[replica])[b"node"] != replica:
        time.sleep(0.1)
    after_failover = count_differences(ids[replica], writer.expected)
    print(f"\n{differences} keys differ after the move, and {after_failover} after a crash of the new owner")
    sys.exit(differences + after_failover > 0)


with larder_cluster(sys.argv[1], "--cluster-replicas", 0, "--compression", "no") as cluster:
    main(cluster)
