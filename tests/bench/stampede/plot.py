"""Draws the results as SVG: a column for each variant, and a row for each measure."""
import math
from html import escape

from svg import document, line, text

WIDTH, HEIGHT = 920, 464
LEFT, TOP = 56, 84
PANEL_WIDTH, PANEL_HEIGHT = 200, 120
COLUMN_STEP, ROW_STEP = 216, 168


def ticks(highest):
    """At most six round numbers from 0 to at least `highest`."""
    power = 10 ** math.floor(math.log10(highest / 5))
    step = next(factor * power for factor in (1, 2, 5, 10) if 5 * factor * power >= highest)
    return [number * step for number in range(math.ceil(highest / step) + 1)]


def row(top, title, series, starts, limit=None):
    """The panels of one measure, with a common scale. `starts` has the times of the events, as shares of the run."""
    bottom = top + PANEL_HEIGHT
    scale = ticks(max(max(values) for values in series.values()))

    def y_of(value):
        return bottom - PANEL_HEIGHT * value / scale[-1]

    yield text(LEFT, top - 10, title)
    for tick in scale:
        yield text(LEFT - 8, y_of(tick) + 4, f"{tick:,g}", "end")
    for column, (name, values) in enumerate(series.items()):
        left = LEFT + column * COLUMN_STEP
        right = left + PANEL_WIDTH
        for tick in scale:
            yield line(left, y_of(tick), right, y_of(tick))
        for start in starts:
            yield line(left + start * PANEL_WIDTH, top, left + start * PANEL_WIDTH, bottom)
        points = [(left + PANEL_WIDTH * (at + 0.5) / len(values), y_of(value)) for at, value in enumerate(values)]
        outline = " ".join(f"{x:.1f},{y:.1f}" for x, y in [(left, bottom), *points, (right, bottom)])
        yield f'<polygon points="{outline}" class="{name.split()[0].strip(",")}"/>'
        if limit:
            yield line(left, y_of(limit), right, y_of(limit), "limit")


def draw(results, events, seconds, capacity, caption):
    """`results` has a Result for each variant, and `events` the second of each event."""
    starts = [second / seconds for second in events.values()]
    queries = {name: result.query_rates() for name, result in results.items()}
    latencies = {name: result.p99s() for name, result in results.items()}
    parts = []
    parts += row(TOP, "Queries per second that reach the database. The dashed line is its capacity.", queries, starts, capacity)
    parts += row(TOP + ROW_STEP, "p99 of the callers' reads, in seconds", latencies, starts)
    bottom = TOP + ROW_STEP + PANEL_HEIGHT
    for column, (name, result) in enumerate(results.items()):
        left = LEFT + column * COLUMN_STEP
        parts.append(text(left, 28, name, kind="title"))
        parts.append(text(left, 46, f"{len(result.queries):,} queries"))
        for event, second in events.items():
            x = left + second / seconds * PANEL_WIDTH
            parts.append(text(x, bottom + 16, f"{second} s"))
            parts += [text(x, bottom + 31 + 14 * at, word) for at, word in enumerate(event.split())]
    parts.append(text(LEFT, HEIGHT - 14, escape(caption)))
    return document(WIDTH, HEIGHT, parts)
