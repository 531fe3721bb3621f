"""The control: a full Redis and its replica."""
import contextlib
import signal
import time

from deployments import wait_until
from measurement import ABSENCE_SECONDS, LoggedServer, Result, cpu_seconds, fields, measure_usual, ticks
from traffic import SLOTS, Load

# The copy begins at once, is not compressed for loopback, and is loaded while it arrives. None of that is Redis's default.
FASTEST_COPY = ["--repl-diskless-sync-delay", 0, "--rdbcompression", "no", "--repl-diskless-load", "on-empty-db"]
FLAGS = ["--bind", "127.0.0.1", "--maxmemory-policy", "allkeys-lru", *FASTEST_COPY]


def info(server):
    return fields(server.connect().call("INFO"))


class Redis(contextlib.ExitStack):
    def start(self, options):
        self.options = options
        self.primary, self.replica = (self.enter_context(LoggedServer(options, name, "redis-server", *FLAGS)) for name in ["primary", "replica"])
        self.nodes = [self.primary, self.replica]
        self.load = self.enter_context(Load(options))
        self.load.fill([self.primary.address()] * SLOTS, lambda: info(self.primary)["keys"])
        self.load.route([self.primary.address()])
        self.usual = measure_usual(self.load, self.cpu_seconds, lambda: list(map(info, self.nodes)))

    def join(self):
        self.replica.connect().call("REPLICAOF", "127.0.0.1", self.primary.port)

    def pause(self):
        """The replica also loses its link, as a node of Larder does."""
        self.replica.process.send_signal(signal.SIGSTOP)
        self.primary.connect().call("CLIENT", "KILL", "TYPE", "replica")
        time.sleep(ABSENCE_SECONDS)
        self.replica.process.send_signal(signal.SIGCONT)

    def cpu_seconds(self):
        """Includes the fork that writes the snapshot."""
        own = info(self.primary)
        return cpu_seconds(self.nodes) + float(own["used_cpu_user_children"]) + float(own["used_cpu_sys_children"])

    def measure(self, action):
        before = info(self.primary)
        result = Result(before["keys"], self.usual, [before["keys"]])
        began, cpu_before = time.monotonic(), self.cpu_seconds()
        self.load.report()

        action(self)
        returned = time.monotonic()
        try:
            for _ in ticks(self.options.limit):
                primary, replica = info(self.primary), info(self.replica)
                result.key_counts.append(primary["keys"])
                if replica["master_link_status"] == "up" and replica["slave_repl_offset"] >= primary["master_repl_offset"]:
                    break
        except TimeoutError as error:
            result.unfinished = f"{error}: the replica has {replica['keys']:,} keys"

        result.replica_seconds, result.total_seconds = time.monotonic() - returned, time.monotonic() - began
        result.copy_seconds = result.replica_seconds

        # Redis learns the CPU time of its fork only when it has noticed that fork's end.
        wait_until("the fork has ended", lambda: result.unfinished or not info(self.primary)["rdb_bgsave_in_progress"])
        result.cpu_seconds, result.clients = self.cpu_seconds() - cpu_before, self.load.report()
        result.sent_keys = replica["keys"] * (primary["sync_full"] - before["sync_full"])
        result.evicted_keys = primary["evicted_keys"] - before["evicted_keys"]
        return result
