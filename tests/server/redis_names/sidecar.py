"""Runs the program `redis-server` of the argument and redis_exporter with their defaults, in a network namespace of its own."""

import pathlib
import socket
import subprocess
import sys
import time
import urllib.request

OTHER_ADDRESS = "192.0.2.1"
LISTENING = "0A"


def listening_ports():
    tables = [path for path in pathlib.Path("/proc/net").glob("tcp*")]
    rows = [line.split() for path in tables for line in path.read_text().splitlines()[1:]]
    return {int(row[1].split(":")[1], 16) for row in rows if row[3] == LISTENING}


def start(*flags):
    server = subprocess.Popen([sys.argv[1], *flags], stdout=subprocess.PIPE, text=True)
    assert any("ready to serve" in line for line in server.stdout)
    return server


def reply_from_outside(request):
    with socket.create_connection((OTHER_ADDRESS, 6379)) as client:
        client.sendall(request)
        return client.makefile().readline()


subprocess.run(["ip", "link", "set", "lo", "up"], check=True)
subprocess.run(["ip", "address", "add", OTHER_ADDRESS, "dev", "lo"], check=True)

for flags, ports in [(["--port", "0", "--unixsocket", "socket"], set()), (["--metrics-bind", "127.0.0.1"], {6379, 9121})]:
    with start(*flags) as server:
        found = listening_ports()
        server.kill()
    assert found == ports, (flags, found)

with start("--requirepass", "hush") as server:
    try:
        assert reply_from_outside(b"AUTH hush\r\n") == "+OK\n"
    finally:
        server.kill()

server = start()
assert listening_ports() == {6379}
assert reply_from_outside(b"").startswith("-DENIED")
exporter = subprocess.Popen(["prometheus-redis-exporter"])
while 9121 not in listening_ports():
    assert exporter.poll() is None
    time.sleep(0.02)
opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
metrics = opener.open("http://127.0.0.1:9121/metrics").read().decode().splitlines()
assert "redis_up 1" in metrics and 'redis_exporter_last_scrape_error{err=""} 0' in metrics, metrics
