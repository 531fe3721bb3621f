"""The applications of `failures`: how each one starts, what it does during a failover, and which harm it may take.

All but MediaWiki have a caller. That is a process which reads a request as a line, and prints the result as a line, or an empty
line after an error. The variables REDIS_PORT and REDIS_URL name HAProxy. Workers and listeners append the id of each job or
ended session to the file RECORD.
"""

import contextlib
import itertools
import json
import os
import select
import shutil
import subprocess
import time
from concurrent.futures import ThreadPoolExecutor

import sites
from deployments import LIMIT_SECONDS, eventually, wait_until
from harness import Client, reserve_port
from sites import HERE, INSTALLED, OLD_TEXT, PAGES, PYTHON

PAUSE_SECONDS = 0.1
NEW_TEXT = "new-text"
SESSIONS = 15
LOST_JOBS = "lost jobs"


class Workload(contextlib.ExitStack):
    """An application, whose processes end with its `with` block.

    `prepare` starts it, and returns when it works and is idle. `work` uses it from the fault on, and gets a function that says
    whether the failover is over. `harm` returns two numbers for each kind of harm: the cases, and the possible cases.
    """

    def __init__(self, deployment):
        super().__init__()
        self.deployment = deployment
        self.folder = deployment.folder / self.name
        self.folder.mkdir()
        self.record = self.folder / "record"
        self.record.touch()

    def start(self, *command, **streams):
        port = self.deployment.port
        # Queues and django-cacheops use keys of several slots together, which a gateway serves in any database but 0.
        variables = {"REDIS_PORT": str(port), "REDIS_URL": f"redis://127.0.0.1:{port}/1", "RECORD": self.record, "PYTHONPATH": HERE}
        return self.enter_context(sites.process(command, {**os.environ, **variables}, **streams))

    def start_caller(self, *command):
        self.caller = self.start(*command, stdin=subprocess.PIPE, stdout=subprocess.PIPE)

    def call(self, *words):
        print(*words, file=self.caller.stdin, flush=True)
        # Lettuce has a timeout of a minute.
        has_answered, _, _ = select.select([self.caller.stdout], [], [], 2 * LIMIT_SECONDS)
        if not has_answered or not (line := self.caller.stdout.readline()):
            raise RuntimeError(f"the caller of {self.name} hangs or has ended; set LARDER_TEST_LOGS to see its log")
        return line.strip()

    def recorded(self):
        return self.record.read_text().split()

    def missing(self, ids):
        return set(ids) - set(self.recorded())


class Queue(Workload):
    """One worker, and a producer that repeats no job."""

    def prepare(self):
        self.numbers, self.acknowledged = itertools.count(), []
        self.worker = self.start(*self.worker_command)
        self.start_caller(*self.producer_command)
        wait_until(f"{self.name} accepts a job", self.add_job)
        wait_until(f"{self.name} runs a job", self.recorded)

    def add_job(self):
        job = str(next(self.numbers))
        if is_acknowledged := bool(self.call(job)):
            self.acknowledged.append(job)
        return is_acknowledged

    def work(self, is_over):
        while not is_over():
            self.add_job()
            time.sleep(PAUSE_SECONDS)

    def harm(self):
        wait_until(f"{self.name} accepts a job again", self.add_job)
        eventually(lambda: self.worker.poll() is not None or not self.missing(self.acknowledged))
        if has_exited := self.worker.poll() is not None:
            # The jobs that are still in the queue are not lost.
            self.start(*self.worker_command)
            eventually(lambda: not self.missing(self.acknowledged))
        return {"exited workers": (int(has_exited), 1), LOST_JOBS: (len(self.missing(self.acknowledged)), len(self.acknowledged))}


class Celery(Queue):
    name = "Celery"
    # The default concurrency follows the machine.
    worker_command = [PYTHON, "-m", "celery", "--app", "celery_jobs", "worker", "--concurrency", 2]
    producer_command = [PYTHON, HERE / "celery_jobs.py"]


class RQ(Queue):
    name = "RQ"
    worker_command = ["sh", "-c", 'exec "$0" worker --url "$REDIS_URL"', PYTHON.with_name("rq")]
    producer_command = [PYTHON, HERE / "rq_jobs.py"]

    def prepare(self):
        super().prepare()
        # With any server, the worker exits if it loses its connection while it still finishes a job.
        clients = [server.connect() for server in self.deployment.servers]
        wait_until("RQ waits for a job", lambda: any(b"cmd=blmove" in client.call("CLIENT", "LIST") for client in clients))


