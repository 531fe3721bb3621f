"""The cluster clients of redis-py: redis_py.py KIND HOST:PORT PROTOCOL MODE NODES.

KIND is "sync" or "asyncio". Mode "all" tests the usual operations, on keys in every slot of a cluster with this
number of nodes. Mode "load" reads and writes until standard input ends, then checks every key. Uses only public
methods. No error may reach the caller, and the script does not retry. sentinel.rs describes the mode "sentinel",
and frozen_host.rs the mode "frozen".
"""

import asyncio
import inspect
import sys
import threading
import time

import redis
import redis.asyncio

SLOTS = 16384
BATCH = 512


async def done(value):
    """The result of the synchronous or the asynchronous client."""
    return await value if inspect.isawaitable(value) else value


def one_key_per_slot():
    """One short key in each slot."""
    found, number = {}, 0
    while len(found) < SLOTS:
        key = f"k{number}"
        found.setdefault(redis.crc.key_slot(key.encode()), key)
        number += 1
    return [found[slot] for slot in range(SLOTS)]


def batches(keys):
    return (keys[start : start + BATCH] for start in range(0, len(keys), BATCH))


def pipeline(r, kind):
    return r.pipeline(transaction=False) if kind == "sync" else r.pipeline()


async def fill(r, kind, keys):
    for batch in batches(keys):
        pipe = pipeline(r, kind)
        for key in batch:
            pipe.set(key, "v" + key)
        assert all(await done(pipe.execute()))


async def check(r, kind, keys):
    for batch in batches(keys):
        pipe = pipeline(r, kind)
        for key in batch:
            pipe.get(key)
        assert await done(pipe.execute()) == ["v" + key for key in batch]


async def everything(r, kind, nodes):
    keys = one_key_per_slot()
    assert len(r.get_primaries()) == nodes, r.get_primaries()
    await done(r.flushall(target_nodes="primaries"))
    await fill(r, kind, keys)
    await check(r, kind, keys)
    for key in keys[::50]:
        assert await done(r.get(key)) == "v" + key
        assert await done(r.set(key, "w", ex=1000)) is True and await done(r.ttl(key)) > 0
        assert await done(r.getset(key, "v" + key)) == "w"
    assert await done(r.dbsize(target_nodes="primaries")) == SLOTS
    assert await done(r.mset_nonatomic({"{a}1": 1, "{b}1": 2}))
    assert await done(r.mget_nonatomic("{a}1", "{b}1", "none")) == ["1", "2", None]
    assert await done(r.exists("{a}1", "{a}2")) == 1 and await done(r.unlink("{a}1", "{a}2")) == 1
    assert await done(r.delete("{b}1")) == 1
    try:
        await done(r.execute_command("MGET", "a", "b", target_nodes=r.get_primaries()[0]))
    except redis.ResponseError as error:
        assert "slot" in str(error) or "MOVED" in str(error), error
    else:
        raise AssertionError("MGET over two slots was answered")
    await transactions(r, kind)
    await subscriptions(r)
    await shard_subscriptions(r)
    seen = set()
    if kind == "sync":
        seen.update(r.scan_iter(match="k*", count=1000))
    else:
        async for key in r.scan_iter(match="k*", count=1000):
            seen.add(key)
    assert seen == set(keys), len(seen)
    await cluster_commands(r)
    assert await done(r.flushall(target_nodes="primaries")) and await done(r.dbsize(target_nodes="primaries")) == 0


async def transactions(r, kind):
    pipe = r.pipeline(transaction=True)
    pipe.set("{t}1", 1).incr("{t}1").get("{t}1")
    # The first result is True or "OK", depending on the client.
    assert (await done(pipe.execute()))[1:] == [2, "2"]
    assert await done(r.delete("{t}1")) == 1


async def heard(receive, *kinds):
    """The next message of one of these types."""
    for _ in range(200):
        message = await done(receive(timeout=0.1))
        if message is not None and message["type"] in kinds:
            return message
    raise AssertionError(f"none of {kinds}")


async def subscriptions(r):
    """Subscribers at every node get the messages of all nodes in order."""
    listeners = [r.pubsub(node=node) for node in r.get_primaries()]
    for listener in listeners:
        await done(listener.subscribe("news"))
        await done(listener.psubscribe("w*"))
        await heard(listener.get_message, "subscribe")
        await heard(listener.get_message, "psubscribe")
    nodes = r.get_primaries()
    for number in range(100):
        node = nodes[number % len(nodes)]
        await done(r.execute_command("PUBLISH", "news", number, target_nodes=node))
        await done(r.publish("weather", number))
        for listener in listeners:
            # The messages come from two nodes, so that their order is undefined.
            said = {await message_of(listener), await message_of(listener)}
            assert said == {("news", str(number)), ("weather", str(number))}, said
    for listener in listeners:
        await done(listener.unsubscribe("news"))
        await heard(listener.get_message, "unsubscribe")
        await close(listener)


