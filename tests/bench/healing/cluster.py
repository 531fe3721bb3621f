"""Full nodes of Larder, and the events that they go through."""
import contextlib
import shutil
import signal
import subprocess
import time

from harness import MB, encode, reserve_port
from measurement import ABSENCE_SECONDS, LoggedServer, Result, cpu_seconds, fields, measure_usual, ticks
from traffic import SLOTS, Load, slot_owners

# It ends the wait for a start that will never be complete.
START_LIMIT_SECONDS = 1800
# The keys are counted for this long after an event.
AFTERMATH_SECONDS = 2
# A join is over when no key has been sent for this long.
QUIET_SECONDS = 1


class Node(LoggedServer):
    def __init__(self, options, number, cluster_ports):
        self.gateway_port, self.client, self.is_paused = reserve_port(), None, False
        name = f"node-{number + 1}"
        seeds = " ".join(f"127.0.0.1:{port}" for port in cluster_ports[:options.nodes])
        flags = ["--node-name", name, "--threads", options.workers, "--gateway-port", self.gateway_port, "--cluster-port", cluster_ports[number]]
        super().__init__(options, name, options.server, *flags, "--cluster-seeds", seeds, "--cluster-bootstrap-expect", options.nodes)

    def start_again(self):
        self.process = subprocess.Popen(self.process.args, stdout=subprocess.DEVNULL)

    def call(self, *words):
        reply = self.connect().call(*words)
        if reply[:1] == b"-":
            raise RuntimeError(f"{self.name} refuses {words}: {reply}")
        return reply

    def view(self):
        """The fields of INFO and CLUSTER INFO, or None if the node does not answer."""
        if self.is_paused:
            return None
        try:
            self.client = self.client or self.connect()
            self.client.socket.sendall(encode("CLUSTER", "INFO") + encode("INFO") + encode("CLUSTER", "INFO"))
            before, info, after = (fields(self.client.read()) for _ in range(3))
        except OSError:
            self.client = None
            return None
        is_steady = all(before.get(name) == after.get(name) for name in ["cluster_table_version", "cluster_slots_served"])
        return {**info, **after, "keys": info["keys"], "is_steady": is_steady} if "cluster_state" in after else None