class Sidekiq(Queue):
    name = "Sidekiq"
    worker_command = ["sidekiq", "--require", HERE / "sidekiq_jobs.rb"]
    producer_command = ["ruby", HERE / "sidekiq_jobs.rb"]


class SpringSession(Workload):
    """Sessions begin before and during the failover. They end after it, because no server keeps events for an absent subscriber."""

    name = "Spring Session"

    def prepare(self):
        # Without its second compiler, Java starts with half the processor time.
        self.start_caller("java", "-XX:TieredStopAtLevel=1", "--class-path", f"{INSTALLED}/java:{INSTALLED}/java/*", "Sessions")
        self.sessions = [self.login() for _ in range(SESSIONS)]
        self.wait_for_listener()

    def login(self, seconds=sites.SESSION_SECONDS):
        return self.call("login", seconds)

    def wait_for_listener(self):
        before = self.recorded()

        def hears_a_logout():
            return (session := self.login()) and self.call("logout", session) and self.recorded() != before

        wait_until("Spring's listener gets events", hears_a_logout)

    def work(self, is_over):
        while not is_over():
            if session := self.login():
                self.sessions.append(session)
            time.sleep(PAUSE_SECONDS)

    def harm(self):
        self.wait_for_listener()
        for session in self.sessions:
            self.call("logout", session)
        expiring = [self.login(seconds=2) for _ in range(SESSIONS)]
        eventually(lambda: not self.missing(self.sessions + expiring))
        events = self.recorded()
        kinds = {"logouts without exactly one event": self.sessions, "expiries without exactly one event": expiring}
        return {kind: (sum(events.count(session) != 1 for session in ended), len(ended)) for kind, ended in kinds.items()}


class Site(Workload):
    """Editors change each page once, and submit it again after an error. The cache has the old text of all pages."""

    def fill_cache(self):
        wait_until(f"{self.name} shows its pages", lambda: self.read_all() == [OLD_TEXT] * len(PAGES))

    def work(self, _is_over):
        def save(page):
            wait_until(f"{self.name} saves a page", lambda: self.edit(page))
            time.sleep(PAUSE_SECONDS)

        with ThreadPoolExecutor(self.editors) as editors:
            list(editors.map(save, PAGES))

    def outdated(self):
        return len(PAGES) - self.read_all().count(NEW_TEXT)

    def harm(self):
        eventually(lambda: not self.outdated())
        return {"outdated pages": (self.outdated(), len(PAGES))}


class Cacheops(Site):
    name = "django-cacheops"
    editors = 1

    def prepare(self):
        self.start_caller(PYTHON, HERE / "cacheops_pages.py")
        for page in PAGES:
            self.call(page, OLD_TEXT)
        self.fill_cache()

    def edit(self, page):
        return self.call(page, NEW_TEXT)

    def read_all(self):
        return [self.call(page) for page in PAGES]


class MediaWiki(Site):
    """The pages are templates. For other pages, MediaWiki asks its database for the latest revision, and needs no invalidation."""

    name = "MediaWiki"
    editors = sites.PARALLEL_CALLS

    def prepare(self):
        self.port = reserve_port()
        data = shutil.copytree(INSTALLED / "data", self.folder / "data")
        self.start(*sites.WIKI_SETTINGS, f"WIKI_DATA={data}", *sites.php_server(self.port, "-t", sites.WIKI))
        wait_until("MediaWiki listens", lambda: Client(self.port))
        self.fill_cache()

    def api(self, action, **fields):
        page = sites.Visitor(self.port).open("/api.php", {"action": action, "format": "json", **fields})
        return json.loads(page.text).get(action, {}) if page.status == 200 else {}

    def edit(self, page):
        # All anonymous editors have this token.
        return self.api("edit", title=f"Template:{page}", text=NEW_TEXT, token="+\\").get("result") == "Success"

    def read_all(self):
        text = " ".join("{{%d}}" % page for page in PAGES)
        return self.api("expandtemplates", text=text, prop="wikitext").get("wikitext", "").split()


WORKLOADS = {kind.name: kind for kind in [Celery, RQ, Sidekiq, SpringSession, Cacheops, MediaWiki]}
