"""The simulated application: a cluster client, a database, and four ways to read a page through the cache."""
import asyncio
import binascii
import secrets
import time

from harness import encode

TTL = 20
VALUE = b"v" * 1000
DATABASE_CONNECTIONS = 100
QUERY_SECONDS = 0.2
# The lock on Redis lasts as long as a fill lease does by default.
LOCK_MS = 5000
LOCK_POLL_SECONDS = 0.05
RETRY_SECONDS = 0.1


class Unavailable(Exception):
    """The node does not serve the slot at the moment."""


class Connection:
    def __init__(self, reader, writer):
        self.reader, self.writer = reader, writer

    @classmethod
    async def open(cls, port):
        return cls(*await asyncio.open_connection("127.0.0.1", port))

    async def call(self, *words):
        self.writer.write(encode(*words))
        return await self.read()

    async def pipeline(self, requests):
        self.writer.write(b"".join(encode(*words) for words in requests))
        return [await self.read() for _ in requests]

    async def read(self):
        line = await self.reader.readuntil(b"\r\n")
        kind, text = line[:1], line[1:-2]
        if kind == b"-":
            is_temporary = text.startswith((b"MOVED", b"CLUSTERDOWN", b"TRYAGAIN"))
            raise Unavailable() if is_temporary else RuntimeError(text.decode())
        if kind == b"+":
            return text
        number = int(text)
        if kind == b":":
            return number
        if number < 0:
            return None
        if kind == b"$":
            return (await self.reader.readexactly(number + 2))[:-2]
        return [await self.read() for _ in range(number)]


class SlotTable:
    """The owners of the slots, as one node lists them. All callers share it."""

    def __init__(self, connection):
        self.connection = connection
        self.ranges = []

    async def refresh(self):
        self.ranges = [(first, last, owner[1]) for first, last, owner, *_ in await self.connection.call("CLUSTER", "SLOTS")]

    async def follow(self):
        while True:
            await asyncio.sleep(RETRY_SECONDS)
            await self.refresh()

    def ports(self):
        return sorted({port for _, _, port in self.ranges})

    def owner(self, key):
        slot = binascii.crc_hqx(key.encode(), 0) % 16384
        for first, last, port in self.ranges:
            if first <= slot <= last:
                return port
        raise Unavailable()


class Client:
    """One caller's connections. Like the usual cluster clients, it repeats a request until a node serves the slot."""

    def __init__(self, table):
        self.table = table
        self.connections = {}

    async def connect(self, port):
        if port not in self.connections:
            self.connections[port] = await Connection.open(port)
        return self.connections[port]

    async def call(self, command, key, *words):
        while True:
            try:
                port = self.table.owner(key)
                return await (await self.connect(port)).call(command, key, *words)
            except Unavailable:
                pass
            except (OSError, asyncio.IncompleteReadError):
                self.connections.pop(port, None)
            await asyncio.sleep(RETRY_SECONDS)

    def close(self):
        for connection in self.connections.values():
            connection.writer.close()


class Database:
    """Runs a bounded number of queries at once. The others wait in their order, and do not slow it down."""

    def __init__(self):
        self.connections = asyncio.Semaphore(DATABASE_CONNECTIONS)
        self.arrivals = []

    async def query(self):
        self.arrivals.append(time.monotonic())
        async with self.connections:
            await asyncio.sleep(QUERY_SECONDS)
        return VALUE


async def cache_aside(client, database, key):
    if await client.call("GET", key) is None:
        await client.call("SET", key, await database.query(), "EX", TTL)


async def with_a_lock(client, database, key):
    lock, token = f"lock:{key}", secrets.token_hex(8)
    while await client.call("GET", key) is None:
        if await client.call("SET", lock, token, "NX", "PX", LOCK_MS):
            # The last holder may have filled the key since the GET.
            if await client.call("GET", key) is None:
                await client.call("SET", key, await database.query(), "EX", TTL)
            await client.call("DELEX", lock, "IFEQ", token)
            return
        await asyncio.sleep(LOCK_POLL_SECONDS)


async def with_a_fill_lease(client, database, key):
    _, value, token = await client.call("GETLEASE", key, "WAIT", LOCK_MS)
    if token:
        await client.call("SET", key, await database.query(), "EX", TTL, "STALE", TTL, "LEASE", token)
    elif value is None:
        await database.query()
