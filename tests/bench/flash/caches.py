"""Larder with a flash tier and memcached with extstore behind one interface, and their values. A key is known by its number."""
import functools
import os
import pathlib
import random
import socket
import struct
import subprocess
import time

from harness import MB, Client, Server, reserve_port

KEY, KEY_BYTES = b"key:%016d", 20
# Each value is another part of a pool of random bytes. The pool is far larger than a dictionary, so values do not shrink.
POOL_BYTES, POOL_STRIDE = 64 * MB, 1_000_003
VALUE_BYTES_MAX = MB
NIL = b"$-1\r\n"
# The values of one exchange with the server.
BATCH_BYTES = 256 << 10
# INFO's sums of stubs are those of the last maintenance.
STATISTICS_DELAY_S = 0.5
# The longest wait for a reply, or for memcached's thread that writes.
WAIT_S = 60


@functools.cache
def pool():
    return random.Random(1).randbytes(POOL_BYTES + VALUE_BYTES_MAX)


def value_of(number, size):
    """No two keys have the same value."""
    start = number * POOL_STRIDE % POOL_BYTES
    return pool()[start : start + size]


def batches(numbers, size):
    count = BATCH_BYTES // size
    return (numbers[start : start + count] for start in range(0, len(numbers), count))


class Cache(Server):
    """A server with one connection, and the `path` of its file."""

    def __enter__(self):
        self.client = super().__enter__().connect()
        # A miss is shorter than the expected reply. Unlike `settimeout`, this limit adds no system call to a read.
        self.client.socket.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", WAIT_S, 0))
        return self

    def expect(self, replies):
        if (got := self.client.reader.read(len(replies)) or b"") != replies:
            raise SystemExit(f"The server has sent {got[:200]} instead of {replies[:200]}")

    def compare(self, number, value, size):
        if value != value_of(number, size):
            raise SystemExit(f"The value of {KEY % number} has changed to {value[:200]}")

    def written_bytes(self):
        """The bytes that the process has sent to any disk, as the kernel counts them."""
        return int(pathlib.Path(f"/proc/{self.process.pid}/io").read_text().partition("\nwrite_bytes:")[2].split()[0])

    def cached_bytes(self):
        """The part of the file that is in the page cache."""
        return int(subprocess.check_output(["fincore", "--bytes", "--noheadings", "--output", "RES", self.path]))


class Larder(Cache):
    SET = b"*3\r\n$3\r\nSET\r\n$%d\r\n%s\r\n$%%d\r\n%%s\r\n" % (KEY_BYTES, KEY)
    NAME = b"$%d\r\n%s\r\n" % (KEY_BYTES, KEY)
    GET = b"*2\r\n$3\r\nGET\r\n" + NAME

    def __init__(self, program, folder, megabytes, file_megabytes, *flags):
        self.path = pathlib.Path(folder, "larder.flash")
        sizes = ["--maxmemory", f"{megabytes}mb", "--flash-size", f"{file_megabytes}mb"]
        super().__init__(program, "--threads", 1, "--dir", folder, *sizes, *flags)

    def number(self, field):
        return int(self.client.call("INFO").partition(b"\n%s:" % field.encode())[2].partition(b"\r")[0])

    def count_keys(self):
        return int(self.client.call("DBSIZE")[1:])

    def spilled_bytes(self):
        return self.number("flash_spilled_bytes")

    def count_cold_reads(self):
        return self.number("flash_hits")

    def count_disk_reads(self):
        return self.number("flash_disk_reads")

    def settle(self):
        time.sleep(STATISTICS_DELAY_S)

    def write(self, numbers, size):
        self.client.socket.sendall(b"".join([self.SET % (number, size, value_of(number, size)) for number in numbers]))
        self.expect(b"+OK\r\n" * len(numbers))

    def delete(self, numbers):
        self.client.call("DEL", *(KEY % number for number in numbers))

    def existing(self, numbers):
        self.client.socket.sendall(b"".join(b"*2\r\n$6\r\nEXISTS\r\n" + self.NAME % number for number in numbers))
        return [number for number in numbers if self.client.read() == b":1"]

    def get_request(self, numbers):
        if len(numbers) == 1:
            return self.GET % numbers[0]
        return b"*%d\r\n$4\r\nMGET\r\n%s" % (len(numbers) + 1, b"".join([self.NAME % number for number in numbers]))

    def get_reply(self, numbers, size):
        head = b"*%d\r\n" % len(numbers) if len(numbers) > 1 else b""
        return head + b"".join(b"$%d\r\n%s\r\n" % (size, value_of(number, size)) for number in numbers)

    def read(self, numbers, size):
        """Returns the number of hits. Fails if a value has changed."""
        self.client.socket.sendall(self.get_request(numbers))
        if len(numbers) > 1:
            self.expect(b"*%d\r\n" % len(numbers))
        return len(numbers) - len(self.missing(numbers, lambda number: b"$%d\r\n%s\r\n" % (size, value_of(number, size))))

    def missing(self, numbers, reply_of):
        """Reads a reply for each key, and returns the keys that had no value. Fails if a value has changed."""
        read, missing = self.client.reader.read, []
        for number in numbers:
            if (head := read(len(NIL))) == NIL:
                missing.append(number)
            elif (reply := reply_of(number)) != head + read(len(reply) - len(NIL)):
                raise SystemExit(f"The value of {KEY % number} has changed. Its reply begins with {head}")
        return missing


