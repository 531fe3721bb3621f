"""The page faults and the CPU time of large writes."""
import concurrent.futures
import dataclasses
import os
import pathlib
import socket

from filling import MB

# The limit, and the size of all values that the clients overwrite.
MEGABYTES, STORED_BYTES = 1024, 256 * MB
CLIENTS = 4
# The measured writes follow the first filling without a pause, and amount to one GB.
PASSES = 4


@dataclasses.dataclass
class Outcome:
    page_faults: int
    cpu_seconds: float


def page_faults(cache):
    return int(pathlib.Path(f"/proc/{cache.process.pid}/stat").read_text().rsplit(")", 1)[1].split()[7])


def write(clients, value, passes):
    """Each client has its own keys, and one SET in flight."""
    keys, body = STORED_BYTES // len(value), value + b"\r\n"

    def run(first, client):
        for key in [*range(first, keys, len(clients))] * passes:
            client.socket.sendall(b"*3\r\n$3\r\nSET\r\n$6\r\n%06d\r\n$%d\r\n" % (key, len(value)), socket.MSG_MORE)
            client.socket.sendall(body)
            if (reply := client.read()) != b"+OK":
                raise SystemExit(f"The server refused a write: {reply}")

    with concurrent.futures.ThreadPoolExecutor(len(clients)) as threads:
        list(threads.map(run, range(len(clients)), clients))


def measure(cache, value_bytes):
    clients, value = [cache.connect() for _ in range(CLIENTS)], os.urandom(value_bytes)
    write(clients, value, 1)
    faults, seconds = page_faults(cache), cache.cpu_seconds()
    write(clients, value, PASSES)
    return Outcome(page_faults(cache) - faults, cache.cpu_seconds() - seconds)
