"""The rows of the wide benchmark. A row that adds something also removes it, so that its keys keep their size."""

from collections.abc import Callable
from dataclasses import dataclass

import loads
from data import Shape

SIZES = (10, 100, 100_000)
NONE = Shape("none")


@dataclass(frozen=True)
class Row:
    family: str
    shape: Shape
    # The template of its commands, or the title of another load.
    text: str
    load: Callable = loads.pipelines
    # What a setup must offer for it.
    needs: str = "commands"

    def __str__(self):
        return ", ".join(filter(None, [self.text.replace("$", ""), str(self.shape)]))


ROWS = []


def add(family, shapes, *texts, **options):
    ROWS.extend(Row(family, shape, text, **options) for shape in shapes for text in texts)


def shapes(kind, sizes=SIZES):
    return [Shape(kind, size) for size in sizes]


add("string", shapes("string", (100, 1000, 20_000, 1_000_000)), "GET $key", "SET $key $text")
add(
    "string",
    shapes("string", [100]),
    "SET $key $text EX 3600",
    "MGET $key $key2 $key3 $key4 $key5 $key6 $key7 $key8",
    "MSET $key $text $key2 $text2 $key3 $text3 $key4 $text4",
    "GETEX $key PERSIST",
    "INCR $new; INCRBY $new 5; GETDEL $new",
    "INCRBYFLOAT $new $score; INCRBYFLOAT $new 0.25; DEL $new",
    "LCS $key $key2 LEN",
)
add("string", shapes("string", [20_000]), "GETRANGE $key 100 400", "SETRANGE $key $index $value")
add("string", [NONE], "APPEND of 40 B until 20 KB", load=loads.appends)

add(
    "generic",
    shapes("string", [100]),
    "EXISTS $key",
    "TYPE $key",
    "EXPIRE $key 3600; TTL $key; PERSIST $key",
    "RENAME $key $new; RENAME $new $key",
    "COPY $key $new; DEL $new",
    "SCAN 0 COUNT 100",
    "RANDOMKEY",
)
add("generic", shapes("string", [100]), "KEYS order:1*", needs="room")
add("generic", shapes("hash", [100]), "DUMP $key", "COPY $key $new; UNLINK $new")
add("generic", shapes("list", [100]), "SORT $key ALPHA")

add("bitmap", shapes("bitmap", (1000, 1_000_000)), "BITCOUNT $key", "BITOP XOR result $key $key2")
add(
    "bitmap",
    shapes("bitmap", [20_000]),
    "SETBIT $key $index 1; GETBIT $key $index2",
    "BITFIELD $key INCRBY u8 $index 1 GET u16 $index2",
)
add("bitmap", [NONE], "SETBIT $new 800000 1; BITPOS $new 1; DEL $new")

add(
    "hash",
    shapes("hash"),
    "HGET $key $member",
    "HSET $key $member $value",
    "HINCRBY $key $new 1; HDEL $key $new",
    "HGETALL $key",
)
add(
    "hash",
    shapes("hash", [100]),
    "HMGET $key $member $member2 $member3 $member4",
    "HSCAN $key 0",
    "HRANDFIELD $key 5",
    "HEXPIRE $key 3600 FIELDS 1 $member; HPERSIST $key FIELDS 1 $member",
)

add(
    "list",
    shapes("list"),
    "RPUSH $key $new; LPOP $key",
    "LRANGE $key 0 99",
    "LINDEX $key -7",
    "LMOVE $key $key LEFT RIGHT",
)
add(
    "list",
    shapes("list", (100, 100_000)),
    "LPOS $key $member",
    "LSET $key $index $new",
    "RPUSH $key $new; LINSERT $key BEFORE $new $new2; LREM $key -1 $new2; LTRIM $key 0 -2",
)

add(
    "set",
    shapes("set"),
    "SISMEMBER $key $member",
    "SADD $key $new; SREM $key $new",
    "SMEMBERS $key",
    "SINTER $key $key2",
)
add(
    "set",
    shapes("set", [100]),
    "SRANDMEMBER $key",
    "SUNIONSTORE result $key $key2",
    "SDIFF $key $key2",
    "SADD $key $new; SPOP $key",
)
add(
    "set",
    shapes("set of integers", [100]),
    "SISMEMBER $key $member",
    "SADD $key $new; SREM $key $new",
    "SMEMBERS $key",
)