async def message_of(listener):
    """The channel and the text of the next message."""
    message = await heard(listener.get_message, "message", "pmessage")
    return message["channel"], message["data"]


async def close(listener):
    await done(listener.aclose() if hasattr(listener, "aclose") else listener.close())


async def shard_subscriptions(r):
    """Shard channels in many slots, each used at the owner of its slot."""
    names = [f"shard:{number}" for number in range(30)]
    listener = r.pubsub()
    for name in names:
        # This only sends the command. A message that precedes its confirmation reaches nobody.
        await done(listener.ssubscribe(name))
        await heard(listener.get_sharded_message, "ssubscribe")
    for name in names:
        assert await done(r.spublish(name, "to " + name)) == 1
    left = {name: "to " + name for name in names}
    while left:
        message = await heard(listener.get_sharded_message, "smessage")
        assert left.pop(message["channel"]) == message["data"]
    for name in names:
        await done(listener.sunsubscribe(name))
    await close(listener)


async def cluster_commands(r):
    one = r.get_primaries()[0]
    info = await done(r.cluster_info(target_nodes=one))
    assert info["cluster_state"] == "ok" and int(info["cluster_slots_assigned"]) == SLOTS, info
    listed = await done(r.cluster_nodes())
    assert len(listed) == len(r.get_primaries()), listed
    assert await done(r.cluster_keyslot("foo")) == 12182
    counts = [await done(r.cluster_countkeysinslot(slot)) for slot in (0, 8191, SLOTS - 1)]
    assert counts == [1, 1, 1], counts
    assert len(await done(r.cluster_get_keys_in_slot(12182, 10))) == 1
    assert await done(r.ping(target_nodes="all")) and await done(r.keyslot("foo")) == 12182


async def load(r, kind):
    """Reads and writes, singly and in pipelines, until standard input ends."""
    keys = one_key_per_slot()
    await fill(r, kind, keys)
    print("filled", flush=True)
    ended = threading.Event()
    threading.Thread(target=lambda: (sys.stdin.read(), ended.set()), daemon=True).start()
    rounds, number = 0, 0
    while not ended.is_set():
        rounds += 1
        for _ in range(200):
            number = (number + 7919) % SLOTS
            key = keys[number]
            assert await done(r.get(key)) == "v" + key, key
            assert await done(r.set(key, "v" + key)), key
        start = number % (SLOTS - BATCH)
        await check(r, kind, keys[start : start + BATCH])
        await fill(r, kind, keys[start : start + BATCH])
    await check(r, kind, keys)
    print("rounds", rounds, flush=True)


async def run(kind, host, port, protocol, mode, nodes):
    options = {"host": host, "port": port, "protocol": protocol, "decode_responses": True}
    if kind == "sync":
        r = redis.RedisCluster(**options)
    else:
        r = await redis.asyncio.RedisCluster(**options)
    if mode == "load":
        await load(r, kind)
    else:
        await everything(r, kind, nodes)
    await done(r.close() if kind == "sync" else r.aclose())
    print("redis-py: ok", redis.__version__, kind, "RESP%d" % protocol)


def through_sentinel(ports):
    sentinel = redis.Sentinel(ports, sentinel_kwargs={"password": "secret"})
    return sentinel.master_for("mymaster", password="secret", decode_responses=True)


def with_timeouts(ports):
    nodes = [redis.cluster.ClusterNode(*port) for port in ports]
    return redis.RedisCluster(startup_nodes=nodes, decode_responses=True, socket_timeout=1, socket_connect_timeout=1)


def recover(r):
    """Uses some keys. After the end of standard input, it tries that again until it succeeds."""

    def exchange():
        for key in (f"k{number}" for number in range(20)):
            assert r.set(key, "v" + key) and r.get(key) == "v" + key

    exchange()
    print("filled", flush=True)
    sys.stdin.read()
    while True:
        try:
            exchange()
            return print("redis-py: ok")
        except redis.RedisError as error:
            print(error, file=sys.stderr)
            time.sleep(0.1)


def main():
    ports = [(host, int(port)) for host, port in (address.rsplit(":", 1) for address in sys.argv[2].split(","))]
    if sys.argv[4] == "sentinel":
        return recover(through_sentinel(ports))
    if sys.argv[4] == "frozen":
        return recover(with_timeouts(ports))
    asyncio.run(run(sys.argv[1], *ports[0], int(sys.argv[3]), sys.argv[4], int(sys.argv[5])))


main()
