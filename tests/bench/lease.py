#!/usr/bin/env python3
"""Cost of cluster mode per command: instructions counted by valgrind, for the same load with the cluster off and on.

    cargo install --locked --path . && python3 tests/bench/lease.py "$(command -v larder)"

The load is a pipeline of GET and SET, and then one of SET alone. Only the instructions of the process count, as those of the kernel are the same.
A cluster node also has background tasks. Their cost is measured without load for the same time and subtracted. The
results do not depend on the other load of the machine.
"""

import ctypes
import os
import random
import re
import socket
import struct
import subprocess
import sys
import tempfile
import time

PORT = 6379
BATCHES = 2000
PIPELINE = 16
KEYS = 1000
VALUE = b"v" * 100
# The prctl request for the auxiliary vector. Under valgrind, the kernel's copy differs from the one of the process.
PR_GET_AUXV = 0x41555856


def refuse_auxv():
    """Makes that request fail, or the process would call into a page that is not mapped."""
    libc = ctypes.CDLL(None, use_errno=True)
    rules = [
        (0x20, 0, 0, 0),  # the call's number
        (0x15, 0, 3, 157),  # prctl, or go on
        (0x20, 0, 0, 16),  # its first argument
        (0x15, 0, 1, PR_GET_AUXV),
        (0x06, 0, 0, 0x00050000 | 22),  # EINVAL
        (0x06, 0, 0, 0x7FFF0000),  # allowed
    ]
    code = ctypes.create_string_buffer(b"".join(struct.pack("HBBI", *rule) for rule in rules))
    program = struct.pack("HxxxxxxQ", len(rules), ctypes.addressof(code))
    if libc.prctl(38, 1, 0, 0, 0) or libc.prctl(22, 2, ctypes.c_char_p(program), 0, 0):
        raise OSError(ctypes.get_errno(), "no filter for system calls here")


def encode(*words):
    return b"*%d\r\n" % len(words) + b"".join(b"$%d\r\n%s\r\n" % (len(word), word) for word in words)


def batches(gets):
    """Pipelines with this many GETs per SET, each with the length of its replies."""
    random.seed(1)
    made = []
    for _ in range(200):
        sent, length = b"", 0
        for _ in range(PIPELINE):
            key = b"key:%06d" % random.randrange(KEYS)
            if random.randrange(gets + 1) == 0:
                sent, length = sent + encode(b"SET", key, VALUE), length + 5
            else:
                sent, length = sent + encode(b"GET", key), length + 8 + len(VALUE)
        made.append((sent, length))
    return made


class Node:
    def __init__(self, program, address, flags):
        self.folder = tempfile.mkdtemp()
        log = open(os.path.join(self.folder, "log"), "w")
        tool = ["valgrind", "--tool=callgrind", f"--callgrind-out-file={self.folder}/counts"]
        own = ["--bind", address, "--port", str(PORT), "--metrics-port", "0", "--threads", "1", "--maxmemory", "256mb"]
        self.process = subprocess.Popen(
            tool + [program] + own + flags, stdout=log, stderr=log, cwd=self.folder, preexec_fn=refuse_auxv
        )
        self.socket = self.connect(address)
        while not self.ask(b"SET", b"key", VALUE).startswith(b"+OK"):
            time.sleep(0.2)
        for number in range(KEYS):
            self.ask(b"SET", b"key:%06d" % number, VALUE)

    def connect(self, address):
        while self.process.poll() is None:
            try:
                return socket.create_connection((address, PORT))
            except OSError:
                time.sleep(0.2)
        sys.exit(open(os.path.join(self.folder, "log")).read())

    def ask(self, *words):
        self.socket.sendall(encode(*words))
        return self.socket.recv(1 << 16)

    def load(self, count, gets):
        made = batches(gets)
        for number in range(count):
            sent, length = made[number % len(made)]
            self.socket.sendall(sent)
            while length > 0:
                length -= len(self.socket.recv(1 << 16))

    def control(self, what):
        subprocess.run(
            ["callgrind_control", what, str(self.process.pid)], check=True, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
        )

    def count(self, name, work):
        """The instructions executed during `work`, and its duration."""
        self.control("--zero")
        began = time.monotonic()
        work()
        took = time.monotonic() - began
        self.control(f"--dump={name}")
        for file in os.listdir(self.folder):
            text = open(os.path.join(self.folder, file)).read()
            if f"desc: Trigger: dump {name}\n" in text:
                return int(re.search(r"^(?:totals|summary): (\d+)", text, re.M).group(1)), took
        sys.exit(f"valgrind wrote no counts to {self.folder}")


def measure(program, address, flags, gets):
    """The instructions per command, and per second without load."""
    node = Node(program, address, flags)
    try:
        node.load(200, gets)
        busy, took = node.count("load", lambda: node.load(BATCHES, gets))
        rest, slept = node.count("rest", lambda: time.sleep(max(took, 2)))
        return (busy - rest * took / slept) / (BATCHES * PIPELINE), rest / slept
    finally:
        node.process.terminate()
        node.process.wait()


def main():
    program = os.path.abspath(sys.argv[1])
    cluster = ["--cluster-enabled", "yes", "--cluster-bootstrap-expect", "1", "--cluster-replicas", "0"]
    for gets in (10, 0):
        off, off_rest = measure(program, "127.9.7.1", [], gets)
        on, on_rest = measure(program, "127.9.7.2", cluster, gets)
        print(f"{gets} GETs for each SET, ratio: {on / off:.4f}")
        print(f"  without a cluster: {off:.0f} instructions a command, {off_rest / 1e6:.2f} million a second at rest")
        print(f"  as a cluster's only node: {on:.0f} instructions a command, {on_rest / 1e6:.2f} million a second at rest")


if __name__ == "__main__":
    main()
