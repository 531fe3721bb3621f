"""The share of a small limit that entries of mixed sizes fill, and the resident memory that they take."""
import dataclasses
import math
import random
import time

from filling import BATCH_BYTES, MB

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


@dataclasses.dataclass
class Outcome:
    entry_bytes: int
    empty_resident_bytes: int
    grown_resident_bytes: int


class Writes:
    """The requests for one mix and limit. The values are random, so compression gains nothing."""

    def __init__(self, mix, megabytes):
        draws = random.Random(1)
        noise = memoryview(draws.randbytes(8 * MB))
        # The bytes of each entry by the number of its key, and pairs of encoded requests and their number.
        self.sizes, self.batches = [], []
        total_bytes = 0
        while total_bytes < FILLINGS * megabytes * MB:
            requests, end_bytes = [], total_bytes + BATCH_BYTES
            while total_bytes < end_bytes:
                length = min(int(MIXES[mix](draws)), MB)
                start = int(draws.random() * (len(noise) - length))
                value = noise[start : start + length]
                requests.append(b"*3\r\n$3\r\nSET\r\n$10\r\n%010d\r\n$%d\r\n%s\r\n" % (len(self.sizes), length, value))
                self.sizes.append(length + ENTRY_BYTES)
                total_bytes += self.sizes[-1]
            self.batches.append((b"".join(requests), len(requests)))

    def measure(self, cache):
        time.sleep(START_S)
        empty_bytes, began = cache.status_bytes("VmRSS"), time.monotonic()
        for number, (requests, count) in enumerate(self.batches):
            time.sleep(max(0, began + FILLINGS * number / len(self.batches) - time.monotonic()))
            cache.send_writes([requests], count)
        grown_bytes = cache.status_bytes("VmRSS") - empty_bytes
        held, cursor = set(), None
        while cursor != b"0":
            cursor, keys = cache.client.call("SCAN", cursor or 0, "COUNT", 1000)
            held.update(map(int, keys))
        return Outcome(sum(self.sizes[number] for number in held), empty_bytes, grown_bytes)
