"""Two ways to survive the failure of a server, each behind HAProxy: three nodes of Larder, and Redis with Sentinel.

Both have their servers on free ports of loopback or of three machines, and declare a server dead after the same time.
Clients with cluster support get Redis Cluster as their control.
"""
import contextlib
import csv
import os
import pathlib
import re
import shutil
import signal
import subprocess
import tempfile
import time

from harness import ON_LOOPBACK, Client, Server, larder_cluster, reserve_port

SHIPPED_CONFIGURATION = pathlib.Path(__file__).resolve().parents[2] / "docker/haproxy/haproxy.cfg"
FAULTS = {"kill -9": signal.SIGKILL, "SIGSTOP": signal.SIGSTOP}
# Larder's default, and Sentinel's down-after-milliseconds.
NODE_TIMEOUT_MS = 700
# Sentinel gives up a failover after this time, and tries again after twice as long. It asks the replicas only once a second.
SENTINEL_ATTEMPT_MS = 2000
# It ends the wait for something that will never happen.
LIMIT_SECONDS = 60


def eventually(condition):
    """Whether the condition comes true. It may connect to a server that does not listen yet."""
    deadline = time.monotonic() + LIMIT_SECONDS
    while time.monotonic() < deadline:
        with contextlib.suppress(ConnectionError):
            if condition():
                return True
        time.sleep(0.05)
    return False


def wait_until(what, condition):
    if not eventually(condition):
        raise TimeoutError(f"waited in vain until {what}")


@contextlib.contextmanager
def redis_cluster(*flags, primaries=3, wrapper=()):
    """Primaries with a replica each. They are the first half of the servers."""
    with contextlib.ExitStack() as stack:
        flags = ["--bind", "127.0.0.1", "--cluster-enabled", "yes", "--repl-diskless-sync-delay", 0, *flags]
        nodes = []
        for _ in range(2 * primaries):
            folder = stack.enter_context(tempfile.TemporaryDirectory())
            nodes.append(stack.enter_context(Server("redis-server", *flags, "--dir", folder, "--cluster-port", reserve_port(), wrapper=wrapper)))
        create = ["redis-cli", "--cluster", "create", *(node.address() for node in nodes), "--cluster-replicas", "1", "--cluster-yes"]
        subprocess.run(create, stdout=subprocess.DEVNULL, check=True)
        wait_until("the cluster is whole", lambda: all(b"cluster_state:ok" in node.connect().call("CLUSTER", "INFO") for node in nodes))
        yield nodes


class Deployment(contextlib.ExitStack):
    """Within a `with` block, its `servers` run, and HAProxy leads to them at `port`."""

    def __init__(self, machines):
        super().__init__()
        self.machines = machines

    def __enter__(self):
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            self.folder = pathlib.Path(self.enter_context(tempfile.TemporaryDirectory()))
            self.port, self.statistics_port = reserve_port(), reserve_port()
            self.start_servers()
            self.start_haproxy()
            self.wait_until_settled()
            on_failure.pop_all()
        return self

    def start(self, *command):
        process = self.enter_context(subprocess.Popen(command, stdout=subprocess.DEVNULL))
        self.callback(process.kill)
        return process

    def start_haproxy(self):
        text = self.with_servers(SHIPPED_CONFIGURATION.read_text()).replace("bind :6380", f"bind 127.0.0.1:{self.port}")
        path = self.folder / "haproxy.cfg"
        path.write_text(f"{text}\nglobal\n    stats socket 127.0.0.1:{self.statistics_port}\n")
        self.haproxy = self.start("haproxy", "-q", "-f", path)

    def states(self, backend):
        """HAProxy's state of each server of a backend, by its port: for example UP, DOWN, or NOLB for one without new clients."""
        client = Client(self.statistics_port)
        client.socket.sendall(f"show stat {backend} 4 -1\n".encode())
        return {int(row["svname"]): row["status"] for row in csv.DictReader(client.socket.makefile())}

    def fail(self, server, fault):
        """Returns when the signal has taken effect. The machine of a suspended server falls silent, too, as if it were powered off."""
        server.process.send_signal(fault)
        os.waitid(os.P_PID, server.process.pid, os.WEXITED | os.WSTOPPED | os.WNOWAIT)
        if server.machine and fault == signal.SIGSTOP:
            server.machine.disconnect()

    def bring_back(self, server):
        """Restarts a killed server, or wakes a suspended one."""
        if server.machine:
            server.machine.reconnect()
        if server.process.poll() is None:
            server.process.send_signal(signal.SIGCONT)
        else:
            server.process = subprocess.Popen(server.process.args, stdout=subprocess.DEVNULL)
        self.wait_until_settled()


