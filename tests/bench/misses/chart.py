"""Draws misses against memory as SVG: a row for each policy, a column for each trace, and a curve for each server."""
import math

from svg import document, line, text

WIDTH, MARGIN = 920, 20
TOP, PANEL_HEIGHT, ROW_HEIGHT = 108, 160, 200
# Room for the labels of a panel's vertical axis, and between the panels.
AXIS_WIDTH, GAP = 40, 24
MEGABYTES_STEP, PERCENT_STEP = 20, 10
KINDS = ["Larder", "tie", "Redis"]


def dot(x, y, kind):
    return f'<circle cx="{x:.1f}" cy="{y:.1f}" r="3" class="{kind}"/>'


def ticks(values, step):
    return range(0, step * math.ceil(max(values) / step) + 1, step)


def panel(left, right, top, curves, outcomes):
    """The axes have room for all `outcomes`."""
    bottom = top + PANEL_HEIGHT
    sizes = ticks([outcome.resident_megabytes for outcome in outcomes], MEGABYTES_STEP)
    percents = ticks([outcome.miss_percent for outcome in outcomes], PERCENT_STEP)

    def x_of(megabytes):
        return left + (right - left) * megabytes / sizes[-1]

    def y_of(percent):
        return bottom - PANEL_HEIGHT * percent / percents[-1]

    for percent in percents:
        yield line(left, y_of(percent), right, y_of(percent)) + text(left - 6, y_of(percent) + 4, f"{percent} %", "end")
    for size in sizes:
        yield text(x_of(size), bottom + 16, f"{size} MB" if size == sizes[-1] else size, "middle")
    for kind, curve in zip(KINDS, curves):
        points = [(x_of(outcome.resident_megabytes), y_of(outcome.miss_percent)) for outcome in curve]
        yield "".join(line(*start, *end, f"{kind} curve") for start, end in zip(points, points[1:]))
        yield "".join(dot(*point, kind) for point in points)


def column(left, right, trace, results):
    """The panels of a trace have the same axes, so that the policies can be compared."""
    outcomes = [outcome for by_trace in results.values() for curve in by_trace[trace] for outcome in curve]
    yield text(left, TOP - 30, trace.title, kind="title") + text(left, TOP - 13, f"with {trace.values}")
    for row, (policy, by_trace) in enumerate(results.items()):
        top = TOP + row * ROW_HEIGHT
        yield from panel(left, right, top, by_trace[trace], outcomes)
        yield text(right, top + 18, policy, "end")


def draw(results, server_names, caption):
    """`results` has the curves by policy and by trace. The curves and their names are in the order of KINDS."""
    legend = TOP + len(results) * ROW_HEIGHT
    parts = [
        text(MARGIN, 28, "Misses against memory, on real traces with real values", kind="title"),
        text(MARGIN, 48, "Lower is better. The memory is the resident peak of the whole process. A curve levels off when all keys fit."),
        text(MARGIN, legend + 26, caption),
    ]
    traces = next(iter(results.values()))
    step = (WIDTH - 2 * MARGIN) / len(traces)
    for at, trace in enumerate(traces):
        parts += column(MARGIN + at * step + AXIS_WIDTH, MARGIN + (at + 1) * step - GAP, trace, results)
    for at, (kind, name) in enumerate(zip(KINDS, server_names)):
        x = MARGIN + at * step
        parts.append(dot(x + 4, legend, kind) + text(x + 14, legend + 4, name))
    return document(WIDTH, legend + 42, parts)
