"""Fills a server with a corpus and reads it back, with little work in Python for each key.

Each pass over a corpus replaces the first two bytes of its keys, which all of them share, by the number of the pass. So the
keys are new and keep their length. A batch is encoded once, as the parts between these bytes.
"""
import itertools
import random
import time

import real_values
from harness import Server, encode

MB = 1 << 20
# A batch ends with the value that reaches this size. Larger replies would make a small cache evict keys.
BATCH_BYTES = 48 << 10
# Batches that are written before their replies are read, and before the next look at the evictions.
STEP_BATCHES = 8
MARK_BYTES = 2
# The parts of a write before its key, and behind its value.
SET, TTL = b"*5\r\n$3\r\nSET\r\n", b"$2\r\nEX\r\n$5\r\n86400\r\n"
NIL = b"$-1\r\n"
END = b"the end of the replies"
# INFO's sums of compressed values may be 250 ms old.
STATISTICS_DELAY_S = 0.3


def is_peer(program):
    return program.endswith("-server")


class Batch:
    def __init__(self, pairs):
        # The keys, without the bytes that a pass replaces.
        self.tails = [key[MARK_BYTES:] for key, _ in pairs]
        self.bulks = [b"$%d\r\n%s\r\n" % (len(value), value) for _, value in pairs]
        lengths = [b"$%d\r\n" % len(key) for key, _ in pairs]
        heads = [SET + length for length in lengths]
        self.set_parts = [heads[0], *map((b"%s\r\n%s" + TTL + b"%s").__mod__, zip(self.tails, self.bulks, [*heads[1:], b""]))]
        self.get_parts = [b"*%d\r\n$4\r\nMGET\r\n%s" % (len(pairs) + 1, lengths[0])]
        self.get_parts += map(b"%s\r\n%s".__mod__, zip(self.tails, [*lengths[1:], encode("ECHO", END)]))

    def count_hits(self, reply):
        """Compares the elements of MGET's reply with the values."""
        if reply == NIL * len(self.bulks):
            return 0
        if reply == b"".join(self.bulks):
            return len(self.bulks)
        at, hits = 0, 0
        for bulk in self.bulks:
            if reply.startswith(NIL, at):
                at += len(NIL)
            elif reply.startswith(bulk, at):
                at, hits = at + len(bulk), hits + 1
            else:
                raise SystemExit(f"A value has changed: {bulk[:200]} became {reply[at : at + 200]}")
        return hits


def read_batches(folder, name, is_shuffled=True):
    """Sizes drift within a source, so only a random order gives the same mix to servers that hold different numbers of keys."""
    pairs = list(real_values.pairs(folder, name))
    if is_shuffled:
        random.Random(1).shuffle(pairs)
    batches, first, size = [], 0, 0
    for end, (_, value) in enumerate(pairs, 1):
        size += len(value)
        if size >= BATCH_BYTES or end == len(pairs):
            batches.append(Batch(pairs[first:end]))
            first, size = end, 0
    return batches


class Cache(Server):
    """A server with a limit, and one connection to it."""

    def __init__(self, program, megabytes, threads, *flags):
        self.is_peer = is_peer(program)
        own = [] if self.is_peer else ["--threads", threads]
        super().__init__(program, "--maxmemory", f"{megabytes}mb", "--maxmemory-policy", "allkeys-lru", *own, *flags)

    def __enter__(self):
        self.client = super().__enter__().connect()
        return self

    def number(self, field):
        text = self.client.call("INFO")
        return int(text.partition(b"\n%s:" % field.encode())[2].partition(b"\r")[0])

    def count_keys(self):
        return int(self.client.call("DBSIZE")[1:])

    def send_writes(self, parts, count):
        """Sends `count` encoded writes. Fails unless each succeeds."""
        for part in parts:
            self.client.socket.sendall(part)
        replies = self.client.reader.read(count * len(b"+OK\r\n"))
        if replies != b"+OK\r\n" * count:
            raise SystemExit("The server refused a write: " + str(replies.replace(b"+OK\r\n", b"")[:200]))

    def plain_multiple(self):
        """The memory that Larder's data would take without compression, as a multiple of the used memory."""
        time.sleep(STATISTICS_DELAY_S)
        return self.number("used_memory_plain") / self.number("used_memory")


class Filling:
    """The writes of one corpus to one server."""

    def __init__(self, batches, is_repeated=True):
        passes = range(256**MARK_BYTES if is_repeated else 1)
        # Pairs of a pass's mark and a batch.
        self.unwritten = ((number.to_bytes(MARK_BYTES, "big"), batch) for number in passes for batch in batches)
        self.written = []

    def step(self, cache):
        """Writes some batches. Returns the number of their keys, which is 0 at the end of the corpus."""
        step = list(itertools.islice(self.unwritten, STEP_BATCHES))
        count = sum(len(batch.tails) for _, batch in step)
        cache.send_writes([mark.join(batch.set_parts) for mark, batch in step], count)
        self.written += step
        return count

    def write(self, cache, keys):
        while keys > 0 and (count := self.step(cache)):
            keys -= count

    def until_steady(self, cache):
        """Writes until as many keys are evicted as held, or the corpus ends. Larder's ghost queues are full by then."""
        evicted_before = cache.number("evicted_keys")
        while self.step(cache):
            missing = cache.count_keys() - (cache.number("evicted_keys") - evicted_before)
            if missing <= 0:
                return
            self.write(cache, missing // 2)

    def read_back(self, cache):
        """Reads all written keys, and returns the number of hits. Fails if a value has changed."""
        ending, hits = b"$%d\r\n%s\r\n" % (len(END), END), 0
        for mark, batch in self.written:
            cache.client.socket.sendall(mark.join(batch.get_parts))
            if (line := cache.client.reader.readline()) != b"*%d\r\n" % len(batch.tails):
                raise SystemExit(f"The server refused a read: {line}")
            reply = b""
            while not reply.endswith(ending):
                if not (part := cache.client.reader.read1(MB)):
                    raise ConnectionError("closed by the server")
                reply += part
            hits += batch.count_hits(reply[: -len(ending)])
        return hits

    def check(self, cache):
        """Fails unless each key of the server has its value. Returns their number."""
        hits = self.read_back(cache)
        # The reads may have evicted some keys.
        if hits < (keys := cache.count_keys()):
            raise SystemExit(f"Only {hits} of {keys} keys could be read.")
        return hits
