"""Reads the corpora that `tests/bench/corpora` builds."""
import binascii
import itertools
import json
import pathlib

from publish import REPOSITORY

# The benchmarks of CPU time repeat this many values, which is far more than a dictionary can hold.
REPEATED_VALUES = 100_000


def add_option(parser):
    default = REPOSITORY / "target/corpora"
    parser.add_argument("--corpora", type=pathlib.Path, default=default, metavar="DIR", help="default: target/corpora")


def pairs(folder, name):
    """Yields each key with its value, in the order of the source."""
    path = folder / f"{name}.jsonl"
    if not path.exists():
        raise SystemExit(f"The corpus {name} is missing. Build it with: tests/bench/corpora {folder} {name}")
    with path.open("rb") as file:
        for line in file:
            # A parser of JSON would take several times as long.
            key, _, value = line[len(b'{"key": "') : -len(b'"}\n')].rpartition(b'", "value": "')
            yield json.loads(b'"%s"' % key).encode() if b"\\" in key else key, binascii.a2b_base64(value)


def first_values(folder, name):
    return tuple(value for _, value in itertools.islice(pairs(folder, name), REPEATED_VALUES))
