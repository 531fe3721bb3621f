"""Hostile clients: the memory and the delay that each attack costs, and resident memory under all kinds of load at once.

usage: hostile.py PROGRAM [SECONDS]. With SECONDS it runs the mixed load for that long, otherwise the single attacks.
"""
import contextlib
import random
import sys
import threading
import time

from harness import MB, Client, Server, encode, reserve_port

PROGRAM, SECONDS = sys.argv[1], int(sys.argv[2]) if len(sys.argv) > 2 else 0


def flood(client, data, times=1):
    """Sends without reading, until the server closes the connection or stops to read."""
    client.socket.settimeout(1)
    with contextlib.suppress(OSError):
        for _ in range(times):
            client.socket.sendall(data)


def pings_without_password(server):
    clients = [Client(server.port) for _ in range(60)]
    threads = [threading.Thread(target=flood, args=(client, b"PING\r\n" * 100_000, 50)) for client in clients]
    for step in (threading.Thread.start, threading.Thread.join):
        list(map(step, threads))


def ask(*requests):
    def attack(server):
        client = server.connect()
        with contextlib.suppress(OSError):
            for request in requests:
                client.call(*request)
    return attack


def send(*parts):
    def attack(server):
        client = server.connect()
        client.call("SET", "value", "x" * 16_000)
        for data, times in parts:
            flood(client, data, times)
        time.sleep(1)
    return attack


def names(count):
    return [f"name:{number}" for number in range(count)]


SET, MGET = encode("SET", "key", "x" * MB), encode("MGET", *["value"] * 1000)
ATTACKS = {
    "60 connections send PING without the password": pings_without_password,
    "BLPOP with 50,000 keys": ask(["BLPOP", *names(50_000), 0.1]),
    "SRANDMEMBER with -9000000000000": ask(["SADD", "tiny", "x"], ["SRANDMEMBER", "tiny", -9000000000000]),
    "SRANDMEMBER with -9000000": ask(["SADD", "tiny", "x"], ["SRANDMEMBER", "tiny", -9000000]),
    "MULTI with 400 SETs of 1 MB": send((b"MULTI\r\n", 1), (SET, 400)),
    "EXEC with 640 MB of replies": send((b"MULTI\r\n", 1), (MGET, 40), (b"EXEC\r\n", 1)),
    "an unfinished request of 400 MB": send((b"*2\r\n$4\r\nECHO\r\n$500000000\r\n", 1), (b"x" * MB, 400)),
    "SCRIPT LOAD of 4,000 times 100 KB": ask(*(["SCRIPT", "LOAD", f"--{number}" + "x" * 100_000] for number in range(4000))),
    "SUBSCRIBE to a million channels": send((encode("SUBSCRIBE", *names(1_000_000)), 1)),
    "table.insert far before the start": ask(["EVAL", "table.insert({},4294967296-200000000,1)", 0]),
    "a script with 40,000 elseif": ask(["SCRIPT", "LOAD", "if a then " + "elseif a then " * 40_000]),
    "WATCH with 20,000 keys": ask(["WATCH", *names(20_000)]),
    "tracking of 200,000 prefixes": ask(["CLIENT", "TRACKING", "ON", "BCAST", *(word for name in names(200_000) for word in ("PREFIX", name + ":"))]),
    "KEYS with a pattern of 4 KB": ask(["SET", "a" * 60_000, 1], ["KEYS", "*" + "a" * 4000 + "b*"]),
    "CLIENT SETNAME with 20 MB": ask(["CLIENT", "SETNAME", "x" * 20 * MB]),
}


def single_attacks():
    for name, attack in ATTACKS.items():
        with Server(PROGRAM, "--maxmemory", "200mb", "--compression", "no", password="secret") as server:
            attack(server)
            print(f"{name}: peak {server.status_bytes('VmHWM') // MB} MB, {server.cpu_seconds():.2f} s of CPU", flush=True)


def silent_connections():
    port = reserve_port()
    with Server(PROGRAM, "--metrics-port", port):
        silent, answered = [], 0
        for _ in range(7):
            silent += [Client(port) for _ in range(120)]
            probe = Client(port)
            probe.socket.sendall(b"GET /healthz HTTP/1.1\r\nHost: a\r\n\r\n")
            answered += b" 200 " in probe.reader.readline()
        print(f"120 silent connections before each probe: {answered} of 7 were answered")