class Larder(Deployment):
    settling_limit_seconds = LIMIT_SECONDS

    def __init__(self, program, *flags, machines=ON_LOOPBACK):
        super().__init__(machines)
        self.program, self.flags = os.path.abspath(shutil.which(program) or program), ["--threads", 1, "--maxmemory", "256mb", *flags]

    def start_servers(self):
        self.servers = self.enter_context(larder_cluster(self.program, *self.flags, machines=self.machines))

    def with_servers(self, configuration):
        lines = [f"    server {node.port} {node.address(node.gateway_port)} port {node.metrics_port}" for node in self.servers]
        return re.sub(r"(?m)^ +server-template .*", "\n".join(lines), configuration)

    def wait_until_settled(self):
        for node in self.servers:
            command = [self.program, "cluster", "wait", "-h", node.host, "-p", node.port, "--size", len(self.servers), "--timeout", self.settling_limit_seconds]
            subprocess.run(map(str, command), stdout=subprocess.DEVNULL, check=True)
        wait_until("HAProxy uses all nodes", lambda: set(self.states("ready").values()) == {"UP"})

    def node_of(self, client):
        info = client.call("INFO", "server")
        return next(node for node in self.servers if b"process_id:%d\r" % node.process.pid in info)

    def send_clients_to(self, node):
        """HAProxy chooses by a client's address and the order of the nodes, so this changes that order."""
        chosen = self.servers.index(self.node_of(Client(self.port)))
        self.servers.remove(node)
        self.servers.insert(chosen, node)
        self.haproxy.kill()
        self.haproxy.wait()
        self.start_haproxy()
        wait_until("HAProxy chooses the node", lambda: self.node_of(Client(self.port)) is node)

    def choose_victim(self, role, has_database=True, has_clients=True):
        """Returns the leader or a follower. Database 1 and this host's clients each go to that node, or else to another one."""
        control = self.servers[0].connect()
        ids = {node: node.connect().call("CLUSTER", "MYID") for node in self.servers}
        info = control.call("CLUSTER", "INFO")
        victim = next(node for node in ids if (b"cluster_leader:" + ids[node] in info) == (role == "leader"))
        control.call("CLUSTER", "MOVE-DATABASE", 1, next(ids[node] for node in ids if (node is victim) == has_database))
        wait_until("database 1 has an owner", lambda: control.call("CLUSTER", "DATABASES"))
        self.send_clients_to(next(node for node in ids if (node is victim) == has_clients))
        self.wait_until_settled()
        return victim

    def has_replaced(self, victim):
        def serves_without_victim(client):
            # The reply may be an error during an election.
            ranges = client.call("CLUSTER", "SLOTS")
            has_other_owners = isinstance(ranges, list) and all(owner[1] != b":%d" % victim.port for _, _, owner, *_ in ranges)
            return has_other_owners and b"cluster_state:ok" in client.call("CLUSTER", "INFO")

        return all(serves_without_victim(node.connect()) for node in self.servers if node is not victim)


class LarderForManyHosts(Larder):
    """The callers stand for many hosts, which HAProxy would spread over the nodes. Here they have one address."""

    # A full node that returns empty needs minutes for its copies.
    settling_limit_seconds = 1800

    def with_servers(self, configuration):
        return super().with_servers(configuration).replace("balance source", "balance roundrobin")


class Sentinel(Deployment):
    """A primary, two replicas and three Sentinels, which run beside the clients."""

    def __init__(self, *flags, machines=ON_LOOPBACK):
        super().__init__(machines)
        self.flags = ["--bind", "127.0.0.1", "--repl-diskless-sync-delay", 0, *flags]

    def start_servers(self):
        primary = self.start_redis(self.machines[0])
        self.servers = [primary, *[self.start_redis(machine, "--replicaof", primary.host, primary.port) for machine in self.machines[1:]]]
        wait_until("the replicas are in sync", self.has_replicas)
        self.sentinel_ports = [reserve_port() for _ in range(3)]
        for port in self.sentinel_ports:
            path = self.folder / f"sentinel-{port}.conf"
            path.write_text(
                f"port {port}\nbind 127.0.0.1\nsentinel announce-ip 127.0.0.1\nsentinel monitor cache {primary.host} {primary.port} 2\n"
                f"sentinel down-after-milliseconds cache {NODE_TIMEOUT_MS}\nsentinel failover-timeout cache {SENTINEL_ATTEMPT_MS}\n"
            )
            self.start("redis-server", path, "--sentinel")

    def start_redis(self, machine, *flags):
        return self.enter_context(Server("redis-server", "--dir", tempfile.mkdtemp(dir=self.folder), *self.flags, *flags, machine=machine))

    def with_servers(self, configuration):
        """The timeouts are those for Larder. A probe also asks a Sentinel, because an old primary that returns still claims its role."""
        lines = [configuration.partition("    use_backend")[0]]
        lines += [f"use_backend redis-{server.port} if {{ nbsrv(redis-{server.port}) gt 0 }}" for server in self.servers]
        for server in self.servers:
            lines += [
                f"backend redis-{server.port}",
                "option tcp-check",
                f"tcp-check connect addr 127.0.0.1 port {self.sentinel_ports[0]}",
                r'tcp-check send "SENTINEL GET-MASTER-ADDR-BY-NAME cache\r\n"',
                f"tcp-check expect string {server.port}",
                "tcp-check connect",
                r'tcp-check send "PING\r\n"',
                "tcp-check expect string +PONG",
                f"server {server.port} {server.address()}",
            ]
        return "\n".join(lines)

    def has_replicas(self):
        return sum(b"master_link_status:up" in server.connect().call("INFO", "replication") for server in self.servers) == 2

    def primaries(self):
        return [server for server in self.servers if self.states(f"redis-{server.port}")[server.port].startswith("UP")]

    def wait_until_settled(self):
        wait_until("the replicas are in sync", self.has_replicas)
        for port in self.sentinel_ports:
            for kind in ["REPLICAS", "SENTINELS"]:
                wait_until("the Sentinels know all servers", lambda: len(Client(port).call("SENTINEL", kind, "cache")) == 2)
        wait_until("HAProxy uses one server", lambda: len(self.primaries()) == 1)

    def choose_victim(self, *_):
        """Returns the primary, because the loss of a replica would cost nothing."""
        return self.primaries()[0]

    def has_replaced(self, victim):
        return self.primaries() not in ([], [victim])