class Memcached(Cache):
    # Each value goes to the disk at once, which gives the most keys for the memory. Small pages lose little when one is dropped.
    SETTINGS = "ext_item_age=0,ext_page_size=16,ext_wbuf_size=2,ext_threads=4,ext_max_sleep=1000"
    # At full speed, memcached would evict values that it has not written yet. So a write waits while there are more of these.
    UNWRITTEN_BYTES_MAX = 8 * MB
    SET = b"set %s 0 0 %%d noreply\r\n%%s\r\n" % KEY

    def __init__(self, program, folder, megabytes, file_megabytes):
        self.port, self.password, self.path = reserve_port(), "", pathlib.Path(folder, "extstore")
        self.sent_values, self.value_bytes = 0, 0
        settings = f"{self.SETTINGS},ext_path={self.path}:{file_megabytes}M"
        # It wants a user only if root starts it, and that user must be able to create the file.
        words = [program, "-p", self.port, "-l", "127.0.0.1", "-u", "root", "-t", 1, "-m", megabytes, "-o", settings]
        self.process = subprocess.Popen(list(map(str, words)), stdout=subprocess.DEVNULL)

    def is_ready(self):
        return bool(Client(self.port))

    def number(self, field):
        self.client.socket.sendall(b"stats\r\n")
        return int(dict(line.split()[1:3] for line in iter(self.client.reader.readline, b"END\r\n"))[field.encode()])

    def spilled_bytes(self):
        """Without the keys and headers that memcached writes, too."""
        return self.number("extstore_objects_written") * self.value_bytes

    def count_cold_reads(self):
        return self.number("get_extstore") - self.number("miss_from_extstore")

    def count_disk_reads(self):
        return self.number("extstore_objects_read")

    def wait_for_writer(self):
        deadline = time.monotonic() + WAIT_S
        while self.sent_values * self.value_bytes - self.spilled_bytes() > self.UNWRITTEN_BYTES_MAX:
            if time.monotonic() > deadline:
                raise SystemExit("memcached does not write its values to the disk.")
            time.sleep(0.002)

    def settle(self):
        """Also sends the file to the disk."""
        time.sleep(STATISTICS_DELAY_S)
        with self.path.open("rb") as file:
            os.fdatasync(file.fileno())

    def drop_cached_pages(self):
        with self.path.open("rb") as file:
            os.posix_fadvise(file.fileno(), 0, 0, os.POSIX_FADV_DONTNEED)

    def write(self, numbers, size):
        self.client.socket.sendall(b"".join([self.SET % (number, size, value_of(number, size)) for number in numbers]))
        self.sent_values, self.value_bytes = self.sent_values + len(numbers), size
        self.wait_for_writer()

    def existing(self, numbers):
        """The writes wait for the disk, so no key is missing until the file is full."""
        return numbers

    def get_request(self, numbers):
        return b"get %s\r\n" % b" ".join([KEY % number for number in numbers])

    def get_reply(self, numbers, size):
        return b"".join(b"VALUE %s 0 %d\r\n%s\r\n" % (KEY % number, size, value_of(number, size)) for number in numbers) + b"END\r\n"

    def read(self, numbers, size):
        """Returns the number of hits. Fails if a value has changed."""
        self.client.socket.sendall(self.get_request(numbers))
        hits = 0
        for line in iter(self.client.reader.readline, b"END\r\n"):
            self.compare(int(line.split()[1].removeprefix(b"key:")), self.client.reader.read(size + 2)[:-2], size)
            hits += 1
        return hits
