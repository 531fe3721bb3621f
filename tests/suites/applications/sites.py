"""The applications of `run`: how each one starts, and what its visitors do.

An action is a function that returns what a new visitor has seen. That outcome has no random part.
"""

import contextlib
import dataclasses
import html
import http.cookiejar
import json
import os
import pathlib
import re
import secrets
import signal
import subprocess
import sys
import time
import typing
import urllib.error
import urllib.parse
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import servers
from harness import Client

HERE = pathlib.Path(__file__).resolve().parent
INSTALLED = servers.INSTALLED / "applications"
PYTHON = INSTALLED / "venv/bin/python"
WIKI = INSTALLED / "usr/share/mediawiki"
WIKI_USER, WIKI_PASSWORD = "Visitor", "a password of the test suite"
WIKI_SETTINGS = ["env", f"MW_CONFIG_FILE={HERE}/wiki.php", f"WIKI_INSTALLED={INSTALLED}"]
# The installed wiki has a template with this text for each of these numbers.
PAGES, OLD_TEXT = range(1, 17), "old-text"
TOKENS_PORT, SESSIONS_PORT, TASKS_PORT, WIKI_PORT = range(8001, 8005)
PARALLEL_CALLS = 4
TOKEN_SECONDS = 3600
SHORT_TOKEN_SECONDS = 4
SHORT_TOKENS = 10
POLL_SECONDS = 0.05
SESSION_SECONDS = 1440
WANTED_PAGE = "/account/orders?status=open&sort=newest&page=2"


@dataclasses.dataclass(eq=False)
class Action:
    name: str
    perform: typing.Callable
    # The outcome on Redis. Without it, an application that is broken on all servers would pass.
    expected: object
    # Whether the action takes seconds, and so is performed only once.
    is_slow: bool = False


@dataclasses.dataclass
class Site:
    port: int
    commands: list
    actions: list


@dataclasses.dataclass
class Page:
    status: int
    url: str
    text: str


class Visitor:
    """A browser, which keeps cookies and follows redirects."""

    # What happens elsewhere before each step of a visitor.
    before_step = staticmethod(lambda: None)

    def __init__(self, port):
        self.site = f"http://127.0.0.1:{port}"
        self.cookies = http.cookiejar.CookieJar()
        no_proxy = urllib.request.ProxyHandler({})
        self.opener = urllib.request.build_opener(no_proxy, urllib.request.HTTPCookieProcessor(self.cookies))
        # MediaWiki tells its clients apart by their address and this header.
        self.headers = {"User-Agent": f"visitor {secrets.token_hex(8)}"}

    def open(self, path, form=None):
        self.before_step()
        return self.fetch(path, form)

    def fetch(self, path, form=None):
        body = None if form is None else urllib.parse.urlencode(form).encode()
        request = urllib.request.Request(self.site + path, body, self.headers)
        try:
            response = self.opener.open(request, timeout=servers.WAIT_SECONDS)
        except urllib.error.HTTPError as error:
            response = error
        with response:
            return Page(response.status, response.url.removeprefix(self.site), response.read().decode())

    def open_in_parallel(self, path):
        self.before_step()
        with ThreadPoolExecutor(PARALLEL_CALLS) as pool:
            return list(pool.map(self.fetch, [path] * PARALLEL_CALLS))


def lives_until(key, end):
    """Whether the key expires at this time or later. A slow machine can only make it seem to live longer."""
    seconds = int(Client(servers.PORT).call("TTL", key)[1:])
    # TTL is rounded.
    return time.time() + seconds + 1 >= end


@contextlib.contextmanager
def process(command, environment, **streams):
    log = sys.stderr if "LARDER_TEST_LOGS" in os.environ else subprocess.DEVNULL
    streams = {"stdout": log, "stderr": log, **streams}
    # A session of its own, so that its workers end with it.
    with subprocess.Popen(map(str, command), env=environment, text=True, start_new_session=True, **streams) as child:
        try:
            yield child
        finally:
            with contextlib.suppress(ProcessLookupError):
                os.killpg(child.pid, signal.SIGKILL)


def flask_server(module, port, *flags):
    return [PYTHON, "-m", "flask", "--app", HERE / module, "run", "--port", port, *flags]


def php_server(port, *arguments):
    return ["env", f"PHP_CLI_SERVER_WORKERS={PARALLEL_CALLS}", "php", "-S", f"127.0.0.1:{port}", *arguments]


class TokenHolder(Visitor):
    def __init__(self, seconds):
        super().__init__(TOKENS_PORT)
        self.token = json.loads(self.open("/login", {"seconds": seconds}).text)
        self.headers["Authorization"] = f"Bearer {self.token['text']}"


def parallel_calls():
    return [page.text for page in TokenHolder(TOKEN_SECONDS).open_in_parallel("/")]


def revocation():
    holder = TokenHolder(TOKEN_SECONDS)
    statuses = [holder.open("/").status, holder.open("/logout", {}).status, holder.open("/").status]
    return {"statuses": statuses, "revoked until its end": lives_until(holder.token["id"], holder.token["end"])}


