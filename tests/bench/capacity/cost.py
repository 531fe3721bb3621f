"""The CPU time and the latency of requests with real values, on one connection."""
import contextlib
import dataclasses
import functools
import itertools
import random
import time

from filling import MARK_BYTES, Cache, Filling, Hashes, Strings
from harness import REDIS_OOM, encode

ROUNDS, ROUND_REQUESTS = 10, 4_000
# The reads go to about this share of the held keys, which are written just before.
READ_SHARE = 0.2
# The most times that these keys are written. Redis's LRU counts in seconds, so it also evicts new keys.
WRITE_ATTEMPTS = 50
# The number of active sessions, and of their requests for each new session.
ACTIVE_SESSIONS, REQUESTS_PER_ARRIVAL = 1_000, 20
# The field that Spring Session writes at each request. It is a serialized Long, which ends with its eight bytes.
ACCESS_FIELD = b"lastAccessedTime"


@dataclasses.dataclass
class Cost:
    requests: int = 0
    cpu_seconds: float = 0
    # The time of each pipeline, in seconds.
    latencies: list = dataclasses.field(default_factory=list)

    def percentiles_us(self, *shares):
        ordered = sorted(self.latencies)
        return [ordered[int(len(ordered) * share)] * 1e6 for share in shares]

    def cell(self):
        median, tail = self.percentiles_us(0.5, 0.999)
        return f"{self.cpu_seconds / self.requests * 1e6:.1f}; {median:,.0f} and {tail:,.0f}"


def held_keys(cache, mark, batch):
    written = batch.keys(mark)
    cache.client.socket.sendall(b"".join(encode("EXISTS", key) for key in written))
    return [key for key in written if cache.client.read() == b":1"]


def newest_keys(cache, filling, count):
    """The last keys of the filling that the server still holds, in a random order."""
    keys = []
    for mark, batch in reversed(filling.written):
        keys += held_keys(cache, mark, batch)
        if len(keys) >= count:
            break
    return random.Random(1).sample(keys, min(count, len(keys)))


def write_all(cache, marked_batches):
    """Returns when the server holds all of these batches at once."""
    for _ in range(WRITE_ATTEMPTS):
        missing = [(mark, batch) for mark, batch in marked_batches if len(held_keys(cache, mark, batch)) < len(batch.pairs)]
        if not missing:
            return

        for mark, batch in missing:
            cache.send_writes([b"".join(encode("DEL", key) for key in batch.keys(mark))], b":1\r\n" * len(batch.pairs))
            cache.send_writes([mark.join(batch.write_parts)], batch.write_replies)
    raise SystemExit(f"{cache.process.args[0]} does not keep the keys that are to be read.")


def reads(cache, filling, command="GET"):
    """All servers read the same values, because a few long ones decide the mean. A server with more keys has each value more often."""
    most_bytes, totals = READ_SHARE * cache.number("maxmemory"), itertools.accumulate(batch.value_bytes for batch in filling.batches)
    sample = [batch for batch, total in zip(filling.batches, totals) if total <= most_bytes]
    copies = max(1, round(READ_SHARE * cache.count_keys() / sum(len(batch.pairs) for batch in sample)))

    # The filling never reaches the highest marks.
    marks = [(256**MARK_BYTES - 1 - copy).to_bytes(MARK_BYTES, "big") for copy in range(copies)]
    marked_batches = list(itertools.product(marks, sample))
    write_all(cache, marked_batches)

    requests = [encode(command, key) for mark, batch in marked_batches for key in batch.keys(mark)]
    random.Random(1).shuffle(requests)
    return itertools.cycle(requests)


def writes(_cache, filling):
    for mark, batch in filling.unwritten:
        yield from batch.writes(mark)


def sessions(cache, filling, has_arrivals=False):
    """Each request of an application reads an active session whole, and sets its time of access."""
    keys, arrivals, draws = newest_keys(cache, filling, ACTIVE_SESSIONS), writes(cache, filling), random.Random(1)
    long_head = cache.client.call("HGET", keys[0], ACCESS_FIELD)[:-8]

    def commands():
        for now_ms in itertools.count(int(time.time() * 1000)):
            key = draws.choice(keys)
            yield encode("HGETALL", key)
            yield encode("HSET", key, ACCESS_FIELD, long_head + now_ms.to_bytes(8, "big"))
            if has_arrivals and now_ms % REQUESTS_PER_ARRIVAL == 0:
                # A new session is an HSET and an EXPIRE.
                yield from itertools.islice(arrivals, 2)

    return commands()


# The writes come last, because they evict the keys of the filling.
COMMANDS = {
    Strings: {"GET": reads, "SET": writes},
    Hashes: {
        "HGETALL": functools.partial(reads, command="HGETALL"),
        "HGETALL and HSET of active sessions": sessions,
        "the same while new ones arrive": functools.partial(sessions, has_arrivals=True),
        "HSET and EXPIRE of new sessions": writes,
    },
}


def run(cache, requests, count, pipeline, cost):
    """Sends `count` requests, and adds their latencies to `cost`."""
    client = cache.client
    for batch in [b"".join(itertools.islice(requests, pipeline)) for _ in range(count // pipeline)]:
        began = time.perf_counter()
        client.socket.sendall(batch)
        replies = [client.read() for _ in range(pipeline)]
        cost.latencies.append(time.perf_counter() - began)
        cost.requests += pipeline
        if cache.is_peer and replies[-1] == REDIS_OOM:
            continue
        if isinstance(replies[-1], bytes) and replies[-1].startswith((b"-OOM", b"-ERR")):
            raise SystemExit(f"The server refused a request: {replies[-1]}")


@contextlib.contextmanager
def full_caches(programs, batches, options):
    """Starts and fills a server of each program. Yields the servers and their fillings."""
    with contextlib.ExitStack() as stack:
        caches = [stack.enter_context(Cache(program, options.megabytes, options.threads)) for program in programs]
        fillings = [Filling(batches) for _ in caches]
        for cache, filling in zip(caches, fillings):
            filling.until_steady(cache)
        yield caches, fillings


def steady_rows(programs, batches, options):
    """The servers are full, and take turns."""
    with full_caches(programs, batches, options) as (caches, fillings):
        for (command, source), pipeline in itertools.product(COMMANDS[type(batches[0])].items(), (1, 16)):
            sources, costs = list(map(source, caches, fillings)), [Cost() for _ in caches]
            for _, (cache, requests, cost) in itertools.product(range(ROUNDS), zip(caches, sources, costs)):
                before = cache.cpu_seconds()
                run(cache, requests, ROUND_REQUESTS, pipeline, cost)
                cost.cpu_seconds += cache.cpu_seconds() - before
            yield [f"{command}, {f'pipeline {pipeline}' if pipeline > 1 else 'no pipeline'}", *(cost.cell() for cost in costs)]
