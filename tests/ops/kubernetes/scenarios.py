"""Installs, rolls and scales the chart, and compares all keys and values after each step. `run` starts it."""

import base64
import contextlib
import hashlib
import json
import random
import ssl
import subprocess
import sys
import tempfile
import time
import urllib.request
from concurrent.futures import ThreadPoolExecutor
from threading import Event

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

KEYS = 50_000
# Longest wait for any condition, in seconds.
LIMIT = 600
# Five pods must fit on two cores, and a busy machine must not look like a failed node.
COMMON_VALUES = {
    "image": {"repository": "larder", "tag": "test"},
    "resources": {"requests": {"cpu": "100m"}},
    "config": {"cluster-node-timeout": 10_000, "logformat": "text"},
    "restartFrozenAfter": 15,
}


def run(*words, stdin=None):
    done = subprocess.run(words, input=stdin, capture_output=True, text=True)
    assert done.returncode == 0, f"{' '.join(words)}:\n{done.stdout}{done.stderr}"
    return done.stdout


def get(*words):
    return json.loads(run("kubectl", "get", *words, "--output", "json"))


def wait(what, condition):
    deadline = time.monotonic() + LIMIT
    while not condition():
        assert time.monotonic() < deadline, f"timed out: {what}"
        time.sleep(1)


def noise(number, length):
    """Random ASCII, which shrinks too little for the server to compress it."""
    return random.Random(number).randbytes(length).translate(bytes(range(128)) * 2).decode()


class Release:
    """A release of the chart, and the keys that it must have."""

    def __init__(self, name, values, **client_options):
        self.name = name
        self.client_options = client_options
        self.expected = {}
        with self.step("install"):
            with tempfile.NamedTemporaryFile("w") as common:
                json.dump(COMMON_VALUES, common)
                common.flush()
                notes = run("helm", "install", name, "docker/helm", "-f", common.name, "-f", "-", stdin=json.dumps(values))
            print(notes)
            self.wait_for_pods(3)
            self.address = get("service", name)["spec"]["clusterIP"]
            # All later steps use this password, so an upgrade must keep it.
            self.password = base64.b64decode(get("secret", name)["data"]["requirepass"]).decode()

    def connect(self, **options):
        defaults = {"password": self.password, "socket_timeout": 60, "retry": Retry(NoBackoff(), 0)}
        return redis.Redis(self.address, decode_responses=True, **(defaults | self.client_options | options))

    def pods(self):
        return get("pods", "--selector", f"app.kubernetes.io/instance={self.name}")["items"]

    def larder(self, *words):
        return run("kubectl", "exec", f"{self.name}-0", "--", "/larder", *words)

    def upgrade(self, setting):
        run("helm", "upgrade", self.name, "docker/helm", "--reuse-values", "--set", setting)

    def wait_for_pods(self, count):
        wait(f"{count} pods exist", lambda: len(self.pods()) == count)
        if count > 0:
            run("kubectl", "rollout", "status", "statefulset", self.name, f"--timeout={LIMIT}s")
            self.larder("cluster", "wait", "--size", str(count), "--timeout", str(LIMIT))

    def scale(self, count):
        self.upgrade(f"replicas={count}")
        self.wait_for_pods(count)

    def freeze_last_pod(self):
        container = self.pods()[-1]["status"]["containerStatuses"][0]["containerID"].removeprefix("containerd://")
        run("ctr", "--namespace", "k8s.io", "tasks", "kill", "--signal", "SIGSTOP", container)

    def contents(self):
        client = self.connect()
        keys = client.keys()
        batches = (keys[start : start + 1000] for start in range(0, len(keys), 1000))
        return {key: value for batch in batches for key, value in zip(batch, client.mget(batch))}

    def fill(self, value_bytes):
        client = self.connect()
        for start in range(0, KEYS, 100):
            entries = {f"key:{number}": noise(number, value_bytes) for number in range(start, start + 100)}
            client.mset(entries)
            self.expected |= entries

    @contextlib.contextmanager
    def step(self, name):
        """Compares all keys and values after the step. If it fails, prints the pods and their logs."""
        print(f"== {self.name}: {name}", flush=True)
        began = time.monotonic()
        try:
            yield
            seconds = time.monotonic() - began
            wait("the Service answers", self.answers)
            found = self.contents()
            wrong = [key for key in found.keys() | self.expected.keys() if found.get(key) != self.expected.get(key)]
            assert not wrong, f"{len(wrong)} keys are missing, outdated or back, such as {wrong[:3]}"
        except Exception:
            subprocess.run(["kubectl", "get", "pods"])
            subprocess.run(["kubectl", "logs", "--prefix", "--tail=40", "-l", f"app.kubernetes.io/instance={self.name}"])
            raise
        print(f"   {seconds:.0f} s; all {len(found)} keys have their values", flush=True)

    def answers(self):
        try:
            return self.connect(socket_connect_timeout=1).ping()
        except redis.RedisError:
            return False

    @contextlib.contextmanager
    def step_with_writes(self, name):
        """A step during which a client overwrites, deletes and reads keys."""
        is_over = Event()
        with self.step(name), ThreadPoolExecutor() as threads:
            writer = threads.submit(self.write, is_over)
            try:
                yield
            finally:
                is_over.set()
            print(writer.result())
            # A removed pod must not stay in the cluster as a node that is down: the exit code would be 2.
            self.larder("status")

    def write(self, is_over):
        """An error reply fails the scenario. The client connects again if the pod of its gateway stops."""
        client = self.connect()
        writes = interrupted = 0
        key = None
        while not is_over.wait(0.005) or key:
            try:
                if not key:
                    candidate = f"key:{random.randrange(KEYS)}"
                    assert client.get(candidate) == self.expected.get(candidate), f"{candidate} has a wrong value"
                    key = candidate
                if random.randrange(3) == 0:
                    client.delete(key)
                    self.expected.pop(key, None)
                else:
                    value = str(time.time_ns())
                    client.set(key, value)
                    self.expected[key] = value
                # The key changes only now, because a write on a lost connection may have been executed or not.
                key = None
                writes += 1
            except redis.ConnectionError:
                interrupted += 1
                assert interrupted < 100, "the Service refuses connections"
        return f"   {writes} writes and as many reads, no error reply, {interrupted} interrupted by a closed connection"