def guesses():
    with Server(PROGRAM, password="secret") as server:
        client, count, end = Client(server.port), 0, time.monotonic() + 3
        client.socket.sendall(encode("AUTH", "guess") * 1000)
        while time.monotonic() < end:
            count += client.read().startswith(b"-WRONGPASS")
        print(f"wrong passwords of one connection in 3 s: {count}")


def inline_words():
    with Server(PROGRAM) as server:
        before, clients = server.status_bytes("VmRSS"), [Client(server.port) for _ in range(500)]
        for client in clients:
            client.socket.sendall(b"PING" + b" a" * 32_000 + b"\r\n")
            client.read()
        print(f"a line of 32,000 words leaves {(server.status_bytes('VmRSS') - before) // 500 // 1024} KB with its connection")


def long_command():
    """The clients are spread over two threads, and only the first one's thread runs the long command."""
    with Server(PROGRAM, "--threads", 2) as server:
        slow, *others = [server.connect() for _ in range(7)]
        slow.call("SADD", "tiny", "x")
        waits = [0] * len(others)
        def ping(number):
            while not is_over.is_set():
                began = time.monotonic()
                others[number].call("PING")
                waits[number] = max(waits[number], time.monotonic() - began)
                time.sleep(0.005)
        is_over, threads = threading.Event(), [threading.Thread(target=ping, args=(number,)) for number in range(6)]
        list(map(threading.Thread.start, threads))
        slow.socket.sendall(encode("SRANDMEMBER", "tiny", -9_000_000))
        slow.socket.recv(1)
        is_over.set()
        list(map(threading.Thread.join, threads))
        print("longest PING of six other clients beside a long command, in ms:", *sorted(round(wait * 1e3) for wait in waits))


def write_data(server, random, _):
    client = server.connect()
    for _ in range(200):
        size, key = int(10 ** (7 * random.random() ** 2)), random.randrange(200_000)
        client.call("SET", key, b"x" * size)
        client.call(*random.choice([
            ("RPUSH", f"list:{key % 50}", *[b"x" * 100] * 100),
            ("HSET", f"hash:{key % 500}", key, b"x" * 1000),
            ("EVAL", f"return redis.call('zadd', KEYS[1], {key}, {key})", 1, f"zset:{key % 50}"),
        ]))


def hold_buffers(server, random, is_due):
    """From two thirds of the time on."""
    if is_due():
        client = server.connect()
        client.call("SET", "value", "x" * 16_000)
        start, part = random.choice([(b"MULTI\r\n", SET), (b"", MGET), (b"*2\r\n$4\r\nECHO\r\n$500000000\r\n", b"x" * MB)])
        flood(client, start)
        flood(client, part, random.randrange(5, 60))
    time.sleep(2)


def mixed_load():
    limit, began, samples = 512 * MB, time.monotonic(), [[], []]
    is_due = lambda: time.monotonic() - began > SECONDS * 2 / 3
    with Server(PROGRAM, "--maxmemory", limit, "--compression", "no") as server:
        def repeat(work, seed):
            numbers = random.Random(seed)
            while time.monotonic() - began < SECONDS:
                with contextlib.suppress(OSError):
                    work(server, numbers, is_due)
                time.sleep(0.1)
        threads = [threading.Thread(target=repeat, args=(work, seed)) for seed, work in enumerate([write_data] + [hold_buffers] * 12)]
        list(map(threading.Thread.start, threads))
        while any(map(threading.Thread.is_alive, threads)):
            samples[is_due()].append(server.status_bytes("VmRSS"))
            time.sleep(0.05)
        for name, some in zip(["data only", "with 12 hostile clients"], map(sorted, samples)):
            figures = ", ".join(f"{label} {some[int((len(some) - 1) * share)] // MB}" for label, share in [("median", 0.5), ("p99", 0.99), ("highest", 1)])
            print(f"resident MB at a maxmemory of {limit // MB} MB, {name}: {figures}")
        print(f"peak {server.status_bytes('VmHWM') // MB} MB; evicted clients: {server.info('evicted_clients')}")


if SECONDS:
    mixed_load()
else:
    single_attacks()
    for attack in (silent_connections, guesses, inline_words, long_command):
        attack()
