"""Snapshots of keys with 100 bytes: the phases of a restart, and the cost of BGSAVE for a client and in memory.

usage: snapshot.py KEYS PROGRAM...
"""
import pathlib
import statistics
import sys
import tempfile
import time

from harness import Server, encode

KEYS, ROUNDS, SECONDS = int(sys.argv[1]), 3, 3
VALUE = b"v" * 100


def latency_ms(server):
    """p99.9 and maximum of one client that alternates GET and SET."""
    client, times, end = server.connect(), [], time.monotonic() + SECONDS
    while time.monotonic() < end:
        key = b"key:%d" % (len(times) * 7919 % KEYS)
        request = encode("SET", key, VALUE) if len(times) % 2 else encode("GET", key)
        began = time.perf_counter()
        client.socket.sendall(request)
        client.read()
        times.append((time.perf_counter() - began) * 1e3)
    times.sort()
    return times[len(times) * 999 // 1000], times[-1]


def memory_bytes(server):
    """Proportional set size, with that of a forked child."""
    process = pathlib.Path(f"/proc/{server.process.pid}")
    children = (process / f"task/{server.process.pid}/children").read_text().split()
    pages = [(folder / "smaps_rollup").read_text() for folder in [process, *(process.with_name(child) for child in children)]]
    return sum(int(page.split("Pss:")[1].split()[0]) for page in pages)


def wait_for_save(server):
    while server.info("rdb_bgsave_in_progress") == "1":
        time.sleep(0.1)


def background_save(server, is_redis):
    before, bytes_before, began = latency_ms(server), memory_bytes(server), time.monotonic()
    server.connect().call("BGSAVE")
    during, growth = latency_ms(server), memory_bytes(server) / bytes_before
    wait_for_save(server)
    if not is_redis:
        print("longest step:", longest_step_us(server), "µs")
    return *before, *during, growth, time.monotonic() - began


def longest_step_us(server):
    """CPU time for which Larder's last BGSAVE held a lock at most."""
    return int(server.info("rdb_last_bgsave_longest_step_us"))


def large_values(program):
    """The longest steps for a string of 100 MB, and a collection of each type with a million elements."""
    with tempfile.TemporaryDirectory() as folder, Server(program, "--dir", folder) as server:
        client, steps = server.connect(), []
        client.call("SETRANGE", "string", 100_000_000, "x")
        adds = "redis.call('rpush', 'list', n) redis.call('sadd', 'set', n) redis.call('hset', 'hash', n, n)"
        adds += " redis.call('zadd', 'zset', n, n) redis.call('xadd', 'stream', '*', 'field', n)"
        for first in range(0, 1_000_000, 1000):
            client.call("EVAL", f"for n = ARGV[1], ARGV[1] + 999 do {adds} end", 0, first)
        for _ in range(ROUNDS):
            client.call("BGSAVE")
            wait_for_save(server)
            steps.append(longest_step_us(server))
        print(program, "longest steps with large values, in µs:", *steps)


for program in sys.argv[2:]:
    is_redis = program.endswith("-server")
    with tempfile.TemporaryDirectory() as folder:
        flags = ["--dir", folder, "--rdbcompression", "no"]
        flags += ["--shutdown-on-sigterm", "save"] if is_redis else ["--compression", "no"]
        with Server(program, *flags) as server:
            server.connect().call("DEBUG", "POPULATE", KEYS, "key", len(VALUE))
            figures = map(statistics.median, zip(*(background_save(server, is_redis) for _ in range(ROUNDS))))
            print(program, "BGSAVE: p99.9 and maximum {:.3f} and {:.1f} ms before, {:.3f} and {:.1f} ms during it; "
                  "memory {:.3f} times; {:.1f} s".format(*figures))
            began = time.monotonic()
            server.process.terminate()
            server.process.wait()
        stopped = time.monotonic()
        # Larder's stop writes dump.rdb.restart, beside the older file of BGSAVE.
        size = max((path.stat() for path in pathlib.Path(folder).glob("dump.rdb*")), key=lambda file: file.st_mtime).st_size
        with Server(program, *flags) as server:
            print(f"{program} restart: stop {stopped - began:.1f} s, load {time.monotonic() - stopped:.1f} s, "
                  f"{size // 10**6} MB, keys {server.connect().call('DBSIZE').decode()}", flush=True)
    if not is_redis:
        large_values(program)
