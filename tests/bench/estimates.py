"""Compares `larder estimate` with the memory that an import then takes."""
import dataclasses
import pathlib
import re
import subprocess
import time

from harness import Server

ERROR_MAX = 0.15
UNITS = {"KB": 1 << 10, "MB": 1 << 20, "GB": 1 << 30}
COLUMNS = ["error of `larder estimate`", "the same for an RDB file"]
EXTEND_TTLS = "local keys = redis.call('KEYS', '*') for _, key in ipairs(keys) do redis.call('EXPIRE', key, 86400, 'GT') end return #keys"


@dataclasses.dataclass
class Comparison:
    imported_bytes: int
    # The relative errors, in the order of COLUMNS.
    errors: list

    def cells(self):
        return [f"{100 * error:+.1f} %" for error in self.errors]

    def is_close(self):
        return max(map(abs, self.errors)) <= ERROR_MAX


def freeze_keys(redis):
    """Extends all TTLs to a day, so that each measurement sees the same keys. Returns their number."""
    client, keys = redis.connect(), 0
    for database in re.findall(rb"db(\d+):", client.call("INFO", "keyspace")):
        client.call("SELECT", database)
        keys += int(client.call("EVAL", EXTEND_TTLS, 0)[1:])
    return keys


def estimate(program, source):
    text = subprocess.run([program, "estimate", source], capture_output=True, text=True)
    if not (found := re.match(r"Larder would need (?:at most )?about ([\d.]+) (\w+)", text.stdout)):
        raise SystemExit(text.stdout + text.stderr)
    return float(found[1]) * UNITS[found[2]]


def imported_bytes(program, file):
    with Server(program, "--compression", "yes") as larder:
        subprocess.run([program, "import", file, "-p", str(larder.port)], capture_output=True, check=True)
        last = None
        # The sweep and the defragmentation follow the import.
        while last != (last := int(larder.info("used_memory"))) or larder.info("compression_state") in ("training", "sweeping"):
            time.sleep(2)
        return last


def compare(program, redis):
    """The estimate samples a running Redis, and then reads a snapshot, which stays in that server's folder."""
    client = redis.connect()
    client.call("SAVE")
    file = pathlib.Path(client.call("CONFIG", "GET", "dir")[1].decode()) / "dump.rdb"
    real = imported_bytes(program, file)
    return Comparison(real, [estimate(program, source) / real - 1 for source in (f"redis://127.0.0.1:{redis.port}", file)])
