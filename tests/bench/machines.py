"""Three machines on one host, each with a network namespace and a folder. It needs root, iproute2 and iptables.

The machines reach each other through tests/support/slow_network.py. The clients have a direct link to each one.
"""
import contextlib
import ctypes
import pathlib
import subprocess
import sys
import tempfile

SUPPORT = pathlib.Path(__file__).resolve().parents[1] / "support"
CLONE_NEWNET = 0x4000_0000
CLIENTS_HOST = "10.77.1.1"


def run(*commands, wrapper=()):
    subprocess.run([*wrapper, "sh", "-ec", "\n".join(commands)], check=True)


def start_until_ready(stack, *command):
    """Starts a program that prints a line when it is ready."""
    process = stack.enter_context(subprocess.Popen(map(str, command), stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True))
    stack.callback(process.kill)
    if not process.stdout.readline():
        raise RuntimeError(f"{command} has ended at its start")
    return process


class Machine:
    def __init__(self, stack, number):
        self.host, self.switch_port = f"10.77.0.{number}", f"switch{number}"
        folder = stack.enter_context(tempfile.TemporaryDirectory())
        # The namespace ends with its last process, so none is ever left behind.
        holder = start_until_ready(stack, "unshare", "--net", "sh", "-c", "echo; exec cat")
        self.wrapper = ["nsenter", f"--target={holder.pid}", "--net", f"--wd={folder}"]
        run(
            f"ip link add {self.switch_port} up arp off type veth peer name nodes netns {holder.pid}",
            f"ip link add direct{number} up type veth peer name clients netns {holder.pid}",
            f"ip address add {CLIENTS_HOST} peer {self.host} dev direct{number}",
        )
        self.run(
            *(f"ip link set {link} up" for link in ["lo", "nodes", "clients"]),
            f"ip address add {self.host}/24 dev nodes",
            f"ip route add {CLIENTS_HOST} dev clients",
            # The servers' ports are reserved only in the clients' namespace, from the default range.
            "echo 10000 30000 > /proc/sys/net/ipv4/ip_local_port_range",
        )

    def run(self, *commands):
        run(*commands, wrapper=self.wrapper)

    def spoil_network(self, loss_percent=0, mbit_per_second=0):
        print(self.switch_port, 0, 0, loss_percent, mbit_per_second, file=self.switch.stdin, flush=True)
        self.switch.stdout.readline()

    def slow_down_disk(self, fsync_ms):
        """It affects the programs that start from now on."""
        self.run(f"cc -shared -fPIC -o slow_disk.so '{SUPPORT}/slow_disk.c'", f"echo {fsync_ms} > fsync-ms")
        self.wrapper += ["env", "LD_PRELOAD=./slow_disk.so"]

    def disconnect(self):
        """Nothing answers for the machine anymore, not even with a reset."""
        self.run("iptables -P INPUT DROP", "iptables -P OUTPUT DROP")

    def reconnect(self):
        self.run("iptables -P INPUT ACCEPT", "iptables -P OUTPUT ACCEPT")


@contextlib.contextmanager
def three_machines(round_trip_ms=1, loss_percent=0):
    """The calling thread moves to the clients' namespace for good, and so do the threads and processes that it starts."""
    if ctypes.CDLL(None).unshare(CLONE_NEWNET):
        sys.exit("A network namespace cannot be created. Run this program as root.")
    run("ip link set lo up")
    with contextlib.ExitStack() as stack:
        machines = [Machine(stack, number) for number in [1, 2, 3]]
        # A real switch does not slow down when the machines are busy.
        command = ["nice", "-n", -20, sys.executable, SUPPORT / "slow_network.py", round_trip_ms / 2, 0, loss_percent]
        switch = start_until_ready(stack, *command, *(machine.switch_port for machine in machines))
        for machine in machines:
            machine.switch = switch
        yield machines
