"""Servers for the programs of this folder. They run in a network namespace, so their ports are fixed."""

import contextlib
import os
import pathlib
import signal
import socket
import subprocess
import sys
import threading
import time
from concurrent.futures import ThreadPoolExecutor

TARGET = pathlib.Path(os.environ.get("CARGO_TARGET_DIR", pathlib.Path(__file__).parents[2] / "target")).resolve()
INSTALLED = pathlib.Path(os.environ.get("LARDER_TEST_TOOLS", TARGET)).resolve() / "suites"
# The port of a single server, and of each gateway.
PORT = 6379
CLIENT_PORT = 7000
FIRST_NODES = [1, 2, 3]
WAIT_SECONDS = 120
SECONDS_BETWEEN_REPLACEMENTS = 5
DEBUG = ["--enable-debug-command", "local"]
# One worker would hide the faults of order between connections.
TWO_WORKERS = ["--threads", 2]
# Redis does not evict by default, and some applications check that.
LARDER_FLAGS = [*DEBUG, *TWO_WORKERS, "--metrics-port", 0, "--maxmemory-policy", "noeviction"]
# A node that is slow on a busy machine must not fail over.
PATIENT = ["--cluster-node-timeout", 30_000, "--cluster-linger", 0]


def add_arguments(parser):
    built = next(TARGET.glob("*/release/larder"), "larder")
    parser.add_argument("--larder", default=built, help="default: the release build, or else that of PATH")
    parser.add_argument("--install", action="store_true", help="install and run nothing")
    parser.add_argument("--is-installed", action="store_true", help="exit with status 0 if all is installed")


def enter_namespace():
    """Restarts this program in a network namespace, where the ports are free and no other host is reachable."""
    if "LARDER_TEST_IN_NAMESPACE" not in os.environ:
        os.environ["LARDER_TEST_IN_NAMESPACE"] = "yes"
        os.execvp("unshare", ["unshare", "--user", "--map-root-user", "--net", sys.executable, *sys.argv])
    subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
    exit_at_sigterm()


def exit_at_sigterm():
    """Lets the servers end with this process, also if it is terminated."""
    signal.signal(signal.SIGTERM, lambda *_: sys.exit(143))


def print_row(*cells):
    print("|", " | ".join(map(str, cells)), "|")


def address(node):
    return f"127.0.{node // 256}.{node % 256}"


def start_server(words):
    """Its log goes to the standard error if LARDER_TEST_LOGS is set."""
    log = sys.stderr if "LARDER_TEST_LOGS" in os.environ else subprocess.DEVNULL
    return subprocess.Popen([str(word) for word in words], stdout=log)


def wait_until_ready(server, host):
    deadline = time.monotonic() + WAIT_SECONDS
    while time.monotonic() < deadline:
        if server.poll() is not None:
            raise SystemExit("a server has stopped at its start")
        with contextlib.suppress(OSError), socket.create_connection((host, PORT), timeout=5) as client:
            client.sendall(b"PING\r\n")
            if client.recv(64) == b"+PONG\r\n":
                return
        time.sleep(0.05)
    raise SystemExit(f"no server is ready after {WAIT_SECONDS} s")


@contextlib.contextmanager
def single_server(program, *flags):
    with start_server([program, *flags, "--port", PORT, "--bind", address(1)]) as server:
        try:
            wait_until_ready(server, address(1))
            yield
        finally:
            server.kill()


def redis_server(folder):
    return single_server(os.environ.get("LARDER_TEST_REDIS", "redis-server"), *DEBUG, "--save", "", "--dir", folder)


class Cluster:
    """Nodes with a gateway each. Node n has the address 127.0.0.n. A `with` block starts the first three."""

    def __init__(self, program, flags_of_node):
        self.program, self.flags_of_node = program, flags_of_node
        self.nodes = {}
        self.replaced = 0

    def __enter__(self):
        with contextlib.ExitStack() as on_failure:
            on_failure.push(self)
            for node in FIRST_NODES:
                self.start(node)
            self.wait_until_settled()
            on_failure.pop_all()
        return self

    def __exit__(self, *_):
        for node in list(self.nodes):
            self.kill(node)

    def start(self, node):
        flags = ["--cluster-seeds", " ".join(map(address, FIRST_NODES)), "--cluster-bootstrap-expect", len(FIRST_NODES)]
        flags += ["--cluster-join-delay", 0, "--bind", address(node), "--port", CLIENT_PORT, "--gateway-port", PORT]
        self.nodes[node] = start_server([self.program, *LARDER_FLAGS, *flags, *self.flags_of_node(node)])

    def kill(self, node):
        server = self.nodes.pop(node)
        server.kill()
        server.wait()

    def command(self, *words, node=1):
        """The output of `larder cluster WORDS`, which must succeed."""
        words = [self.program, "cluster", *words, "-h", address(node), "-p", CLIENT_PORT]
        done = subprocess.run([str(word) for word in words], stdout=subprocess.PIPE, text=True)
        if done.returncode:
            raise SystemExit(f"larder cluster {words[2]} has failed:\n{done.stdout}")
        return done.stdout

    def wait_until_settled(self):
        """Waits until each node serves, and each slot has its owner and its replica."""
        for node, server in self.nodes.items():
            wait_until_ready(server, address(node))
            self.command("wait", "--size", len(self.nodes), "--timeout", WAIT_SECONDS, node=node)

    def replace_oldest(self):
        """A new node joins, and the oldest one after node 1 leaves."""
        self.start(max(self.nodes) + 1)
        self.wait_until_settled()
        oldest = sorted(self.nodes)[1]
        self.command("drain", f"{address(oldest)}:{CLIENT_PORT}")
        self.nodes[oldest].terminate()
        self.nodes[oldest].wait()
        del self.nodes[oldest]
        self.replaced += 1

    @contextlib.contextmanager
    def changing(self):
        """Replaces one node after the other until the end of the `with` block.

        The block gets a function that says whether it may end: all first nodes but node 1 have left, or one cannot.
        """
        ended = threading.Event()

        def keep_replacing():
            while not ended.wait(SECONDS_BETWEEN_REPLACEMENTS):
                self.replace_oldest()

        with ThreadPoolExecutor(1) as pool:
            replacements = pool.submit(keep_replacing)
            try:
                yield lambda: replacements.done() or self.replaced >= len(FIRST_NODES) - 1
            finally:
                ended.set()
        # This raises the error of a replacement that has failed.
        replacements.result()
        print(f"== {self.replaced} nodes have joined, and as many have left", file=sys.stderr)