def revoked_tokens_until_their_end():
    # A token ends at a full second. If it also begins at one, its key lives hardly longer than it must.
    time.sleep(1 - time.time() % 1)
    holders = []
    for _ in range(SHORT_TOKENS):
        holders.append(TokenHolder(SHORT_TOKEN_SECONDS))
        holders[-1].open("/logout", {})
    accepted = set()
    time.sleep(max(0, holders[0].token["end"] - 1 - time.time()))
    while time.time() < holders[-1].token["end"]:
        accepted.update(holder for holder in holders if holder.open("/").status == 200)
        time.sleep(POLL_SECONDS)
    return {"accepted": len(accepted)}


def with_expired_session():
    visitor = Visitor(SESSIONS_PORT)
    visitor.open("/form")
    (cookie,) = visitor.cookies
    cookie.value = secrets.token_hex(13)
    return visitor


def logout_and_login(visitor):
    began = time.time()
    token = visitor.open("/logout").text
    (cookie,) = visitor.cookies
    has_lifetime = lives_until(f"PHPREDIS_SESSION:{cookie.value}", began + SESSION_SECONDS)
    return {"the session has its lifetime": has_lifetime, "user": visitor.open("/login", {"token": token}).text}


def two_logouts():
    """The first one finds no session, and the second one ends a login."""
    visitor = with_expired_session()
    return [logout_and_login(visitor), logout_and_login(visitor)]


def first_login():
    """The form writes a new session once, with the page to return to. Nothing uses it until the form comes back."""
    visitor = Visitor(SESSIONS_PORT)
    token = visitor.open("/form?" + urllib.parse.urlencode({"next": WANTED_PAGE})).text
    page = visitor.open("/login", {"token": token})
    return {"url": page.url, "user": page.text}


def parallel_pages():
    return [page.text for page in with_expired_session().open_in_parallel("/")]


def task_result():
    return Visitor(TASKS_PORT).open("/result").text


def front_page():
    page = Visitor(WIKI_PORT).open("/index.php")
    return {"status": page.status, "url": page.url, "text": "MediaWiki has been installed" in page.text}


def submit(visitor, path, fields):
    """Opens a form of the wiki, and sends it with its hidden fields."""
    form = {}
    for tag in re.findall(r"<input [^>]*type=.hidden.[^>]*>", visitor.open(path).text):
        attributes = {name: html.unescape(value) for name, _, value in re.findall(r"""(\w+)=(["'])(.*?)\2""", tag)}
        form[attributes.get("name")] = attributes.get("value", "")
    # The search box is a form, too. The path has the right title.
    form.pop("title", None)
    return visitor.open(path, {**form, **fields})


def login_and_edit():
    visitor = Visitor(WIKI_PORT)
    submit(visitor, "/index.php?title=Special:UserLogin", {"wpName": WIKI_USER, "wpPassword": WIKI_PASSWORD})
    text = secrets.token_hex(8)
    page = submit(visitor, "/index.php?title=Sandbox&action=submit", {"wpTextbox1": text})
    return {"url": page.url, "logged in": f'"wgUserName":"{WIKI_USER}"' in page.text, "new text": f"<p>{text}" in page.text}


CELERY_WORKER = [PYTHON, "-m", "celery", "--workdir", HERE, "--app", "tasks.queue", "worker", "--concurrency", 1]
SITES = {
    "Flask-JWT-Extended": Site(
        TOKENS_PORT,
        [flask_server("tokens.py", TOKENS_PORT)],
        [
            Action("four parallel calls with a new token", parallel_calls, ["visitor"] * PARALLEL_CALLS),
            Action("a call, a logout, a call", revocation, {"statuses": [200, 200, 401], "revoked until its end": True}),
            Action("ten revoked tokens in their last second", revoked_tokens_until_their_end, {"accepted": 0}, is_slow=True),
        ],
    ),
    "phpredis": Site(
        SESSIONS_PORT,
        [php_server(SESSIONS_PORT, HERE / "sessions.php")],
        [
            Action("a login that returns to a page", first_login, {"url": WANTED_PAGE, "user": "visitor"}),
            Action("twice a logout and a login", two_logouts, [{"the session has its lifetime": True, "user": "visitor"}] * 2),
            Action("four parallel pages with an expired session", parallel_pages, ["anonymous"] * PARALLEL_CALLS),
        ],
    ),
    "Celery": Site(
        TASKS_PORT,
        [CELERY_WORKER, flask_server("tasks.py", TASKS_PORT, "--without-threads")],
        [Action("`delay().get()`", task_result, "RESULT")],
    ),
    "MediaWiki": Site(
        WIKI_PORT,
        [[*WIKI_SETTINGS, "WIKI_TIMEOUT=60", *php_server(WIKI_PORT, "-t", WIKI)]],
        [
            Action("the front page", front_page, {"status": 200, "url": "/index.php/Main_Page", "text": True}),
            Action("a login and an edit", login_and_edit, {"url": "/index.php/Sandbox", "logged in": True, "new text": True}),
        ],
    ),
}
