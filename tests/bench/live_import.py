"""A live import while a client writes 20,000 times a second. After the cut-over, Larder must have every acknowledged write.

usage: live_import.py LARDER SOURCE...
"""
import contextlib
import random
import subprocess
import sys
import threading
import time

from harness import Server, encode

KEYS, RATE, PIPELINE, SECONDS = 500_000, 20_000, 100, 20


def random_write(numbers, count):
    """A key and its next value; None deletes it."""
    return b"key:%d" % numbers.randrange(KEYS), None if count % 10 == 0 else b"%0100d" % count


def write_until_paused(source, expected, times):
    client, numbers, began = source.connect(), random.Random(1), time.monotonic()
    client.socket.settimeout(5)
    with contextlib.suppress(TimeoutError):
        while True:
            writes = [random_write(numbers, len(times) + number) for number in range(PIPELINE)]
            client.socket.sendall(b"".join(encode("SET", key, value) if value else encode("DEL", key) for key, value in writes))
            for key, value in writes:
                client.read()
                expected[key] = value
                times.append(time.monotonic())
            time.sleep(max(0, began + len(times) / RATE - time.monotonic()))


def count_differences(target, expected):
    client, keys = target.connect(), list(expected)
    batches = (keys[start : start + 1000] for start in range(0, len(keys), 1000))
    pairs = (pair for batch in batches for pair in zip(batch, client.call("MGET", *batch)))
    return sum(value != (expected[key] or b"$-1") for key, value in pairs)


for program in sys.argv[2:]:
    with Server(program, "--repl-diskless-sync-delay", 0) as source, Server(sys.argv[1]) as target:
        source.connect().call("DEBUG", "POPULATE", KEYS, "key", 100)
        expected, times = {}, []
        writer = threading.Thread(target=write_until_paused, args=(source, expected, times), daemon=True)
        writer.start()
        command = f"{sys.argv[1]} import redis://127.0.0.1:{source.port} -p {target.port} --pause 600".split()
        importer = subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
        time.sleep(SECONDS)
        began = time.monotonic()
        importer.communicate(b"\n")
        if importer.returncode:
            sys.exit("the import failed")
        cut_over = time.monotonic() - began
        writer.join()
        sizes = [server.connect().call("DBSIZE")[1:].decode() for server in (source, target)]
        print(f"{program}: {len(times)} writes, {len(times) / (times[-1] - times[0]):.0f} a second; cut-over {cut_over:.2f} s; "
              f"{count_differences(target, expected)} keys differ; keys: {' and '.join(sizes)}", flush=True)
