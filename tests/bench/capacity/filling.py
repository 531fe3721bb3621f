"""Fills a server with a corpus and reads it back, with little work in Python for each key.

Each pass over a corpus replaces the first two bytes of its keys, which all of them share, by the number of the pass. So the
keys are new and keep their length. A batch is encoded once, as the parts between these bytes.
"""
import itertools
import pickle
import random
import statistics

import real_values
from harness import MB, REDIS_OOM, Server, encode

# A batch ends with the value that reaches this size. Larger replies would make a small cache evict keys.
BATCH_BYTES = 48 << 10
# Batches that are written before their replies are read, and before the next look at the evictions.
STEP_BATCHES = 8
MARK_BYTES = 2
TTL_S = 86_400
OK, NIL = b"+OK\r\n", b"$-1\r\n"
# The corpus whose values are hashes.
SPRING = "sessions-spring"
END = b"the end of the replies"


def is_peer(program):
    return program.endswith("-server")


def bulk(word):
    return b"$%d\r\n%s\r\n" % (len(word), word)


def split_at_marks(pieces):
    """A piece is the bytes before a key, the key, and the bytes behind it. Returns the parts between the marks of the keys."""
    parts = [b""]
    for before, key, behind in pieces:
        parts[-1] += b"%s$%d\r\n" % (before, len(key))
        parts.append(b"%s\r\n%s" % (key[MARK_BYTES:], behind))
    return parts


class Batch:
    """Some keys with their values. A subclass encodes them for its type, in these attributes:

    `write_parts` and `read_parts` are the requests, and `write_replies` is the answer to the first. The answer to the second
    is `read_head`, and then an element of either `hits` or `misses` for each key.
    """

    def __init__(self, pairs):
        self.pairs = pairs
        self.value_bytes = sum(self.size(value) for _, value in pairs)
        self.write_parts = split_at_marks(self.write_pieces())

    def keys(self, mark):
        return [mark + key[MARK_BYTES:] for key, _ in self.pairs]

    def writes(self, mark):
        """The commands of `write_parts`, one by one."""
        return (mark.join(split_at_marks([piece])) for piece in self.write_pieces())

    def count_hits(self, reply):
        """Compares the answer to the reads with the values."""
        reply = reply.removeprefix(self.read_head)
        if reply == b"".join(self.misses):
            return 0
        if reply == b"".join(self.hits):
            return len(self.hits)
        at, count = 0, 0
        for hit, miss in zip(self.hits, self.misses):
            if reply.startswith(miss, at):
                at += len(miss)
            elif reply.startswith(hit, at):
                at, count = at + len(hit), count + 1
            else:
                raise SystemExit(f"A value has changed: {hit[:200]} became {reply[at : at + 200]}")
        return count


class Strings(Batch):
    size = staticmethod(len)

    def __init__(self, pairs):
        super().__init__(pairs)
        self.write_replies = OK * len(pairs)
        self.read_parts = split_at_marks((b"", key, b"") for key, _ in pairs)
        self.read_parts[0] = b"*%d\r\n$4\r\nMGET\r\n%s" % (len(pairs) + 1, self.read_parts[0])
        self.read_head = b"*%d\r\n" % len(pairs)
        self.hits, self.misses = [bulk(value) for _, value in pairs], [NIL] * len(pairs)

    def write_pieces(self):
        ttl = bulk(b"EX") + bulk(b"%d" % TTL_S)
        return ((b"*5\r\n$3\r\nSET\r\n", key, bulk(value) + ttl) for key, value in self.pairs)


class Hashes(Batch):
    """Each value is a dictionary. HMGET reads it, because the order of HGETALL differs between servers."""

    def __init__(self, pairs):
        super().__init__(pairs)
        self.write_replies = b"".join(b":%d\r\n:1\r\n" % len(fields) for _, fields in pairs)
        self.read_parts = split_at_marks(self.piece(b"HMGET", key, fields) for key, fields in pairs)
        self.read_head = b""
        self.hits = [encode(*fields.values()) for _, fields in pairs]
        self.misses = [b"*%d\r\n" % len(fields) + NIL * len(fields) for _, fields in pairs]

    @staticmethod
    def size(fields):
        return sum(map(len, fields.values()))

    @staticmethod
    def piece(command, key, words):
        return b"*%d\r\n%s" % (len(words) + 2, bulk(command)), key, b"".join(map(bulk, words))

    def write_pieces(self):
        for key, fields in self.pairs:
            yield self.piece(b"HSET", key, list(itertools.chain(*fields.items())))
            yield self.piece(b"EXPIRE", key, [b"%d" % TTL_S])


