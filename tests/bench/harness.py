"""Server processes and a minimal client, for the benchmarks in Python."""
import contextlib
import ctypes
import os
import pathlib
import socket
import subprocess
import sys
import time

MB = 1 << 20
# A full Redis 8.8 refuses a write now and then, although it may evict. The benchmarks go on without that key.
REDIS_OOM = b"-OOM command not allowed when used memory > 'maxmemory'."
# Three servers without machines of their own, which machines.py would provide.
ON_LOOPBACK = (None, None, None)


def encode(*words):
    words = [word if isinstance(word, bytes) else str(word).encode() for word in words]
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


RESERVATIONS = []


def reserve_port():
    """A port that only a server can take, because a socket that does not listen stays bound to it."""
    reservation = socket.socket()
    reservation.bind(("127.0.0.1", 0))
    reservation.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
    RESERVATIONS.append(reservation)
    return reservation.getsockname()[1]


class Client:
    def __init__(self, port, host="127.0.0.1", source_host=None, tls=None):
        self.socket = socket.create_connection((host, port), source_address=source_host and (source_host, 0))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        if tls:
            self.socket = tls.wrap_socket(self.socket)
        self.reader = self.socket.makefile("rb")

    def close(self):
        self.reader.close()
        self.socket.close()

    def call(self, *words):
        self.socket.sendall(encode(*words))
        return self.read()

    def read(self):
        """Returns a RESP2 reply. Errors and numbers are their lines."""
        line = self.reader.readline()
        if not line:
            raise ConnectionError("closed by the server")
        if line[:1] not in b"$*" or line[1:2] == b"-":
            return line[:-2]
        length = int(line[1:])
        return self.reader.read(length + 2)[:-2] if line[:1] == b"$" else [self.read() for _ in range(length)]


class Server:
    """Larder, redis-server or valkey-server on a free port. It has loaded its snapshot when the `with` block begins."""

    host = "127.0.0.1"

    def __init__(self, program, *flags, password="", wrapper=(), machine=None):
        self.port, self.password = reserve_port(), password
        own = ["--save", ""] if program.endswith("-server") else ["--metrics-port", 0]
        self.machine = machine
        if machine:
            self.host, wrapper = machine.host, [*machine.wrapper, *wrapper]
            flags = [*flags, "--bind", self.host, "--protected-mode", "no"]
        words = [program, "--port", self.port, "--requirepass", password, "--enable-debug-command", "yes", *own, *flags]
        self.process = subprocess.Popen([*wrapper, *map(str, words)], stdout=subprocess.DEVNULL)

    def __enter__(self):
        while self.process.poll() is None:
            try:
                if self.is_ready():
                    return self
            except OSError:
                pass
            time.sleep(0.02)
        raise RuntimeError("the server has ended")

    def __exit__(self, *_):
        self.process.kill()
        self.process.wait()

    def is_ready(self):
        return self.info("loading") == "0"

    def address(self, port=None):
        return f"{self.host}:{port or self.port}"

    def connect(self, port=None):
        client = Client(port or self.port, self.host)
        if self.password:
            client.call("AUTH", self.password)
        return client

    def info(self, field):
        lines = self.connect().call("INFO").decode().splitlines()
        return next(line.split(":", 1)[1] for line in lines if line.startswith(f"{field}:"))

    def status_bytes(self, field):
        lines = pathlib.Path(f"/proc/{self.process.pid}/status").read_text().splitlines()
        return next(int(line.split()[1]) * 1024 for line in lines if line.startswith(f"{field}:"))

    def cpu_seconds(self):
        """The CPU time of all threads, the kernel's included."""
        clock = ctypes.c_int()
        if error := ctypes.CDLL(None).clock_getcpuclockid(self.process.pid, ctypes.byref(clock)):
            raise OSError(error, "cannot read the server's CPU time")
        return time.clock_gettime(clock.value)


@contextlib.contextmanager
def recording(servers, path, has_new_servers=False):
    """Runs perf on the servers, unless `path` is None. To reach servers that start meanwhile, it must record this process, too."""
    if not path:
        yield
        return

    path.parent.mkdir(parents=True, exist_ok=True)
    pids = [server.process.pid for server in servers if server.process.poll() is None] + [os.getpid()] * has_new_servers
    # perf starts the shell when it is ready, and ends with it. The shell ends when its input is closed.
    command = ["perf", "record", "--quiet", "--no-buildid-cache", "-g", "-o", path, "-p", ",".join(map(str, pids)), "--", "sh", "-c", "echo; exec cat"]
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as perf:
        if not perf.stdout.readline():
            sys.exit("perf has ended at its start.")
        yield
    print(f"Read the profile with: perf report --no-children -g none -i {path}", file=sys.stderr)


@contextlib.contextmanager
def larder_cluster(program, *flags, wrapper=(), machines=ON_LOOPBACK):
    """One node for each machine. They serve all slots when the `with` block begins. Each has a `gateway_port` and a `metrics_port`."""
    cluster_ports = [reserve_port() for _ in machines]
    seeds = [f"{machine.host if machine else 'localhost'}:{port}" for machine, port in zip(machines, cluster_ports)]
    formation = ["--cluster-seeds", " ".join(seeds), "--cluster-bootstrap-expect", len(machines)]
    with contextlib.ExitStack() as stack:
        nodes = []
        for machine, cluster_port in zip(machines, cluster_ports):
            gateway_port, metrics_port = reserve_port(), reserve_port()
            ports = ["--cluster-port", cluster_port, "--gateway-port", gateway_port, "--metrics-port", metrics_port]
            own = ["--dir", ".", "--metrics-bind", machine.host, "--cluster-secret", "secret" * 8] if machine else []
            node = Server(program, *ports, *formation, *own, *flags, wrapper=wrapper, machine=machine)
            node.gateway_port, node.metrics_port = gateway_port, metrics_port
            nodes.append(stack.enter_context(node))
        for node in nodes:
            subprocess.run([program, "cluster", "wait", "-h", node.host, "-p", str(node.port), "--size", str(len(nodes))], stdout=subprocess.DEVNULL, check=True)
        yield nodes
