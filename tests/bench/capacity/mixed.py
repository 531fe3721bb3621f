"""The share of a small limit that entries of mixed sizes fill, and the resident memory that they take."""
import dataclasses
import math
import random
import time

from filling import BATCH_BYTES, MB, OK
from real_traces import read_requests

# The length of a value, by the name of its mix.
MIXES = {
    "around 150 B": lambda draws: draws.lognormvariate(math.log(150), 0.9),
    "around 600 B": lambda draws: draws.lognormvariate(math.log(600), 1),
    "60 B to 16 KB": lambda draws: 60 * (16_000 / 60) ** draws.random(),
    "100 B to 100 KB": lambda draws: 100 * 1000 ** draws.random(),
}
# An entry counts as its value and these bytes, which include its key of ten digits.
ENTRY_BYTES = 28
# The writes amount to this multiple of the limit. Each filling takes at least a second, so that Larder's reserve can adjust.
FILLINGS = 4
# Larder starts its last threads after it has begun to answer.
START_S = 0.3
# The real traces that have sizes.
TRACES = ["adaptsize", "cloudphysics", "twitter52"]
BATCH_REQUESTS = 32
# Values are random parts of this many random bytes.
NOISE_BYTES = 8 * MB
GET = b"*2\r\n$3\r\nGET\r\n$10\r\n%010d\r\n"
SET = b"*3\r\n$3\r\nSET\r\n$10\r\n%010d\r\n$%d\r\n%s\r\n"


@dataclasses.dataclass
class Outcome:
    entry_bytes: int
    empty_resident_bytes: int
    grown_resident_bytes: int
    # All resident memory of the full server, except the pages of files.
    anonymous_bytes: int


class Writes:
    """The requests for one mix and limit. The values are random, so compression gains nothing."""

    def __init__(self, mix, megabytes):
        draws = random.Random(1)
        noise = memoryview(draws.randbytes(NOISE_BYTES))
        # The bytes of each entry by the number of its key, and pairs of encoded requests and their number.
        self.sizes, self.batches = [], []
        total_bytes = 0
        while total_bytes < FILLINGS * megabytes * MB:
            requests, end_bytes = [], total_bytes + BATCH_BYTES
            while total_bytes < end_bytes:
                length = min(int(MIXES[mix](draws)), MB)
                requests.append(encode_write(len(self.sizes), length, noise, draws))
                self.sizes.append(length + ENTRY_BYTES)
                total_bytes += self.sizes[-1]
            self.batches.append((b"".join(requests), len(requests)))

    def send(self, cache):
        began = time.monotonic()
        for number, (requests, count) in enumerate(self.batches):
            time.sleep(max(0, began + FILLINGS * number / len(self.batches) - time.monotonic()))
            cache.send_writes([requests], OK * count)


class Replay:
    """A real trace with random values. Each request is a GET, and each miss is followed by a SET."""

    def __init__(self, path):
        self.requests = read_requests(path)
        self.sizes = {key: length + ENTRY_BYTES for key, length in self.requests.sizes.items()}
        self.noise = memoryview(random.Random(1).randbytes(NOISE_BYTES))

    def send(self, cache):
        draws, began, count = random.Random(1), time.monotonic(), len(self.requests.keys)
        for start in range(0, count, BATCH_REQUESTS):
            time.sleep(max(0, began + FILLINGS * start / count - time.monotonic()))
            keys = dict.fromkeys(self.requests.keys[start : start + BATCH_REQUESTS])
            cache.client.socket.sendall(b"".join(GET % key for key in keys))
            missing = [key for key in keys if cache.client.read() == b"$-1"]
            writes = [encode_write(key, self.requests.sizes[key], self.noise, draws) for key in missing]
            cache.client.socket.sendall(b"".join(writes))
            refusals = [reply for reply in (cache.client.read() for _ in writes) if reply != b"+OK"]
            # With 8 MB, Redis 8.8 refuses a few writes with OOM. An application would go on, too.
            if refusals and not cache.is_peer:
                raise SystemExit(f"Larder refused a write: {refusals[0]}")


def encode_write(key, length, noise, draws):
    start = int(draws.random() * (len(noise) - length))
    return SET % (key, length, noise[start : start + length])


def measure(workload, cache):
    """Sends `Writes` or a `Replay` to a new server."""
    time.sleep(START_S)
    empty_bytes = cache.status_bytes("VmRSS")
    workload.send(cache)
    grown_bytes, anonymous_bytes = cache.status_bytes("VmRSS") - empty_bytes, cache.status_bytes("RssAnon")
    held, cursor = set(), None
    while cursor != b"0":
        cursor, keys = cache.client.call("SCAN", cursor or 0, "COUNT", 1000)
        held.update(map(int, keys))
    return Outcome(sum(workload.sizes[key] for key in held), empty_bytes, grown_bytes, anonymous_bytes)