class Cluster(contextlib.ExitStack):
    def start(self, options):
        self.options, self.nodes, self.members = options, [], []
        self.cluster_ports = [reserve_port() for _ in range(options.nodes + 1)]
        # The last view of each process, because a restart resets the counters.
        self.last_views = {}
        self.key_counts, self.began, self.printed = [], time.monotonic(), 0
        # The times of the samples before and after each rise of the keys sent.
        self.copy_times, self.sampled = [], self.began
        self.load = self.enter_context(Load(options))

        kind = f"{options.nodes}-nodes-{options.megabytes}mb-{options.workers}-workers-database-{options.database}-{'hashes' if options.hashes else 'strings'}"
        kept = options.keep and options.keep / kind
        if kept and (kept / "filled-keys").exists():
            shutil.copytree(kept, options.folder, dirs_exist_ok=True)
            self.load.filled_keys = int((kept / "filled-keys").read_text())
        for _ in range(options.nodes):
            self.add_node()
        self.wait_until_whole()
        if not self.load.filled_keys:
            self.load.fill(self.owners(), self.count_keys)
            self.wait_until_whole()
            if kept:
                self.keep(kept)

        self.route_around(self.follower())
        self.usual = measure_usual(self.load, lambda: cpu_seconds(self.nodes), self.sample)

    def add_node(self):
        node = self.push(Node(self.options, len(self.nodes), self.cluster_ports))
        self.nodes.append(node)
        self.members.append(node)

    def owners(self):
        """The address that takes the keys of each slot without forwarding them."""
        if self.options.database:
            owner = self.follower()
            owner.call("CLUSTER", "MOVE-DATABASE", self.options.database, owner.call("CLUSTER", "MYID"))
            self.wait_until(lambda: owner.call("CLUSTER", "DATABASES") and self.is_whole(), START_LIMIT_SECONDS)
            return [owner.address(owner.gateway_port)] * SLOTS
        return slot_owners(self.nodes[0])

    def keep(self, kept):
        """Stops all nodes, copies their folders, and starts them again."""
        for node in self.nodes:
            node.client = None
            node.process.terminate()
        for node in self.nodes:
            if node.process.wait():
                raise RuntimeError(f"{node.name} has failed at its stop")
            shutil.copytree(node.folder, kept / node.name, dirs_exist_ok=True)
        (kept / "filled-keys").write_text(str(self.load.filled_keys))
        for node in self.nodes:
            node.start_again()
        self.wait_until_whole()

    def sample(self):
        self.views = {node: view for node in self.nodes if (view := node.view())}
        views = self.views.values()
        sent, earlier, self.sampled = self.total("cluster_migrated_keys"), self.sampled, time.monotonic()
        self.last_views.update({view["process_id"]: view for view in views})
        if self.total("cluster_migrated_keys") > sent:
            self.copy_times += [earlier, self.sampled]

        self.newest = max(views, key=lambda view: view["cluster_table_version"], default=None)
        if self.counts_each_key_once():
            self.key_counts.append(sum(view["keys"] for view in views))
        if self.options.verbose and views and time.monotonic() >= self.printed + 1:
            self.printed = time.monotonic()
            print(f"{self.printed - self.began:6.1f} s  {self.progress()}; {self.details()}", flush=True)

    def counts_each_key_once(self):
        """The nodes answer one after the other, so a slot that changes its owner may be counted twice, or not at all."""
        serving = [view for view in self.views.values() if view["cluster_slots_served"] or view["keys"]]
        if self.options.database and sum(view["keys"] > 0 for view in serving) != 1 and not self.is_whole():
            return False
        have_one_table = all(view["is_steady"] and view["cluster_table_version"] == self.newest["cluster_table_version"] for view in serving)
        return have_one_table and sum(view["cluster_slots_served"] for view in serving) == SLOTS

    def count_keys(self):
        self.wait_until(self.counts_each_key_once, START_LIMIT_SECONDS)
        return self.key_counts[-1]

    def total(self, counter):
        return sum(view[counter] for view in self.last_views.values())

    def progress(self):
        return f"{self.newest['cluster_slots_under_replicated']:,} slots without replica, {self.newest['cluster_slots_misplaced']:,} to move"

    def details(self):
        def of_nodes(field, unit=1, digits=0):
            return " ".join(f"{self.views[node][field] / unit:,.{digits}f}" if node in self.views else "-" for node in self.nodes)

        sent = self.total("cluster_migrated_keys")
        memory = f"MB {of_nodes('used_memory', MB, 1)}, of which overhead {of_nodes('used_memory_overhead', MB, 1)}"
        return f"sent {sent:,}; keys {of_nodes('keys')}; evicted {of_nodes('evicted_keys')}; {memory}"

    def all_serve(self):
        return all(node in self.views and self.views[node]["cluster_state"] == "ok" for node in self.members)

    def has_replicas(self):
        return self.all_serve() and self.newest["cluster_slots_under_replicated"] == 0

    def has_owners(self):
        if not self.all_serve() or not self.newest["cluster_size"] == self.newest["cluster_known_nodes"] == len(self.members):
            return False
        return self.newest["cluster_slots_misplaced"] == self.newest["cluster_placement_pending"] == 0

    def is_whole(self):
        return self.has_replicas() and self.has_owners() and not any(self.views[node]["cluster_unfinished_work"] for node in self.members)

    def wait_until(self, condition, limit_seconds):
        for _ in ticks(limit_seconds):
            self.sample()
            if condition():
                return
            for node in self.members:
                if node.process.poll():
                    raise RuntimeError(f"{node.name} has ended with status {node.process.returncode}; --logs keeps its log")

    def wait_until_whole(self):
        self.wait_until(self.is_whole, START_LIMIT_SECONDS)

    def follower(self):
        return next(node for node in self.members if not self.views[node]["cluster_leads"])

    def victim(self):
        return max(self.members, key=lambda node: self.views[node]["keys"]) if self.options.database else self.follower()

    def route_around(self, victim):
        """Does the work of a load balancer, and returns the node."""
        self.load.route([node.address(node.gateway_port) for node in self.members if node is not victim])
        return victim

    def heal(self):
        """Measures from now until the first sample after which no replica, or no owner, is missing anymore."""
        returned, had_replicas, had_owners = time.monotonic(), False, False
        self.copy_times = []

        def record():
            nonlocal had_replicas, had_owners
            seconds = time.monotonic() - returned
            if not had_replicas:
                self.result.replica_seconds = max(self.result.replica_seconds, seconds)
            if not had_owners:
                self.result.owner_seconds = max(self.result.owner_seconds, seconds)
            had_replicas, had_owners = self.has_replicas(), self.has_owners()
            return self.is_whole()

        self.wait_until(record, self.options.limit)

    def sit_out_absence(self):
        with contextlib.suppress(TimeoutError):
            for _ in ticks(ABSENCE_SECONDS):
                self.sample()

    def bring_back(self, node):
        node.start_again()
        self.wait_until(lambda: node in self.views and not self.views[node]["loading"], self.options.limit)
        self.heal()

    def pause(self):
        node = self.route_around(self.victim())
        node.process.send_signal(signal.SIGSTOP)
        node.is_paused = True
        self.sit_out_absence()
        node.process.send_signal(signal.SIGCONT)
        node.is_paused = False
        self.heal()

    def restart(self, node=None):
        node = self.route_around(node or self.victim())
        node.process.terminate()
        self.wait_until(lambda: node.process.poll() == 0, self.options.limit)
        self.bring_back(node)

    def rolling_restart(self):
        for node in self.members:
            self.restart(node)

    def crash(self):
        node = self.route_around(self.victim())
        node.process.kill()
        node.process.wait()
        self.sit_out_absence()
        self.bring_back(node)

    def join(self):
        self.add_node()
        self.heal()
        # Replicas still move to the new node when none is missing, and no field tells of that.
        self.wait_until(lambda: self.sampled > max(self.copy_times, default=0) + QUIET_SECONDS and self.is_whole(), self.options.limit)

    def drain(self):
        """Removes the node that has joined. The traffic has added keys since then, so the cluster might refuse it without FORCE."""
        node = self.members.pop()
        node.call("CLUSTER", "DRAIN", node.call("CLUSTER", "MYID"), "FORCE")
        self.heal()

    def measure(self, action):
        self.key_counts = [self.count_keys()]
        result = self.result = Result(self.key_counts[0], self.usual, self.key_counts)
        counters = ["cluster_migrated_keys", "evicted_keys", "cluster_diverged_slots"]
        before = {counter: self.total(counter) for counter in counters}
        self.began, cpu_before = time.monotonic(), cpu_seconds(self.nodes)
        self.load.report()

        try:
            action(self)
        except TimeoutError as error:
            result.unfinished = f"{error}: {self.progress()}"
        result.total_seconds = time.monotonic() - self.began
        result.cpu_seconds, result.clients = cpu_seconds(self.nodes) - cpu_before, self.load.report()

        # Nodes that are above their limit evict only once the slots are in place.
        settled = time.monotonic() + AFTERMATH_SECONDS
        self.wait_until(lambda: time.monotonic() > settled, START_LIMIT_SECONDS)
        result.key_counts = list(self.key_counts)
        result.sent_keys, result.evicted_keys, result.diverged_slots = (self.total(counter) - before[counter] for counter in counters)
        result.copy_seconds = self.copy_times[-1] - self.copy_times[0] if self.copy_times else 0
        if self.options.compare and not result.unfinished:
            result.comparison = self.load.compare([node.address() for node in self.members], self.options.compare)
        return result
