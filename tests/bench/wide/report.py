"""Prints the results of the wide benchmark, and publishes them as a chart and a table."""

import itertools
import math
import pathlib
import statistics
from dataclasses import dataclass
from html import escape

import publish
from svg import document, line, text

CHART = pathlib.Path(__file__).with_name("families.svg")
WIDTH, MARGIN, LEFT, RIGHT, TOP, ROW_STEP = 920, 20, 130, 480, 96, 24
# The chart's axis is logarithmic, and ends at these multiples.
TICKS = (0.0625, 0.125, 0.25, 0.5, 1, 2)
TITLE_MAX = 46
# The setups whose rows the chart has: the family `cluster` needs a node of one.
CHARTED = ("one server", "a node of a cluster")
WORST_ROWS = 5
# The setup whose links carry only the replication.
REPLICATED = "with a replica"
# A peer sends its replica fewer bytes for each read, as heartbeats, and more for each write.
REPLICATED_BYTES_MIN = 20


@dataclass
class Result:
    family: str
    title: str
    # By the server's name. Larder is the first.
    microseconds: dict
    link_bytes: dict

    @property
    def multiple(self):
        ours, *theirs = self.microseconds.values()
        return ours / min(theirs)

    @property
    def bytes_multiple(self):
        """None unless the peers replicate the row."""
        ours, *theirs = self.link_bytes.values()
        return ours / min(theirs) if min(theirs) >= REPLICATED_BYTES_MIN else None


def mean(results):
    return statistics.geometric_mean(result.multiple for result in results)


def print_setup(title, results, seed):
    head = ["multiple", *(f"{name}, µs" for name in results[0].microseconds), "family", title]
    rows = [
        [
            f"{one.multiple:.2f}",
            *(f"{time:.2f}" for time in one.microseconds.values()),
            one.family,
            one.title,
        ]
        for one in results
    ]
    print(publish.table(head, rows))
    print(
        f"\nThe geometric mean of {len(results)} rows is {mean(results):.2f}, with the seed {seed}.\n",
        flush=True,
    )
    if title == REPLICATED and (rows := by_bytes(results)):
        print(bytes_table(rows), end="\n\n", flush=True)


def by_bytes(results):
    """The rows that are replicated, the worst first."""
    replicated = (result for result in results if result.bytes_multiple)
    return sorted(replicated, key=lambda result: -result.bytes_multiple)


def bytes_table(results):
    head = ["multiple", *(f"{name}, bytes" for name in results[0].link_bytes), "to the replica"]
    rows = [
        [
            f"{one.bytes_multiple:.2f}",
            *(f"{size:,.0f}" for size in one.link_bytes.values()),
            f"`{one.title}`",
        ]
        for one in results
    ]
    return publish.table(head, rows)


def x_of(multiple):
    share = math.log(multiple / TICKS[0]) / math.log(TICKS[-1] / TICKS[0])
    return LEFT + min(max(share, 0), 1) * (RIGHT - LEFT)


def draw(results, method):
    """A line for each family, with a dot for each of its rows."""
    by_family = itertools.groupby(
        sorted(results, key=lambda result: result.family), lambda result: result.family
    )
    families = sorted((list(group) for _, group in by_family), key=mean)
    bottom = TOP + ROW_STEP * len(families)
    parts = [
        text(
            MARGIN,
            28,
            "Larder's CPU time, as a multiple of the faster of Redis and Valkey",
            kind="title",
        ),
        text(
            MARGIN,
            48,
            "Further left is better. Each dot is a row, and the dashed line is the faster peer.",
        ),
        text(RIGHT + 60, TOP - 22, "mean", "end", "title"),
        text(RIGHT + 75, TOP - 22, "worst row", kind="title"),
        text(MARGIN, bottom + 14, method),
    ]
    for tick in TICKS:
        x = x_of(tick)
        parts += [
            line(x, TOP - 16, x, bottom - 12, "limit" if tick == 1 else "grid"),
            text(x, TOP - 22, f"{tick:g}", "middle"),
        ]

    for number, family in enumerate(families):
        y, worst = TOP + ROW_STEP * number, max(family, key=lambda result: result.multiple)
        title = worst.title if len(worst.title) <= TITLE_MAX else f"{worst.title[:TITLE_MAX]}…"
        parts += [text(MARGIN, y, worst.family), text(RIGHT + 60, y, f"{mean(family):.2f}", "end")]
        parts.append(text(RIGHT + 75, y, escape(f"{worst.multiple:.2f} {title}")))
        for result in family:
            kind = "Larder" if result.multiple <= 1 else "loss"
            parts.append(
                f'<circle cx="{x_of(result.multiple):.1f}" cy="{y - 4}" r="3.5" fill-opacity="0.5" class="{kind}"/>'
            )
    return document(WIDTH, bottom + 30, parts)


def update(results, options):
    method = f"Medians of {options.rounds} rounds, with the seed {options.seed}. Measured with a {publish.build_name(options.server)}."
    CHART.write_text(draw([result for title in CHARTED for result in results[title]], method))

    def cells(title, rows):
        worst = "<br>".join(f"{row.multiple:.2f} `{row.title}`" for row in rows[:WORST_ROWS])
        return [
            title,
            str(len(rows)),
            f"{mean(rows):.2f}",
            str(sum(row.multiple > 1.1 for row in rows)),
            worst,
        ]

    head = ["setup", "rows", "geometric mean", "rows above 1.1", "the worst rows"]
    replicated = by_bytes(results[REPLICATED])
    bytes_mean = statistics.geometric_mean(result.bytes_multiple for result in replicated)
    publish.replace(
        publish.BENCHMARKS,
        "wide",
        publish.table(head, itertools.starmap(cells, results.items())),
        f"{len(replicated)} rows write. In the geometric mean, they send the replica "
        f"{bytes_mean:.2f} times the bytes of the peers.\nThese send the most:",
        bytes_table(replicated[:WORST_ROWS]),
    )
