"""Valkey GLIDE: valkey_glide.py CLUSTER SINGLE..., each as HOST:PORT.

availability.rs describes the phases.
"""

import asyncio
import os
import sys
import time

import glide

KEYS = 10_000
SAMPLE = 200
# Between two keys, so that the clients leave some time to the servers.
PAUSE_S = 0.001
CALL_LIMIT_S = 3
RECOVERY_LIMIT_S = 30
# A busy machine alone can exceed the default of 250 ms.
OPTIONS = {"request_timeout": 10_000}


def node(address):
    host, port = address.split(":")
    return glide.NodeAddress(host, int(port))


async def fill(client, keys):
    for number in range(keys):
        await client.set(f"k{number}", f"vk{number}")


async def exchange(client, keys):
    """Reads each key and writes it again. Returns the longest time that this took."""
    longest = 0
    for number in range(keys):
        began = time.monotonic()
        value = await client.get(f"k{number}")
        await client.set(f"k{number}", f"vk{number}")
        assert value == b"vk%d" % number, f"k{number} was {value}"
        longest = max(longest, time.monotonic() - began)
        await asyncio.sleep(PAUSE_S)
    return longest


async def recover(client, input_ended):
    """Tries some keys on all nodes until they work after the end of standard input."""
    while True:
        is_over = input_ended.done()
        try:
            await fill(client, SAMPLE)
            await exchange(client, SAMPLE)
            if is_over:
                return
        except (AssertionError, glide.GlideError) as error:
            print(error, file=sys.stderr)


async def main(cluster, *singles):
    for single in singles:
        client = await glide.GlideClient.create(glide.GlideClientConfiguration([node(single)], **OPTIONS))
        await fill(client, SAMPLE)
        await exchange(client, SAMPLE)
        await client.close()
    client = await glide.GlideClusterClient.create(glide.GlideClusterClientConfiguration([node(cluster)], **OPTIONS))
    await fill(client, KEYS)
    print("filled", flush=True)
    loop = asyncio.get_running_loop()
    errors_allowed = loop.run_in_executor(None, sys.stdin.readline)
    longest = 0
    while longest == 0 or not errors_allowed.done():
        longest = max(longest, await exchange(client, KEYS))
    print(f"Valkey GLIDE: longest call {longest:.3f} s", flush=True)
    assert "LARDER_TEST_NIGHTLY" not in os.environ or longest <= CALL_LIMIT_S, "a call took too long"
    print("served", flush=True)
    input_ended = loop.run_in_executor(None, sys.stdin.read)
    recovery = asyncio.create_task(recover(client, input_ended))
    await input_ended
    await asyncio.wait_for(recovery, RECOVERY_LIMIT_S)
    await client.close()
    print("glide: ok")


asyncio.run(main(*sys.argv[1:]))