add(
    "sorted-set",
    shapes("sorted set"),
    "ZSCORE $key $member",
    "ZRANK $key $member",
    "ZADD $key $score $member",
    "ZRANGE $key 0 49 WITHSCORES",
    "ZRANGEBYSCORE $key $score +inf LIMIT 0 10",
    "ZCOUNT $key $score +inf",
)
add(
    "sorted-set",
    shapes("sorted set", (100, 100_000)),
    "ZINCRBY $key 1.5 $member",
    "ZREVRANGE $key 0 9",
    "ZADD $key -1 $new; ZPOPMIN $key",
    "ZADD $key -1 $new; ZREMRANGEBYSCORE $key -inf -1",
    "ZUNIONSTORE result 2 $key $key2",
)

add(
    "stream",
    shapes("stream", (100, 100_000)),
    "XRANGE $key $id + COUNT 20",
    "XREVRANGE $key + - COUNT 5",
    "XREAD COUNT 10 STREAMS $key $id",
)
add(
    "stream",
    shapes("stream", [100]),
    "XADD $key MAXLEN ~ 100 * event $value user $index; XREADGROUP GROUP workers one NOACK STREAMS $key >",
    "XINFO GROUPS $key; XPENDING $key workers; XLEN $key",
)

add(
    "geo",
    shapes("places", (100, 100_000)),
    "GEOADD $key $longitude $latitude $member",
    "GEODIST $key $member $member2",
    "GEOSEARCH $key FROMLONLAT $longitude $latitude BYRADIUS 3 km ASC COUNT 10 WITHDIST",
)
add("geo", shapes("places", [100]), "GEOPOS $key $member")

add(
    "hyperloglog",
    shapes("hyperloglog", (300, 20_000)),
    "PFADD $key $member",
    "PFCOUNT $key",
    "PFCOUNT $key $key2 $key3 $key4 $key5 $key6 $key7",
    "PFMERGE result $key $key2",
)

add(
    "transactions",
    shapes("string", [100]),
    "MULTI; GET $key; SET $key2 $text; EXPIRE $key2 3600; EXEC",
)
add("transactions", shapes("string", [100]), "WATCH $key; MULTI; SET $key $text; EXEC")

add(
    "scripting",
    [NONE],
    "EVALSHA $nothing 0",
    "EVALSHA $loop 0",
    "EVALSHA $json 0 $document",
    "EVALSHA $msgpack 0 $document",
    "EVALSHA $patterns 0 $document",
    "EVALSHA $tables 0",
    "EVALSHA $calls 1 $key",
    "EVALSHA $token_bucket 1 $new 0.01 100",
    "EVALSHA $sliding_window 1 window $new",
    "SET $new $value NX PX 30000; EVALSHA $unlock 1 $new $value",
    "FCALL count 1 $new 1",
)
add("scripting", shapes("hash", [100]), "EVALSHA $reply 1 $key")
add("scripting", [NONE], "a job of BullMQ", load=loads.bullmq_jobs)

add("pubsub", [NONE], "PUBLISH $new $value")
add(
    "pubsub", [NONE], "PUBLISH to 10 subscribers", load=loads.subscribers("SUBSCRIBE", "news:today")
)
add(
    "pubsub",
    [NONE],
    "PUBLISH to 10 subscribers of a pattern",
    load=loads.subscribers("PSUBSCRIBE", "news:*"),
)
add("list", [NONE], "BLPOP of 48 blocked clients, and their RPUSH", load=loads.blocked_clients)

add("connection", [NONE], "PING", "HELLO 2", "CLIENT SETNAME $new", "CLIENT INFO")
add("connection", shapes("string", [100]), "GET $key, no pipeline", load=loads.single_requests)
add(
    "connection",
    shapes("string", [100]),
    "connect, SELECT, GET and close",
    load=loads.connections(is_tls=False),
)
add(
    "connection",
    shapes("string", [100]),
    "connect with TLS, GET and close",
    load=loads.connections(is_tls=True),
    needs="tls",
)
add(
    "connection",
    shapes("string", [1000]),
    "GET $key, over TLS",
    load=loads.tls_pipelines,
    needs="tls",
)

add(
    "server",
    shapes("string", [100]),
    "INFO",
    "INFO memory",
    "DBSIZE",
    "TIME",
    "CONFIG GET maxmemory",
    "MEMORY USAGE $key",
    "SLOWLOG LEN",
)
add("server", [NONE], "COMMAND INFO get set hset")
for shape in Shape("string", 1000), Shape("hash", 10), Shape("sorted set", 100_000):
    add("server", [shape], "SAVE", needs="room", load=loads.single_requests)
    add("server", [shape], "DEBUG RELOAD", needs="room", load=loads.single_requests)

add(
    "cluster",
    [NONE],
    "CLUSTER KEYSLOT $new",
    "CLUSTER SLOTS",
    "CLUSTER SHARDS",
    "CLUSTER NODES",
    "CLUSTER INFO",
    needs="slots",
)
