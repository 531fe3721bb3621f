"""What is measured in an event, for Larder and Redis alike."""
import contextlib
import dataclasses
import os
import re
import time

from harness import Server

SAMPLE_SECONDS = 0.1
# Well above the time after which a node is declared dead.
ABSENCE_SECONDS = 4
BASELINE_SECONDS = 3


class LoggedServer(Server):
    def __init__(self, options, name, program, *flags):
        self.name, self.folder = name, options.folder / name
        self.folder.mkdir(exist_ok=True)
        super().__init__(program, "--dir", self.folder, "--logfile", options.logs / f"{name}.log", "--maxmemory", f"{options.megabytes}mb", *flags)


def fields(reply):
    """The fields of INFO or CLUSTER INFO, and the `keys` of all databases."""
    text = reply.decode()
    found = {name: int(value) if value.isdigit() else value for name, value in re.findall(r"(\w+):(.*)\r", text)}
    return {"keys": sum(map(int, re.findall(r"db\d+:keys=(\d+)", text))), **found}


def cpu_seconds(servers):
    """Includes the processes that have ended."""
    running = sum(server.cpu_seconds() for server in servers if server.process.poll() is None)
    return running + os.times().children_user + os.times().children_system


def ticks(limit_seconds):
    """Yields the time since the call for each sample, and raises TimeoutError after the limit."""
    began = time.monotonic()
    while (seconds := time.monotonic() - began) < limit_seconds:
        yield seconds
        time.sleep(SAMPLE_SECONDS)
    raise TimeoutError(f"not done after {limit_seconds:g} s")


@dataclasses.dataclass
class Usual:
    """The traffic without an event."""

    p99_ms: float
    cpu_seconds_per_request: float


def measure_usual(load, read_cpu_seconds, sample):
    """The servers are sampled as they are in an event, because that costs them time, too."""
    load.report()
    before = read_cpu_seconds()
    with contextlib.suppress(TimeoutError):
        for _ in ticks(BASELINE_SECONDS):
            sample()

    seconds, clients = read_cpu_seconds() - before, load.report()
    return Usual(clients.p99_ms, seconds / clients.requests)


@dataclasses.dataclass
class Result:
    keys_before: int
    usual: Usual
    # The keys of the cluster in the course of the event.
    key_counts: list
    # From the start of the event, with stops and loads.
    total_seconds: float = 0
    # Both are from a node's return. A rolling restart has the longest of its three.
    replica_seconds: float = 0
    owner_seconds: float = 0
    # From the first key that is sent after a node's return to the last.
    copy_seconds: float = 0
    cpu_seconds: float = 0
    sent_keys: int = 0
    evicted_keys: int = 0
    # Copies that the nodes themselves have found wrong, and replaced.
    diverged_slots: int = 0
    # How far an event got that has reached the time limit.
    unfinished: str = ""
    # Both are reports of traffic/main.go.
    clients: object = None
    comparison: object = None

    def lowest_share(self):
        return min(self.key_counts) / self.keys_before

    def wall_microseconds_per_key(self):
        return 1e6 * self.copy_seconds / self.sent_keys

    def cpu_microseconds_per_key(self):
        """Of all servers, without the time that the event's requests would have taken anyway."""
        return 1e6 * (self.cpu_seconds - self.clients.requests * self.usual.cpu_seconds_per_request) / self.sent_keys
