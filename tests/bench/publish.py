"""Writes a benchmark's results into the pages that show them, and names the build and the machine."""
import os
import pathlib
import re
import subprocess
import sys

REPOSITORY = pathlib.Path(__file__).resolve().parents[2]
BENCHMARKS = REPOSITORY / "docs/benchmarks.md"
FRONT_PAGE = REPOSITORY / "README.md"
SIZING_GUIDE = REPOSITORY / "docs/guides/size.md"
# The exit status of a benchmark that has measured all, and found that Larder misses a goal.
MISSED_GOAL = 3


def add_options(parser):
    parser.add_argument("--server", default="target/release/larder", help="a release build of Larder; default: %(default)s")
    parser.add_argument("--update", action="store_true", help="write the published results; this is for tests/bench/all")


def version_line(program):
    return subprocess.run([program, "--version"], capture_output=True, text=True, check=True).stdout


def build_name(program):
    """The words for this build of Larder. Only a release build names its commit."""
    version = version_line(program).strip().removeprefix("larder ")
    return f"{'release' if '(' in version else 'development'} build of Larder {version}"


def peer_name(program):
    """The name of redis-server or valkey-server with its version, such as Redis 8.8."""
    return " ".join(re.match(r"(\w+) server v=(\d+\.\d+)", version_line(program)).groups())


def processor():
    name = re.search(r"model name\s*: (.*)", pathlib.Path("/proc/cpuinfo").read_text())
    return name[1] if name else os.uname().machine


def table(head, rows):
    """A table in Markdown."""
    first, *others = [f"| {' | '.join(cells)} |" for cells in [head, *rows]]
    return "\n".join([first, "|" + "---|" * len(head), *others])


def replace(page, part, *paragraphs):
    """Replaces the text between the two markers of `part`."""
    markers = rf"(<!-- {part}: begin .*?-->).*?(<!-- {part}: end -->)"
    text, count = re.subn(markers, lambda old: "\n\n".join([old[1], *paragraphs, old[2]]), page.read_text(), flags=re.DOTALL)
    if count != 1:
        raise SystemExit(f"{page} must have the markers of {part} once.")
    page.write_text(text)


def report(options, part, *paragraphs):
    """Prints results. With --update, they also replace their part of the page of results."""
    print(*paragraphs, sep="\n\n")
    if options.update:
        replace(BENCHMARKS, part, *paragraphs)


def check_goals(missed):
    if missed:
        print(f"Larder misses a goal: {'; '.join(missed)}", file=sys.stderr)
        sys.exit(MISSED_GOAL)
