# Follows the Python blocks of the caching guide, and checks each recipe. The last argument is `single` or `cluster`.
import sys
import time

KIND = sys.argv[-1]
if KIND == "cluster":
    cache = redis.RedisCluster.from_url(URL, decode_responses=True)
    near = redis.RedisCluster.from_url(URL, decode_responses=True, protocol=3, cache_config=CacheConfig())


def never():
    raise AssertionError("the value was not cached")


def broken():
    raise ConnectionError("the database is down")


def wait_until(condition):
    while not condition():
        time.sleep(0.01)


def check_cache_aside(key):
    assert read(key, lambda: "old") == "old" and read(key, never) == "old"
    saved = []
    update(key, "new", saved.append)
    assert read(key, saved.pop) == "new"


def check_a_second_caller_gets_the_fill(key):
    waiters = []

    def load():
        waiters.append(background.submit(fetch, key, never))
        time.sleep(0.05)
        return "value"

    assert fetch(key, load) == "value" and waiters[0].result() == "value"


def check_an_update_stops_a_fill(key):
    def load():
        update(key, "new", lambda _: None)
        return "old"

    assert fetch(key, load) == "old" and cache.get(key) is None


def check_an_error_returns_the_fill_lease(key):
    assert isinstance(background.submit(fetch, key, broken).exception(), ConnectionError)
    assert fetch(key, lambda: "value") == "value" and cache.get(key) == "value"


def check_stale_while_revalidate(key):
    assert fetch_or_stale(key, lambda: "old", ttl=1) == "old"
    wait_until(lambda: not cache.exists(key))
    assert fetch_or_stale(key, broken) == "old"
    wait_until(lambda: fetch_or_stale(key, lambda: "new") == "new")


def check_negative_results(key):
    assert read_optional(key, lambda: None) is None and read_optional(key, never) is None
    cache.delete(key)
    assert read_optional(key, lambda: "value") == "value" and read_optional(key, never) == "value"


def check_write_through(key):
    saved = []

    def load():
        write_through(key, "new", saved.append)
        return "old"

    fetch(key, load)
    assert saved == ["new"] and fetch(key, never) == "new"


def check_write_behind(key):
    saved = []
    for value in "ab":
        write_behind(key, value)
    for _ in range(2):
        save_changes(lambda *change: saved.append(change))
    assert saved == [(key, "a"), (key, "b")] and cache.get(key) == "b"


def check_tags(key):
    for number in range(10):
        fetch_tagged(f"{key}:{number}", lambda: "value", [key, f"{key}:{number % 2}"])
    assert purge_tag(f"{key}:0") == 5 and purge_tag(key) == 5
    assert fetch_tagged(key, lambda: str(purge_tag(key)), [key]) == "0" and cache.get(key) is None


def check_warming_and_purge(key):
    warm({f"page:{number}": "value" for number in range(100)} | {key: "value"})
    assert len({cache.ttl(f"page:{number}") for number in range(100)}) > 10
    assert purge_pages() == 100 and cache.get(key) == "value"


def check_near_cache(key):
    cache.set(key, "old")
    assert read_near(key, never) == "old"
    update(key, "new", lambda _: None)
    wait_until(lambda: read_near(key, lambda: "new") == "new")


def check_lock(key):
    inner = []
    assert run_alone(key, lambda: inner.append(run_alone(key, never))) and inner == [False]
    assert run_alone(key, lambda: cache.set(f"lock:{key}", "next")) and cache.get(f"lock:{key}") == "next"


def check_rate_limit(key):
    assert [is_allowed(key, limit=2) for _ in range(3)] == [True, True, False] and cache.ttl(f"rate:{key}") > 0


for name, check in list(globals().items()):
    if name.startswith("check_"):
        check(f"{KIND}:{name}")
print("ok")
