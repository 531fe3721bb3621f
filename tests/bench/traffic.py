"""Builds and steers the clients in the folder traffic."""
import json
import pathlib
import random
import subprocess
import types

import real_values
from harness import MB

SLOTS = 16384
# A step of the fill has about 2 % of the keys that three nodes hold.
STEP_KEYS_PER_MB = 250
# Their bytes together are far more than a dictionary can hold.
RANDOM_VALUES = 32


def build(options, random_value_bytes=0):
    """Builds the clients, and writes their values: real JSON, or random bytes of this length."""
    sources = sorted(pathlib.Path(__file__).with_suffix("").glob("*.go"))
    subprocess.run(["go", "build", "-buildvcs=false", "-o", options.folder / "load", *sources], check=True)
    if random_value_bytes:
        values = [random.randbytes(random_value_bytes).replace(b"\n", b" ") for _ in range(RANDOM_VALUES)]
    else:
        values = real_values.first_values(options.corpora, "flights-json")
    (options.folder / "values").write_bytes(b"\n".join(values))

    # A step of long values has a sixth of the keys that three nodes hold.
    options.step_keys = options.megabytes * MB // 4 // random_value_bytes if random_value_bytes else options.megabytes * STEP_KEYS_PER_MB


def slot_owners(node):
    """The address of each slot's primary."""
    ranges = node.connect().call("CLUSTER", "SLOTS")
    return [(host + port).decode() for first, last, (host, port, *_), *_ in ranges for _ in range(int(first[1:]), int(last[1:]) + 1)]


def count_keys(servers):
    return sum(int(server.connect().call("DBSIZE")[1:]) for server in servers)


def fill_deployment(larder, corpora, megabytes):
    """Fills the nodes of a deployment, whose maxmemory is `megabytes`."""
    options = types.SimpleNamespace(folder=larder.folder, corpora=corpora, megabytes=megabytes, database=0, hashes=False)
    build(options)
    with Load(options) as load:
        load.fill(slot_owners(larder.servers[0]), lambda: count_keys(larder.servers))
    larder.wait_until_settled()


class Load(subprocess.Popen):
    def __init__(self, options):
        flags = [f"-values={options.folder / 'values'}", f"-database={options.database}", f"-hashes={options.hashes}"]
        super().__init__([options.folder / "load", *flags], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.step_keys = options.step_keys
        self.filled_keys = 0

    def order(self, verb, **fields):
        print(json.dumps({"Verb": verb, **fields}), file=self.stdin, flush=True)
        return types.SimpleNamespace(**json.loads(self.stdout.readline()))

    def write_new_keys(self, owners, count):
        self.order("fill", Addresses=owners, From=self.filled_keys, To=self.filled_keys + count)
        self.filled_keys += count

    def fill(self, owners, count_keys):
        """Writes until nearly each new key displaces an old one. The first eviction is too early, because compression still makes room."""
        keys = 0
        while True:
            self.write_new_keys(owners, self.step_keys)
            earlier, keys = keys, count_keys()
            if keys - earlier < self.step_keys / 10:
                return

    def route(self, addresses):
        """Sends the traffic to these addresses. Returns when no request to another one is in flight."""
        self.order("route", Addresses=addresses, To=self.filled_keys)

    def report(self):
        """The errors and waits since the last report."""
        return self.order("report")

    def compare(self, addresses, step):
        return self.order("compare", Addresses=addresses, To=self.filled_keys, Step=step)
