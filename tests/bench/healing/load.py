"""Builds and steers the clients in load.go."""
import json
import pathlib
import subprocess
import time
import types

import real_values

SLOTS = 16384
# A step of the fill has about 2 % of the keys that three nodes hold.
STEP_KEYS_PER_MB = 250
BASELINE_SECONDS = 3


def build(options):
    subprocess.run(["go", "build", "-buildvcs=false", "-o", options.folder / "load", "load.go"], cwd=pathlib.Path(__file__).parent, check=True)
    (options.folder / "values").write_bytes(b"\n".join(real_values.first_values(options.corpora, "flights-json")))


class Load(subprocess.Popen):
    def __init__(self, options):
        flags = [f"-values={options.folder / 'values'}", f"-database={options.database}", f"-hashes={options.hashes}"]
        super().__init__([options.folder / "load", *flags], stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        self.step_keys = STEP_KEYS_PER_MB * options.megabytes
        self.filled_keys = 0

    def order(self, verb, **fields):
        print(json.dumps({"Verb": verb, **fields}), file=self.stdin, flush=True)
        return types.SimpleNamespace(**json.loads(self.stdout.readline()))

    def fill(self, owners, count_keys):
        """Writes until nearly each new key displaces an old one. The first eviction is too early, because compression still makes room."""
        keys = 0
        while True:
            self.order("fill", Ports=owners, From=self.filled_keys, To=self.filled_keys + self.step_keys)
            self.filled_keys += self.step_keys
            earlier, keys = keys, count_keys()
            if keys - earlier < self.step_keys / 10:
                return

    def route(self, ports):
        """Sends the traffic to these ports. Returns when no request to another one is in flight."""
        self.order("route", Ports=ports, To=self.filled_keys)

    def report(self):
        """The errors and waits since the last report."""
        return self.order("report")

    def usual_p99_ms(self):
        self.report()
        time.sleep(BASELINE_SECONDS)
        return self.report().p99_ms

    def compare(self, ports, step):
        return self.order("compare", Ports=ports, To=self.filled_keys, Step=step)
