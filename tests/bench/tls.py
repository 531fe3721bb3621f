"""CPU time of a request with and without TLS, and a client's latency while others only do handshakes.

usage: tls.py PROGRAM...
"""
import contextlib
import statistics
import subprocess
import sys
import tempfile
import time

from harness import Server, free_port

REQUESTS, ROUNDS = 500_000, 11
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


def cpu_ns(server, port):
    """In user space and in all, for a request in a pipeline of 16."""
    before = server.cpu_times()
    subprocess.run(f"redis-benchmark {port} -t set,get -d 100 -r 1000000 -P 16 -n {REQUESTS}".split(), check=True, **QUIET)
    user, kernel = ((after - earlier) * 1e9 / (2 * REQUESTS) for after, earlier in zip(server.cpu_times(), before))
    return user, user + kernel


def storm_ms(server, port):
    """Median and p99 of PING."""
    storm = subprocess.Popen(f"redis-benchmark {port} -k 0 -c 200 -n 1000000 PING".split(), **QUIET)
    client, times, end = server.connect(), [], time.monotonic() + 4
    while time.monotonic() < end:
        time.sleep(0.002)
        began = time.perf_counter()
        client.call("PING")
        times.append((time.perf_counter() - began) * 1e3)
    storm.kill()
    storm.wait()
    return statistics.median(times), sorted(times)[len(times) * 99 // 100]


@contextlib.contextmanager
def tls_server(program, key):
    """A server with a new key of this kind, and redis-benchmark's options for its TLS port."""
    with tempfile.TemporaryDirectory() as folder:
        request = f"openssl req -x509 -newkey {key} -nodes -subj /CN=larder -out {folder}/cert -keyout {folder}/key"
        subprocess.run(request.split(), check=True, **QUIET)
        port = free_port()
        flags = f"--tls-port {port} --tls-cert-file {folder}/cert --tls-key-file {folder}/key --tls-auth-clients no".split()
        with Server(program, *flags, *([] if program.endswith("-server") else ["--threads", 1])) as server:
            yield server, f"-p {port} --tls --insecure"


for program in sys.argv[1:]:
    # Handshakes with this key take less than 1 % of the time.
    with tls_server(program, "ec -pkeyopt ec_paramgen_curve:P-256") as (server, tls):
        rounds = [cpu_ns(server, f"-p {server.port}") + cpu_ns(server, tls) for _ in range(ROUNDS)]
        print(program, "ratio in user space in each round:", *sorted(f"{times[2] / times[0]:.2f}" for times in rounds))
        figures = map(statistics.median, zip(*rounds))
        print(program, "ns in user space and in all: plain {:.0f} and {:.0f}, TLS {:.0f} and {:.0f}".format(*figures))
    with tls_server(program, "rsa:4096") as (server, tls):
        print(program, "PING beside handshakes: median {:.2f} ms, p99 {:.1f} ms".format(*storm_ms(server, tls)), flush=True)
