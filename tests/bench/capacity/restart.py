"""Stops a full server with SIGTERM, and starts it again."""
import dataclasses
import pathlib
import tempfile
import time

from filling import Cache, Filling, is_peer

# All keys are counted, but only about this many batches are read back. They have about 1 GB of values.
CHECKED_BATCHES = 20_000
# A server has no excess left to evict when it has kept its keys for this long.
SETTLE_S = 0.5


@dataclasses.dataclass
class Outcome:
    keys: int
    lost_keys: int
    file_bytes: int
    stop_seconds: float
    start_seconds: float


def settled_keys(cache):
    before = None
    while (keys := cache.count_keys()) != before:
        before = keys
        time.sleep(SETTLE_S)
    return keys


def measure(program, batches, options):
    filling = Filling(batches)
    with tempfile.TemporaryDirectory() as folder:
        own = ["--shutdown-on-sigterm", "save"] if is_peer(program) else []
        words = [program, options.megabytes, options.threads, "--dir", folder, *own]
        with Cache(*words) as cache:
            filling.until_full(cache)
            stride = 1 + len(filling.written) // CHECKED_BATCHES
            unread_keys = cache.count_keys() - filling.read_back(cache, stride)
            keys, began = settled_keys(cache), time.monotonic()
            cache.process.terminate()
            if status := cache.process.wait():
                raise SystemExit(f"{program} has stopped with the status {status}.")
        stopped = time.monotonic()
        # Redis writes dump.rdb, and Larder writes dump.rdb.restart.
        file_bytes = sum(path.stat().st_size for path in pathlib.Path(folder).glob("dump.rdb*"))
        with Cache(*words) as cache:
            loaded = time.monotonic()
            lost_keys = keys - settled_keys(cache)
            filling.check(cache, stride, unread_keys)
    return Outcome(keys, lost_keys, file_bytes, stopped - began, loaded - stopped)
