"""Draws the results as SVG: a row for each scenario, with bars for its errors and a dot for the longest wait of each round."""
import math
from html import escape

from svg import document, line, text

WIDTH, LEFT, TOP, ROW_STEP = 920, 24, 52, 30
READS_LEFT, WRITES_LEFT, BAR_WIDTH = 240, 420, 110
WAITS_LEFT, WAITS_WIDTH = 610, 280


def middle(row):
    return TOP + ROW_STEP * (row + 0.5)


def bars(left, title, counts, highest):
    yield text(left, TOP - 18, title, kind="title")
    yield line(left, TOP, left, TOP + ROW_STEP * len(counts))
    for row, (name, count) in enumerate(counts.items()):
        width = BAR_WIDTH * count / highest
        if count:
            yield f'<rect x="{left}" y="{middle(row) - 7:.0f}" width="{width:.1f}" height="14" class="{name.split(",")[0]}"/>'
        yield text(left + width + 6, middle(row) + 4, f"{count:,}")


def dots(title, waits):
    bottom = TOP + ROW_STEP * len(waits)
    highest = math.ceil(max(map(max, waits.values())))
    yield text(WAITS_LEFT, TOP - 18, title, kind="title")
    for second in range(0, highest + 1, math.ceil(highest / 6)):
        x = WAITS_LEFT + WAITS_WIDTH * second / highest
        yield line(x, TOP, x, bottom)
        yield text(x, bottom + 16, f"{second} s", "middle")
    for row, (name, seconds) in enumerate(waits.items()):
        for wait in seconds:
            x = WAITS_LEFT + WAITS_WIDTH * wait / highest
            yield f'<circle cx="{x:.1f}" cy="{middle(row):.0f}" r="4" fill-opacity="0.3" class="{name.split(",")[0]}"/>'


def draw(results, caption):
    """`results` has the rounds of each scenario."""
    reads = {name: sum(one.errors("readers") for one in rounds) for name, rounds in results.items()}
    writes = {name: sum(one.errors("writers") for one in rounds) for name, rounds in results.items()}
    highest = max(1, *reads.values(), *writes.values())
    height = TOP + ROW_STEP * len(results) + 56
    parts = [text(LEFT, middle(row) + 4, name) for row, name in enumerate(results)]
    parts += bars(READS_LEFT, "Failed reads", reads, highest)
    parts += bars(WRITES_LEFT, "Failed writes", writes, highest)
    waits = {name: [one.pause() for one in rounds] for name, rounds in results.items()}
    parts += dots("Longest wait of any caller, by round", waits)
    parts.append(text(LEFT, height - 14, escape(caption)))
    return document(WIDTH, height, parts)
