"""Draws misses against memory as SVG: a panel for each trace, with a curve for each server."""
import math

from svg import document, line, text

WIDTH, MARGIN = 920, 20
TOP, BOTTOM = 108, 300
# Room for the labels of a panel's vertical axis, and between the panels.
AXIS_WIDTH, GAP = 40, 24
MEGABYTES_STEP, PERCENT_STEP = 20, 10
KINDS = ["Larder", "tie", "Redis"]


def dot(x, y, kind):
    return f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3" class="{kind}"/>'


def ticks(values, step):
    return range(0, step * math.ceil(max(values) / step) + 1, step)


def panel(left, right, trace, curves):
    outcomes = [outcome for curve in curves.values() for outcome in curve]
    sizes = ticks([outcome.resident_megabytes for outcome in outcomes], MEGABYTES_STEP)
    percents = ticks([outcome.miss_percent for outcome in outcomes], PERCENT_STEP)

    def x_of(megabytes):
        return left + (right - left) * megabytes / sizes[-1]

    def y_of(percent):
        return BOTTOM - (BOTTOM - TOP) * percent / percents[-1]

    yield text(left, TOP - 30, trace.title, kind="title") + text(left, TOP - 13, f"with {trace.values}")
    for percent in percents:
        yield line(left, y_of(percent), right, y_of(percent)) + text(left - 6, y_of(percent) + 4, f"{percent} %", "end")
    for size in sizes:
        yield text(x_of(size), BOTTOM + 16, f"{size} MB" if size == sizes[-1] else size, "middle")
    for kind, curve in zip(KINDS, curves.values()):
        points = [(x_of(outcome.resident_megabytes), y_of(outcome.miss_percent)) for outcome in curve]
        yield "".join(line(*start, *end, f"{kind} curve") for start, end in zip(points, points[1:]))
        yield "".join(dot(*point, kind) for point in points)


def draw(results, caption):
    """`results` has the outcomes at all limits, by trace and by server. The servers are in the order of KINDS."""
    parts = [
        text(MARGIN, 28, "Misses against memory, on real traces with real values", kind="title"),
        text(MARGIN, 48, "Lower is better. The memory is the resident peak of the whole process. A curve levels off when all keys fit."),
        text(MARGIN, BOTTOM + 66, caption),
    ]
    step = (WIDTH - 2 * MARGIN) / len(results)
    for at, (trace, curves) in enumerate(results.items()):
        parts += panel(MARGIN + at * step + AXIS_WIDTH, MARGIN + (at + 1) * step - GAP, trace, curves)
    for at, (kind, name) in enumerate(zip(KINDS, curves)):
        x = MARGIN + at * step
        parts.append(dot(x + 4, BOTTOM + 40, kind) + text(x + 14, BOTTOM + 44, name))
    return document(WIDTH, BOTTOM + 82, parts)
