"""The servers that the rows run on. Each setup yields its targets by name, and Larder is the first."""

import itertools
import random
import re
import ssl
import subprocess
import tempfile
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass

import publish
from data import document
from deployments import redis_cluster, wait_until
from harness import Client, Server, larder_cluster, reserve_port
from loads import call_all, send_all
from scripts import LIBRARY, SCRIPTS

PEERS = ("redis-server", "valkey-server")
ROOMY, FULL = "4gb", "256mb"
# The rows have the first of these databases, and the cache of a full server the second.
ROWS_DATABASE, CACHE_DATABASE = 1, 0
CACHE_VALUE_BYTES, CACHE_BATCH = 2000, 2000


@dataclass
class Target:
    # The processes whose time counts.
    servers: list
    port: int
    tls_port: int = 0
    database: int = ROWS_DATABASE
    is_full: bool = False

    def __post_init__(self):
        self.tls = ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)
        self.tls.check_hostname, self.tls.verify_mode = False, ssl.CERT_NONE
        self.cache_keys = itertools.count()

        with closing(self.connect()) as client:
            call_all(
                client,
                [
                    ("FUNCTION", "LOAD", "REPLACE", LIBRARY),
                    *(("SCRIPT", "LOAD", script) for script in SCRIPTS.values()),
                ],
            )

    def connect(self, is_tls=False):
        client = Client(self.tls_port if is_tls else self.port, tls=self.tls if is_tls else None)
        client.call("SELECT", self.database)
        return client

    def cpu_seconds(self):
        return sum(server.cpu_seconds() for server in self.servers)

    def link_bytes(self):
        """The bytes that the servers have sent each other on their open connections."""
        if len(self.servers) == 1:
            return 0

        pids = {str(server.process.pid) for server in self.servers}
        listing = subprocess.check_output(["ss", "-HOtinp", "state", "established"], text=True)
        sockets = {}
        for line in listing.splitlines():
            if pids & set(re.findall(r"pid=(\d+)", line)):
                local, peer = line.split()[2:4]
                received = re.search(r"bytes_received:(\d+)", line)
                sockets[local, peer] = int(received[1]) if received else 0
        return sum(size for (local, peer), size in sockets.items() if (peer, local) in sockets)

    def replace_data(self, requests):
        with closing(self.connect()) as client:
            call_all(client, [("FLUSHDB", "SYNC")])
            if self.is_full:
                self.fill_cache()
            send_all(client, requests)

    def fill_cache(self):
        """Writes keys with a TTL until the server evicts."""
        rng, server = random.Random(0), self.servers[0]
        values = [document(rng, CACHE_VALUE_BYTES) for _ in range(CACHE_BATCH)]
        with closing(server.connect()) as client:
            evicted = server.info("evicted_keys")
            while server.info("evicted_keys") == evicted:
                call_all(
                    client,
                    (
                        ("SET", f"page:{next(self.cache_keys)}", value, "EX", 86400)
                        for value in values
                    ),
                )


def start(stack, program, memory, pin, *flags):
    folder = stack.enter_context(tempfile.TemporaryDirectory())
    # Larder's default keeps the rows' collections. The peers need a policy for that.
    own = (
        ["--maxmemory-policy", "volatile-lru", "--repl-diskless-sync-delay", 0]
        if program in PEERS
        else ["--threads", 1]
    )
    return stack.enter_context(
        Server(program, "--maxmemory", memory, "--dir", folder, *own, *flags, wrapper=pin)
    )


def name_of(program):
    return publish.peer_name(program) if program in PEERS else "Larder"


@contextmanager
def single(larder, pin, is_full=False):
    with ExitStack() as stack:
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        key, certificate = f"{folder}/key.pem", f"{folder}/certificate.pem"
        request = [
            "openssl",
            "req",
            "-x509",
            "-nodes",
            "-newkey",
            "ec",
            "-pkeyopt",
            "ec_paramgen_curve:P-256",
            "-subj",
            "/CN=localhost",
        ]
        subprocess.run(
            [*request, "-keyout", key, "-out", certificate], check=True, capture_output=True
        )

        targets = {}
        for program in larder, *PEERS:
            tls_port = reserve_port()
            tls = [
                "--tls-port",
                tls_port,
                "--tls-cert-file",
                certificate,
                "--tls-key-file",
                key,
                "--tls-auth-clients",
                "no",
            ]
            server = start(stack, program, FULL if is_full else ROOMY, pin, *tls)
            targets[name_of(program)] = Target([server], server.port, tls_port, is_full=is_full)
        yield targets


def full(larder, pin):
    return single(larder, pin, is_full=True)


@contextmanager
def replica(larder, pin, at_owner=True):
    """Three nodes of Larder, beside a primary with one replica."""
    with ExitStack() as stack:
        nodes = stack.enter_context(
            larder_cluster(larder, "--threads", 1, "--maxmemory", ROOMY, wrapper=pin)
        )
        call_all(Client(nodes[0].gateway_port), [("SELECT", ROWS_DATABASE), ("SET", "first", 1)])
        subprocess.run(
            [larder, "cluster", "wait", "-p", str(nodes[0].port)],
            stdout=subprocess.DEVNULL,
            check=True,
        )

        node = next(node for node in nodes if owns_database(node) == at_owner)
        targets = {"Larder": Target(nodes, node.gateway_port)}
        for program in PEERS:
            primary = start(stack, program, ROOMY, pin)
            follower = start(stack, program, ROOMY, pin, "--replicaof", primary.host, primary.port)
            wait_until(
                "the replica is in sync",
                lambda follower=follower: follower.info("master_link_status") == "up",
            )
            targets[name_of(program)] = Target([primary, follower], primary.port)
        yield targets


def owns_database(node):
    return b"db%d:keys=1," % ROWS_DATABASE in node.connect().call("INFO", "keyspace")


def gateway(larder, pin):
    return replica(larder, pin, at_owner=False)


@contextmanager
def slots(larder, pin):
    """One node of three, beside one of Redis Cluster with three primaries."""
    with (
        larder_cluster(larder, "--threads", 1, wrapper=pin) as ours,
        redis_cluster(wrapper=pin) as theirs,
    ):
        yield {
            name: Target([node], node.port, database=0)
            for name, node in [("Larder", ours[0]), (name_of(PEERS[0]), theirs[0])]
        }


# Each setup with its title, and with what it offers to the rows.
SETUPS = {
    "single": (single, "one server", {"commands", "tls", "room"}),
    "slots": (slots, "a node of a cluster", {"slots"}),
    "full": (full, "a full server", {"commands", "tls"}),
    "replica": (replica, "with a replica", {"commands"}),
    "gateway": (gateway, "through another node", {"commands"}),
}
