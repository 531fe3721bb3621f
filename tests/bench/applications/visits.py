"""The ordinary use of each application of tests/suites/applications.

`request` does what a visitor asks for, and returns whether it has succeeded. `store` adds keys to the cache, with the next
of `texts` as the content if the application has any. Each call has a new number.
"""
import http.client
import json
import pathlib

import installation
import sites
import workloads
from deployments import wait_until
from harness import Client, reserve_port
from sites import HERE, OLD_TEXT, PAGES


class Visited:
    # It is 1 for the applications that connect to the REDIS_URL of `Workload.start`.
    database = 0

    def prepare_to_store(self):
        self.prepare()

    def store(self, number, _texts):
        return self.request(number)


class MediaWiki(Visited, workloads.MediaWiki):
    title = "MediaWiki"

    def request(self, _number):
        return self.read_all() == [OLD_TEXT] * len(PAGES)

    def store(self, number, texts):
        edit = self.api("edit", title=f"Article_{number}", text=next(texts), token="+\\")
        page = sites.Visitor(self.port).open(f"/index.php/Article_{number}")
        return edit.get("result") == "Success" and page.status == 200


class Cacheops(Visited, workloads.Cacheops):
    title = "Django with cacheops"
    database = 1

    def request(self, number):
        return self.store(number, iter([workloads.NEW_TEXT]))

    def store(self, number, texts):
        return self.call(number, *next(texts).split()) and self.call(number)


class SpringSession(Visited, workloads.SpringSession):
    title = "Spring Session"

    def request(self, _number):
        return self.login()


class WebServer(Visited, workloads.Workload):
    def prepare(self):
        self.port = reserve_port()
        self.start(*self.command())
        wait_until(f"{self.name} listens", lambda: Client(self.port))

    def fetch(self, method, path, body=None, **headers):
        """The page, or None after an error. A `sites.Visitor` would take longer than the application."""
        connection = http.client.HTTPConnection("127.0.0.1", self.port)
        connection.request(method, path, body, {"Content-Type": "application/x-www-form-urlencoded", **headers})
        with connection.getresponse() as response:
            return response.read() if response.status == 200 else None


class PhpSessions(WebServer):
    name = title = "PHP sessions"

    def command(self):
        # PHP writes the session after the page, and only warns if that fails.
        return sites.php_server(self.port, "-d", "display_errors=1", HERE / "sessions.php")

    def request(self, _number):
        page = self.fetch("GET", "/form")
        return page and page.isalnum()


class RevokedTokens(WebServer):
    name = title = "Flask-JWT-Extended"

    def command(self):
        return sites.flask_server("tokens.py", self.port, "--without-threads")

    def request(self, _number):
        token = json.loads(self.fetch("POST", "/login", f"seconds={sites.TOKEN_SECONDS}"))
        return self.fetch("POST", "/logout", Authorization=f"Bearer {token['text']}")


class QueuedJobs(Visited):
    """A job has a number as its argument. The jobs take memory only while no worker runs."""

    database = 1

    def prepare_to_store(self):
        self.start_caller(*self.producer_command)

    def request(self, number):
        return self.call(number)


class RQ(QueuedJobs, workloads.RQ):
    title = "RQ's jobs"


class Celery(QueuedJobs, workloads.Celery):
    title = "Celery's jobs"


class Sidekiq(QueuedJobs, workloads.Sidekiq):
    title = "Sidekiq's jobs"


class StoredTexts(Visited, workloads.Workload):
    """A library for language models. Each has its own environment, because they need different versions of redis-py."""

    database = 1

    def prepare(self):
        python = installation.own_python(self.name, self.packages)
        self.start_caller(python, pathlib.Path(__file__).with_name(self.script))
        wait_until(f"{self.name} stores a text", lambda: self.request(0))

    def request(self, number):
        return self.store(number, iter([workloads.NEW_TEXT]))

    def store(self, number, texts):
        return self.call(number, *next(texts).split())


class AgentSessions(StoredTexts):
    name = "openai-agents"
    title = "sessions of the OpenAI Agents SDK"
    packages = ["openai-agents==0.30.0", "redis==8.2.1"]
    script = "agent_sessions.py"


class DocumentStore(StoredTexts):
    name = "LlamaIndex"
    title = "LlamaIndex's document store"
    packages = ["llama-index-core==0.14.26", "llama-index-storage-docstore-redis==0.6.0", "redis==5.3.1"]
    script = "document_store.py"


APPLICATIONS = [MediaWiki, Cacheops, SpringSession, PhpSessions, RevokedTokens, RQ, Celery, Sidekiq, AgentSessions, DocumentStore]
