"""Fragments the memory of a server with the default settings in a memory cgroup, which is how a container is limited.

Small values fill the cache. Then larger ones replace them, while a random fifth of the old keys is still read. Small keys are
evicted for that, and huge collections are deleted. It needs root, and fails if the server is killed or exceeds a bound.
"""
import argparse
import concurrent.futures
import contextlib
import os
import pathlib
import random
import sys
import time

from harness import MB, Server, encode

REQUESTS = {
    "strings": lambda key, element: encode("SET", key, element),
    "hashes": lambda key, element: encode("HSET", key, element, 1),
    "lists": lambda key, element: encode("RPUSH", key, element),
    "sets": lambda key, element: encode("SADD", key, element),
    "zsets": lambda key, element: encode("ZADD", key, 1, element),
    "streams": lambda key, element: encode("XADD", key, "*", "field", element),
}
WRITERS, HUGE_KEYS, SURVIVOR_SHARE = 2, 20, 5
BATCH_BYTES, BATCH_KEYS = 256 << 10, 1000
# The new values amount to `maxmemory` in this many rounds. Each begins with a read of the survivors.
ROUNDS = 16
PEAK_MULTIPLE, SETTLED_MULTIPLE, ALLOWANCE_BYTES = 1.25, 1.15, 32 * MB
REST_SECONDS = 3


@contextlib.contextmanager
def memory_cgroup(limit_bytes):
    """Yields the words that start a program in a new cgroup without swap."""
    lines = [line.split(":", 2) for line in pathlib.Path("/proc/self/cgroup").read_text().splitlines()]
    if own := next((path for _, controllers, path in lines if controllers == "memory"), None):
        parent, settings = f"/sys/fs/cgroup/memory{own}", {"memory.limit_in_bytes": limit_bytes, "memory.swappiness": 0}
    else:
        parent, settings = "/sys/fs/cgroup", {"memory.max": limit_bytes, "memory.swap.max": 0}
    folder = pathlib.Path(parent, f"larder-bench-{os.getpid()}")
    folder.mkdir()
    try:
        for name, value in settings.items():
            (folder / name).write_text(str(value))
        yield ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(folder / "cgroup.procs")]
    finally:
        folder.rmdir()


class Writer:
    def __init__(self, server, number, kind, is_huge):
        self.client, self.number, self.request, self.is_huge = server.connect(), number, REQUESTS[kind], is_huge
        self.random, self.elements = random.Random(number), 0

    def key(self, age, number):
        return f"{age}:{self.number}:{number % HUGE_KEYS if self.is_huge else number}"

    def write_batch(self, age, element_bytes):
        numbers = range(self.elements, self.elements + BATCH_BYTES // element_bytes)
        requests = (self.request(self.key(age, number), self.random.randbytes(element_bytes)) for number in numbers)
        self.client.socket.sendall(b"".join(requests))
        self.elements = numbers.stop
        for _ in numbers:
            if (reply := self.client.read()).startswith(b"-"):
                raise RuntimeError(reply)

    def fill(self, limit_bytes, element_bytes):
        while int(self.client.call("INFO", "memory").split(b"used_memory:")[1].split()[0]) < 0.95 * limit_bytes:
            self.write_batch("old", element_bytes)

    def replace(self, limit_bytes, element_bytes):
        keys = [self.key("old", number) for number in range(HUGE_KEYS if self.is_huge else self.elements)]
        self.random.shuffle(keys)
        survivors = keys[: len(keys) // SURVIVOR_SHARE]
        for _ in range(ROUNDS):
            for start in range(0, len(survivors), BATCH_KEYS):
                self.client.call("TOUCH", *survivors[start : start + BATCH_KEYS])
            if self.is_huge:
                self.client.call("DEL", keys.pop())
            for _ in range(limit_bytes // (WRITERS * ROUNDS * BATCH_BYTES)):
                self.write_batch("new", element_bytes)


def measure(server, kind, is_huge, sizes):
    """Returns whether the server has kept the bounds, and its figures."""
    limit_bytes = int(server.info("maxmemory"))
    writers = [Writer(server, number, kind, is_huge) for number in range(WRITERS)]
    try:
        with concurrent.futures.ThreadPoolExecutor(WRITERS) as pool:
            list(pool.map(lambda writer: writer.fill(limit_bytes, sizes[0]), writers))
            list(pool.map(lambda writer: writer.replace(limit_bytes, sizes[1]), writers))
        time.sleep(REST_SECONDS)
        writers[0].client.call("PING")
    except ConnectionError:
        return False, f"killed, with the status {server.process.wait(timeout=10)}"
    peak, settled = server.status_bytes("VmHWM"), server.status_bytes("VmRSS")
    excess = max(peak - PEAK_MULTIPLE * limit_bytes, settled - SETTLED_MULTIPLE * limit_bytes)
    figures = f"maxmemory {limit_bytes // MB} MB, peak {peak // MB} MB, settled {settled // MB} MB"
    return excess <= ALLOWANCE_BYTES, f"{figures}, CPU time {server.cpu_seconds():.1f} s"


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("program")
    parser.add_argument("megabytes", type=int, help="the size of the cgroup")
    parser.add_argument("--only", nargs="+", choices=REQUESTS, default=list(REQUESTS), help="only these types")
    parser.add_argument("--sizes", nargs=2, type=int, default=[1200, 10_000], help="the bytes of an old and of a new element")
    options = parser.parse_args()
    missed = []
    for kind in options.only:
        for is_huge in [False] if kind == "strings" else [False, True]:
            with memory_cgroup(options.megabytes * MB) as wrapper, Server(options.program, wrapper=wrapper) as server:
                is_within, figures = measure(server, kind, is_huge, options.sizes)
            name = f"{'huge' if is_huge else 'small'} {kind}"
            print(f"{name}: {figures}", flush=True)
            if not is_within:
                missed.append(name)
    if missed:
        sys.exit(f"killed, or beyond a bound: {', '.join(missed)}")


if __name__ == "__main__":
    main()
