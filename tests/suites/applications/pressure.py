"""Other traffic that keeps a small cache evicting, for `run --evict`."""

import itertools
import os
import re
import time

import servers
from harness import Client, encode

MAXMEMORY_BYTES = 8 << 20
VALUE_BYTES = 4000
# One of this many keys is read again, so that the policy has keys to prefer.
READ_SHARE = 4
# Redis knows the time of an access only to the second. If its keys were replaced faster, it would evict at random.
REDIS_TURNOVER_SECONDS = 3
# With its most samples, Redis is as good as an exact LRU.
REDIS_SAMPLES = 64


class Pressure:
    """Makes the cache small, and fills it. `nodes` has a connection to each Larder node, and is empty for Redis."""

    def __init__(self, nodes, percent):
        self.client, self.percent, self.is_redis = Client(servers.PORT), percent, not nodes
        self.servers = nodes or [self.client]
        self.numbers = itertools.count()
        settings = ["maxmemory", MAXMEMORY_BYTES, "maxmemory-policy", "allkeys-lru"]
        if self.is_redis:
            settings += ["maxmemory-samples", REDIS_SAMPLES]
        for server in self.servers:
            reply = server.call("CONFIG", "SET", *settings)
            assert reply == b"+OK", reply
        self.write(2 * len(self.servers) * MAXMEMORY_BYTES // VALUE_BYTES)
        # Redis's own memory and a cluster's copies take room, too. So a step is a share of the keys that fit.
        self.step_keys = int(self.client.call("DBSIZE")[1:]) * percent // 100
        self.pace(100)

    def write(self, keys):
        for number in itertools.islice(self.numbers, keys):
            key = f"other:{number}"
            reads = 2 if number % READ_SHARE == 0 else 0
            self.client.socket.sendall(encode("SET", key, os.urandom(VALUE_BYTES)) + reads * encode("GET", key))
            replies = [self.client.read() for _ in range(1 + reads)]
            assert replies[0] == b"+OK", replies[0]

    def pace(self, percent):
        if self.is_redis:
            time.sleep(min(1, REDIS_TURNOVER_SECONDS * percent / 100))

    def step(self):
        """Replaces a share of the cache."""
        self.write(self.step_keys)
        self.pace(self.percent)

    def evicted_keys(self):
        return sum(int(re.search(rb"^evicted_keys:(\d+)", server.call("INFO", "stats"), re.MULTILINE)[1]) for server in self.servers)