def read_batches(folder, name, as_hashes=False):
    """Sizes drift within a source, so only a random order gives the same mix to servers that hold different numbers of keys."""
    pairs, kind = list(real_values.pairs(folder, name)), Hashes
    if name == SPRING:
        pairs = [(key, pickle.loads(value)) for key, value in pairs]
    elif as_hashes:
        times = itertools.count(1_790_000_000)
        pairs = [(key, {b"data": value, b"created": b"%d" % next(times), b"valid": b"1"}) for key, value in pairs]
    else:
        kind = Strings
    random.Random(1).shuffle(pairs)
    batches, first, size = [], 0, 0
    for end, (_, value) in enumerate(pairs, 1):
        size += kind.size(value)
        if size >= BATCH_BYTES or end == len(pairs):
            batches.append(kind(pairs[first:end]))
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

    def compression_state(self):
        """It is empty for a server without compression."""
        return self.client.call("INFO", "compression").partition(b"compression_state:")[2].partition(b"\r")[0].decode()

    def send_writes(self, parts, expected):
        """Sends encoded writes. Fails unless they get the `expected` replies."""
        for part in parts:
            self.client.socket.sendall(part)
        replies = self.client.reader.read(len(expected))
        if (missing := expected.count(b"\n") - replies.count(b"\n")) > 0:
            replies += b"".join(self.client.reader.readline() for _ in range(missing))
        if self.is_peer and REDIS_OOM in replies:
            return
        # A hash may be evicted before its EXPIRE.
        if replies.replace(b":0\r\n", b":1\r\n") != expected:
            raise SystemExit(f"{self.process.args} refused a write: {replies[max(replies.find(b'-'), 0) :][:200]}")


class Filling:
    """The writes of one corpus to one server."""

    def __init__(self, batches, is_repeated=True):
        self.batches = batches
        passes = range(256**MARK_BYTES if is_repeated else 1)
        # Pairs of a pass's mark and a batch.
        self.unwritten = ((number.to_bytes(MARK_BYTES, "big"), batch) for number in passes for batch in batches)
        self.written = []

    def step(self, cache):
        """Writes some batches. Returns the number of their keys, which is 0 at the end of the corpus."""
        step = list(itertools.islice(self.unwritten, STEP_BATCHES))
        cache.send_writes([mark.join(batch.write_parts) for mark, batch in step], b"".join(batch.write_replies for _, batch in step))
        self.written += step
        return sum(len(batch.pairs) for _, batch in step)

    def write(self, cache, keys):
        while keys > 0 and (count := self.step(cache)):
            keys -= count

    def until_steady(self, cache):
        """Writes until as many keys are evicted as held, or the corpus ends."""
        evicted_before = cache.number("evicted_keys")
        while self.step(cache):
            missing = cache.count_keys() - (cache.number("evicted_keys") - evicted_before)
            if missing <= 0:
                return
            self.write(cache, missing // 2)

    def mean_keys(self, cache):
        """The mean number of keys during one more pass over the corpus, or until its end. Each written key has the same weight."""
        counts, weights = [cache.count_keys()], [1]
        for _ in range(len(self.batches) // STEP_BATCHES):
            if not (written := self.step(cache)):
                break
            counts.append(cache.count_keys())
            weights.append(written)

        return statistics.fmean(counts, weights)

    def until_full(self, cache):
        """Writes until the number of keys stops growing, with no training or sweep that could make more room."""
        while True:
            keys, state = cache.count_keys(), cache.compression_state()
            further = keys // 50 + 1
            self.write(cache, further)
            is_busy = {state, cache.compression_state()} & {"training", "ready", "sweeping"}
            if not is_busy and cache.count_keys() - keys < further / 4:
                return

    def read_back(self, cache, stride=1):
        """Reads one in `stride` of the written batches, and returns the number of hits. Fails if a value has changed."""
        echo, ending, hits = encode("ECHO", END), bulk(END), 0
        for mark, batch in self.written[::stride]:
            cache.client.socket.sendall(mark.join(batch.read_parts) + echo)
            reply = b""
            while not reply.endswith(ending):
                if not (part := cache.client.reader.read1(MB)):
                    raise ConnectionError("closed by the server")
                reply += part
            hits += batch.count_hits(reply[: -len(ending)])
        return hits

    def check(self, cache, stride=1, unread_keys=0):
        """Fails unless each key of the server has its value, but for the `unread_keys` that `stride` skips. Returns the hits."""
        hits = self.read_back(cache, stride)
        # The reads may have evicted some keys.
        if hits < (keys := cache.count_keys() - unread_keys):
            raise SystemExit(f"Only {hits} of {keys} keys could be read.")
        return hits
