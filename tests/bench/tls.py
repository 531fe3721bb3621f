"""CPU time of a request with and without TLS, and a client's latency while others only do handshakes.

usage: tls.py PROGRAM...
"""
import contextlib
import os
import signal
import statistics
import subprocess
import sys
import tempfile
import time

from harness import Server, reserve_port

# The kernel samples the time in user space, so a result needs thousands of its ticks.
TURNS, TURN_SECONDS = 100, 0.1
SERVER_CORE, LOAD_CORE = min(os.sched_getaffinity(0)), max(os.sched_getaffinity(0))
LOAD = "-d 100 -r 1000000 -P 16"
QUIET = {"stdout": subprocess.DEVNULL, "stderr": subprocess.DEVNULL}


@contextlib.contextmanager
def stopped_load(port, command):
    """A redis-benchmark that has finished its handshakes, and runs only after SIGCONT."""
    words = f"taskset -c {LOAD_CORE} redis-benchmark {port} {LOAD} -t {command} -n 100000000".split()
    with subprocess.Popen(words, **QUIET) as load:
        try:
            time.sleep(1)
            load.send_signal(signal.SIGSTOP)
            yield load
        finally:
            load.kill()


def cpu_ns(servers, ports):
    """For each server, the time of a request in user space and in all. Short turns even out the machine's speed."""
    with contextlib.ExitStack() as stack:
        for server in servers:
            subprocess.run(f"redis-benchmark -p {server.port} {LOAD} -t set -n 2000000".split(), check=True, **QUIET)
        loads = [stack.enter_context(stopped_load(port, command)) for command in ("set", "get") for port in ports]
        counters = lambda server: [*server.cpu_times(), int(server.info("total_commands_processed"))]
        before = [counters(server) for server in servers]
        for load in loads * TURNS:
            load.send_signal(signal.SIGCONT)
            time.sleep(TURN_SECONDS)
            load.send_signal(signal.SIGSTOP)
        spent = [[now - then for now, then in zip(counters(server), earlier)] for server, earlier in zip(servers, before)]
    return [(user * 1e9 / requests, (user + kernel) * 1e9 / requests) for user, kernel, requests in spent]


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
        port = reserve_port()
        flags = f"--tls-port {port} --tls-cert-file {folder}/cert --tls-key-file {folder}/key --tls-auth-clients no".split()
        with Server(program, *flags, *([] if program.endswith("-server") else ["--threads", 1])) as server:
            for thread in os.listdir(f"/proc/{server.process.pid}/task"):
                os.sched_setaffinity(int(thread), [SERVER_CORE])
            yield server, f"-p {port} --tls --insecure"


for program in sys.argv[1:]:
    with tls_server(program, "rsa:2048") as (unencrypted, _), tls_server(program, "rsa:2048") as (encrypted, tls):
        (user, total), (tls_user, tls_total) = cpu_ns([unencrypted, encrypted], [f"-p {unencrypted.port}", tls])
        print(program, f"ns in user space: unencrypted {user:.0f}, TLS {tls_user:.0f}, ratio {tls_user / user:.2f}")
        print(program, f"ns with the kernel's part: unencrypted {total:.0f}, TLS {tls_total:.0f}")
    with tls_server(program, "rsa:4096") as (server, tls):
        print(program, "PING beside handshakes: median {:.2f} ms, p99 {:.1f} ms".format(*storm_ms(server, tls)), flush=True)
