"""Side effects that stampede protection could have on sessions, locks and other keys: side_effects.py PORT.

Prints a JSON object with the result of each case. The cases run at the same time, each on its own keys.
"""
import json
import sys
import time
from concurrent.futures import ThreadPoolExecutor

import django
import redis
from django.conf import settings
from flask import Flask
from flask_caching import Cache

PORT = int(sys.argv[1])
URL = f"redis://127.0.0.1:{PORT}"
TTL = 2
LOAD_SECONDS = 0.2
PAUSE = 0.02


def connect():
    return redis.Redis(port=PORT, single_connection_client=True)


def repeat(action, seconds):
    """The results of `action`, which is called again and again for this time."""
    results = []
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        results.append(action())
        time.sleep(PAUSE)
    return results


def seconds_of(action):
    began = time.monotonic()
    action()
    return time.monotonic() - began


def expired_sessions():
    from django.contrib.sessions.backends.cache import SessionStore

    session = SessionStore()
    session["user"] = 1
    session.set_expiry(TTL)
    session.create()
    time.sleep(TTL + PAUSE)
    return sum("user" in SessionStore(session.session_key) for _ in range(10))


def wrong_nones():
    """With `cache_none`, Flask sends EXISTS after a nil, and takes an existing key for a cached None."""
    app = Flask(__name__)
    cache = Cache(app, config={"CACHE_TYPE": "RedisCache", "CACHE_REDIS_URL": URL})

    @cache.cached(timeout=TTL, key_prefix="page", cache_none=True)
    def page():
        time.sleep(LOAD_SECONDS)
        return "page"

    with app.app_context():
        return repeat(page, 2 * TTL).count(None)


def stolen_locks():
    """The holder reads the lock before it takes it, so its write looks like a fill."""
    holder, rival = connect(), connect()
    holder.get("lock")
    time.sleep(LOAD_SECONDS)
    held_until = time.monotonic() + TTL - PAUSE
    holder.set("lock", "holder", nx=True, ex=TTL)

    def steal():
        is_taken = rival.get("lock") is None and rival.set("lock", "rival", nx=True, ex=TTL)
        return bool(is_taken) and time.monotonic() < held_until

    return sum(repeat(steal, TTL))


def slow_reads():
    def read(client):
        return repeat(lambda: seconds_of(lambda: client.get("absent")), 2 * TTL)

    with ThreadPoolExecutor(5) as pool:
        readers = pool.map(read, [connect() for _ in range(5)])
    return sum(seconds > 0.2 for reader in readers for seconds in reader)


def shared_connection_delay():
    loader, client = connect(), connect()
    shared = client.connection
    loader.get("cold")
    shared.send_command("GET", "cold")
    time.sleep(PAUSE)

    def next_request():
        shared.send_command("GET", "other")
        shared.read_response()
        shared.read_response()

    return round(1000 * seconds_of(next_request))


settings.configure(SECRET_KEY="none", CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": URL}})
django.setup()
CASES = [expired_sessions, wrong_nones, stolen_locks, slow_reads, shared_connection_delay]
with ThreadPoolExecutor(len(CASES)) as cases:
    running = {case.__name__: cases.submit(case) for case in CASES}
print(json.dumps({name: case.result() for name, case in running.items()}))
