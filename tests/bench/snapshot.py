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


def background_save(server):
    before, bytes_before, began = latency_ms(server), memory_bytes(server), time.monotonic()
    server.connect().call("BGSAVE")
    during, growth = latency_ms(server), memory_bytes(server) / bytes_before
    while server.info("rdb_bgsave_in_progress") == "1":
        time.sleep(0.1)
    return *before, *during, growth, time.monotonic() - began


for program in sys.argv[2:]:
    with tempfile.TemporaryDirectory() as folder:
        flags = ["--dir", folder] + (["--rdbcompression", "no"] if program.endswith("-server") else [])
        with Server(program, *flags) as server:
            server.connect().call("DEBUG", "POPULATE", KEYS, "key", len(VALUE))
            figures = map(statistics.median, zip(*(background_save(server) for _ in range(ROUNDS))))
            print(program, "BGSAVE: p99.9 and maximum {:.3f} and {:.1f} ms before, {:.3f} and {:.1f} ms during it; "
                  "memory {:.3f} times; {:.1f} s".format(*figures))
            began = time.monotonic()
            server.connect().socket.sendall(encode("SHUTDOWN", "SAVE"))
            server.process.wait()
        stopped = time.monotonic()
        with Server(program, *flags) as server:
            size = pathlib.Path(folder, "dump.rdb").stat().st_size
            print(f"{program} restart: stop {stopped - began:.1f} s, load {time.monotonic() - stopped:.1f} s, "
                  f"{size // 10**6} MB, keys {server.connect().call('DBSIZE').decode()}", flush=True)
