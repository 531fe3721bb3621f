"""Valkey GLIDE, asked to read from replicas, must reach all keys: glide_replicas.py HOST PORT."""

import asyncio
import sys

import glide

KEYS = 300


async def main(host, port):
    options = {"read_from": glide.ReadFrom.PREFER_REPLICA, "request_timeout": 30_000}
    configuration = glide.GlideClusterClientConfiguration([glide.NodeAddress(host, int(port))], **options)
    client = await glide.GlideClusterClient.create(configuration)
    for number in range(KEYS):
        await client.set(f"k{number}", "v")
    size = await client.dbsize()
    assert size == KEYS, f"DBSIZE is {size}"
    scanned = set()
    cursor = glide.ClusterScanCursor()
    while not cursor.is_finished():
        cursor, keys = await client.scan(cursor, count=KEYS)
        scanned.update(keys)
    assert len(scanned) == KEYS, f"SCAN returns {len(scanned)} keys"
    await client.flushall()
    await client.close()


asyncio.run(main(*sys.argv[1:]))
