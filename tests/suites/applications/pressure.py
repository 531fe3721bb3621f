"""Other traffic that keeps a small cache turning over, for `run --evict`.

It reads pages by Zipf's law, and stores each one that is missing. Evicted pages come back, as in service. A policy that adapts to
this may drop new sessions at once, but only when the cache has long been full. Keys that are written only once would not show that.
"""

import itertools
import os
import random
import re
import time

import servers
from harness import MB, REDIS_OOM, Client, encode

MAXMEMORY_BYTES = 16 * MB
PAGES, PAGE_BYTES = 32_000, 3500
ZIPF_EXPONENT = 0.8
# The replies to a longer pipeline would take much of the memory.
BATCH_READS = 32
FIRST_TURNOVERS = 10
# With this traffic, LRU keeps an unread key for about four steps, and a visitor's key must last for one. So neither sampling nor
# the speed of the machine decides an outcome.
STEPS_PER_TURNOVER = 5
# Redis knows the time of an access only to the second, and reads its clock ten times a second.
REDIS_TICK_SECONDS = 1.1
# With its most samples, Redis is as good as an exact LRU.
REDIS_SAMPLES = 64


class Pressure:
    """Makes the cache small, and turns it over. `nodes` has a connection to each Larder node, and is empty for Redis."""

    def __init__(self, nodes):
        self.client, self.is_redis = Client(servers.PORT), not nodes
        self.servers = nodes or [self.client]
        self.random = random.Random(1)
        self.cumulative_weights = list(itertools.accumulate(rank**-ZIPF_EXPONENT for rank in range(1, PAGES + 1)))

        policy = "allkeys-lru" if self.is_redis else "volatile-or-string-lru"
        settings = ["maxmemory", MAXMEMORY_BYTES, "maxmemory-policy", policy]
        if self.is_redis:
            settings += ["maxmemory-samples", REDIS_SAMPLES]
        for server in self.servers:
            reply = server.call("CONFIG", "SET", *settings)
            assert reply == b"+OK", reply

        self.serve_until_stored(len(self.servers) * MAXMEMORY_BYTES // PAGE_BYTES)
        # Redis's own memory and a cluster's copies take room, too. So a turnover is measured in the keys that fit.
        self.turnover_pages = int(self.client.call("DBSIZE")[1:])
        self.serve_until_stored(FIRST_TURNOVERS * self.turnover_pages)

    def step(self):
        """Replaces a share of the cache."""
        self.serve_until_stored(self.turnover_pages // STEPS_PER_TURNOVER)

    def serve_until_stored(self, count):
        while count > 0:
            pages = self.random.choices(range(PAGES), cum_weights=self.cumulative_weights, k=BATCH_READS)
            keys = [b"page:%d" % page for page in dict.fromkeys(pages)]
            missing = []
            for key, reply in zip(keys, self.pipeline([("GET", key) for key in keys])):
                if reply == b"$-1":
                    missing.append(key)
                else:
                    assert len(reply) == PAGE_BYTES, reply

            # Compression gains nothing from random bytes, so Larder has no more room than Redis.
            for reply in self.pipeline([("SET", key, os.urandom(PAGE_BYTES)) for key in missing]):
                assert reply == b"+OK" or (self.is_redis and reply == REDIS_OOM), reply
            count -= len(missing)

        # Otherwise Redis could not tell that the next keys are newer, and would evict at random.
        if self.is_redis:
            time.sleep(REDIS_TICK_SECONDS)

    def pipeline(self, commands):
        self.client.socket.sendall(b"".join(encode(*command) for command in commands))
        return [self.client.read() for _ in commands]

    def evicted_keys(self):
        return sum(int(re.search(rb"^evicted_keys:(\d+)", server.call("INFO", "stats"), re.MULTILINE)[1]) for server in self.servers)