def scaling():
    # The variables of such a Service must not stop a pod.
    run("kubectl", "create", "service", "clusterip", "larder-metrics", "--tcp", "9121")
    release = Release("larder", {})
    assert release.connect().config_get("cluster-zone") == {"cluster-zone": "zone-a"}
    with release.step("fill"):
        release.fill(100)
    with release.step_with_writes("roll"):
        release.upgrade("config.slowlog-max-len=256")
        release.wait_for_pods(3)
    first_pods = [pod["metadata"]["uid"] for pod in release.pods()]
    # The second time, two pods find volumes from before the writes in between.
    for count in [5, 3, 5, 3]:
        with release.step_with_writes(f"scale to {count}"):
            release.scale(count)
    assert [pod["metadata"]["uid"] for pod in release.pods()] == first_pods, "scaling has replaced pods"
    with release.step("freeze a node"):
        release.freeze_last_pod()
        wait("the node restarts", lambda: any(pod["status"]["containerStatuses"][0]["restartCount"] for pod in release.pods()))
        release.wait_for_pods(3)
    with release.step("scale to 0 and to 3"):
        release.scale(0)
        release.scale(3)
    print(release.larder("status"))
    run("helm", "uninstall", release.name, "--wait")


def secured():
    """TLS, users and rules, and nodes that are too full to take the keys of another one."""
    with tempfile.TemporaryDirectory() as folder:
        new = f"openssl req -x509 -newkey rsa:2048 -nodes -days 1 -out {folder}/{{0}}.crt -keyout {folder}/{{0}}.key"
        run(*new.format("ca").split(), "-subj", "/CN=authority", "-addext", "keyUsage=keyCertSign")
        signed = f"-CA {folder}/ca.crt -CAkey {folder}/ca.key -addext basicConstraints=CA:FALSE"
        run(*new.format("tls").split(), "-subj", "/CN=larder", *signed.split())
        files = [f"--from-file={folder}/{name}" for name in ["ca.crt", "tls.crt", "tls.key"]]
        run("kubectl", "create", "secret", "generic", "certificates", *files)
        values = {
            "tls": {"existingSecret": "certificates", "clientCertificates": True},
            "users": {"acl": [f"user shop on #{hashlib.sha256(b'hush').hexdigest()} ~cart:* +@all"]},
            "rules": ["cart: EVICT no"],
            "config": {"maxmemory": "32mb"},
        }
        tls = {"ssl_ca_certs": f"{folder}/ca.crt", "ssl_certfile": f"{folder}/tls.crt", "ssl_keyfile": f"{folder}/tls.key"}
        release = Release("larder-secured", values, ssl=True, ssl_check_hostname=False, **tls)
        with release.step("fill beyond maxmemory"):
            check_access(release)
            release.fill(2000)
            wait("the evictions end", lambda: has_stopped_evicting(release))
            assert "cart:1" in release.expected and len(release.expected) < KEYS / 2
        with release.step("scale to 0 and to 3, with a late third pod"):
            release.scale(0)
            release.upgrade("replicas=2")
            # Longer than a failed node is awaited.
            time.sleep(45)
            release.scale(3)
        with release.step("roll"):
            run("kubectl", "rollout", "restart", "statefulset", release.name)
            release.wait_for_pods(3)
        print(release.larder("status"))
    run("helm", "uninstall", release.name, "--wait")


def has_stopped_evicting(release):
    before, release.expected = release.expected, release.contents()
    return before == release.expected


def check_access(release):
    shop = release.connect(username="shop", password="hush")
    shop.set("cart:1", "apples")
    refusals = {
        "a key of another user": lambda: shop.get("key:1"),
        "no password": lambda: release.connect(password=None).ping(),
        "no TLS": lambda: release.connect(ssl=False).ping(),
        "no client certificate": lambda: release.connect(ssl_certfile=None, ssl_keyfile=None).ping(),
    }
    for name, attempt in refusals.items():
        with contextlib.suppress(redis.RedisError):
            attempt()
            raise AssertionError(f"{name} is accepted")
    context = ssl.create_default_context(cafile=release.client_options["ssl_ca_certs"])
    context.check_hostname = False
    context.load_cert_chain(release.client_options["ssl_certfile"], release.client_options["ssl_keyfile"])
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}), urllib.request.HTTPSHandler(context=context))
    metrics = opener.open(f"https://{release.pods()[0]['status']['podIP']}:9121/metrics").read().decode()
    assert 'larder_prefix_hits_total{prefix="cart:"' in metrics, metrics


if __name__ == "__main__":
    scenarios = {"scaling": scaling, "secured": secured}
    for scenario in sys.argv[1:] or scenarios:
        scenarios[scenario]()
    print("== no key was lost")
