"""The full clusters that `cluster` compares, and the work that their threads do."""
import collections
import contextlib
import dataclasses
import os
import pathlib
import re
import subprocess
import sys
import tempfile
import time

from deployments import redis_cluster, wait_until
from harness import Server, larder_cluster, reserve_port
from traffic import SLOTS, Load, count_keys, slot_owners

# The loads read and overwrite this many keys.
KEYS = 60_000
# This share of the cache is written after those keys. A replica of Larder is told of a read only if a sixteenth of the
# memory has been written since the key's last use. That holds for the long tail of a real cache, so it must hold here.
AGEING_SHARE = 0.1
# Redis's LRU clock counts whole seconds, and its timer updates it ten times a second.
LRU_TICK_S = 1.1


@dataclasses.dataclass(frozen=True)
class Setup:
    """Redis has as many primaries as Larder has nodes."""

    nodes: int = 3
    # With 0, the values are short, real JSON.
    random_value_bytes: int = 0

    def megabytes(self, for_short_values):
        return for_short_values * (4 if self.random_value_bytes else 1)


@dataclasses.dataclass
class Cluster:
    # All processes whose work counts.
    servers: list
    # The address that takes the keys of each slot: for a client with cluster support, and for one without.
    owners: list
    proxy: list
    # The servers whose DBSIZE add up to the keys of the cluster.
    primaries: list
    load: Load

    def fill(self, name):
        began = time.monotonic()
        self.load.fill(self.owners or self.proxy, lambda: count_keys(self.primaries))
        print(f"{name} is full with {count_keys(self.primaries):,} keys after {time.monotonic() - began:.0f} s.", file=sys.stderr)

    def write_keys_of_loads(self):
        # A fast machine fills Redis within one tick. It would then evict these keys as readily as the older ones.
        time.sleep(LRU_TICK_S)
        self.load.order("fill", Addresses=self.owners or self.proxy, From=0, To=KEYS)
        self.load.write_new_keys(self.owners or self.proxy, int(AGEING_SHARE * count_keys(self.primaries)))

    def cpu_seconds(self):
        return sum(server.cpu_seconds() for server in self.servers)

    def thread_counters(self):
        """The nanoseconds on a core and the number of wake-ups so far, each by a thread's name and id.

        The kernel counts each time that a thread gets a core. So on a busy machine, preemptions add to the wake-ups.
        """
        nanoseconds, wakeups = collections.Counter(), collections.Counter()
        for server in self.servers:
            for task in pathlib.Path(f"/proc/{server.process.pid}/task").iterdir():
                # A thread may end at any time.
                with contextlib.suppress(FileNotFoundError, ProcessLookupError):
                    thread = re.sub(r"\d+$", "N", (task / "comm").read_text().strip()), task.name
                    nanoseconds[thread], _, wakeups[thread] = map(int, (task / "schedstat").read_text().split())
        return nanoseconds, wakeups


def start_larder(stack, program, options):
    flags = ["--threads", options.workers, "--maxmemory", f"{options.megabytes}mb", "--compression", options.compression]
    nodes = stack.enter_context(larder_cluster(program, *flags, machines=[None] * options.setup.nodes))
    gateway = nodes[0].address(nodes[0].gateway_port)
    return Cluster(nodes, slot_owners(nodes[0]), [gateway] * SLOTS, nodes, stack.enter_context(Load(options)))


def redis_flags(options):
    """A node of Larder holds replicas, too. So a primary and a replica of Redis have its memory together."""
    return ["--maxmemory", f"{options.megabytes * 512}kb", "--maxmemory-policy", "allkeys-lru"]


def wait_for_replicas(primaries):
    wait_until("the replicas are in sync", lambda: all(b"state=online" in server.connect().call("INFO", "replication") for server in primaries))


def start_redis_cluster(stack, options):
    servers = stack.enter_context(redis_cluster(*redis_flags(options), primaries=options.setup.nodes))
    primaries = servers[: options.setup.nodes]
    wait_for_replicas(primaries)
    return Cluster(servers, slot_owners(servers[0]), [], primaries, stack.enter_context(Load(options)))


class Nutcracker(Server):
    def __init__(self, servers, folder):
        self.port, self.password = reserve_port(), ""
        # The default hash would send long runs of successive keys to one server.
        lines = [f"listen: {self.address()}", "redis: true", "hash: murmur", "distribution: modula"]
        lines += ["servers:", *(f" - {server.address()}:1" for server in servers)]
        path = pathlib.Path(folder) / "nutcracker.yml"
        path.write_text("\n  ".join(["cache:", *lines]) + "\n")
        words = ["nutcracker", "-c", path, "-a", "127.0.0.1", "-s", reserve_port(), "-o", os.devnull]
        self.process = subprocess.Popen(map(str, words))

    def is_ready(self):
        return self.connect().call("PING") == b"+PONG"


def start_nutcracker(stack, options):
    """Three primaries with a replica each, but without cluster mode, behind nutcracker (twemproxy)."""

    def start_redis(*flags):
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        own = ["--bind", "127.0.0.1", "--dir", folder, "--repl-diskless-sync-delay", 0]
        return stack.enter_context(Server("redis-server", *own, *redis_flags(options), *flags))

    primaries = [start_redis() for _ in range(3)]
    replicas = [start_redis("--replicaof", primary.host, primary.port) for primary in primaries]
    wait_for_replicas(primaries)
    proxy = stack.enter_context(Nutcracker(primaries, options.folder))
    return Cluster([proxy, *primaries, *replicas], [], [proxy.address()] * SLOTS, primaries, stack.enter_context(Load(options)))
