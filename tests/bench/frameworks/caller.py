"""One process of an application with Django, cashews or aiocache: caller.py NAME. `run` describes the protocol."""
import asyncio
import functools
import sys


def load():
    print("load", flush=True)
    return input()


def with_django(port, ttl):
    from django.core.cache.backends.redis import RedisCache

    cache = RedisCache(f"redis://127.0.0.1:{port}", {})
    return lambda key: cache.get_or_set(key, load, ttl)


def with_cashews(port, ttl):
    from cashews import Cache

    cache = Cache()
    cache.setup(f"redis://127.0.0.1:{port}", suppress=False)

    @cache(ttl=ttl, key="{key}")
    async def read(key):
        return load()

    return lambda key: LOOP.run_until_complete(read(key))


def with_aiocache(port, ttl):
    from aiocache import Cache, cached

    @cached(ttl=ttl, cache=Cache.REDIS, endpoint="127.0.0.1", port=port)
    async def read(key):
        return load()

    return lambda key: LOOP.run_until_complete(read(key))


LOOP = asyncio.new_event_loop()
FRAMEWORKS = {"Django": with_django, "cashews": with_cashews, "aiocache": with_aiocache}
reader = functools.cache(FRAMEWORKS[sys.argv[1]])
for request in sys.stdin:
    port, ttl, key = request.split()
    print(reader(int(port), int(ttl))(key), flush=True)
