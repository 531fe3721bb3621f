"""Reads the real traces that tests/bench/README.md describes."""
import array
import dataclasses
import lzma


@dataclasses.dataclass
class Requests:
    keys: array.array
    # The size of each key's value.
    sizes: dict


def read_requests(path):
    requests = Requests(array.array("q"), {})
    for line in lzma.decompress(path.read_bytes()).splitlines():
        key, size = map(int, line.split())
        requests.keys.append(key)
        requests.sizes.setdefault(key, size)
    return requests
