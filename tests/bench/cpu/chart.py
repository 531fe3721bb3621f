"""Draws the report of `peers` as SVG: a row for each workload, and a column of bars for each peer."""
from html import escape

from svg import document, line, text

WIDTH = 920
MARGIN, LEFT, TOP = 20, 320, 104
ROW_STEP, BAR_HEIGHT = 24, 14
# Room for the number before a bar, and between the columns.
NUMBER_WIDTH, GAP = 36, 14
# A difference of at most this counts as a tie.
TIE_PERCENT = 2
LEGEND = {"Larder": "Larder needs less", "tie": f"within {TIE_PERCENT} %", "loss": "Larder needs more"}


def bar(x, y, width, kind):
    return f'<rect x="{x:.1f}" y="{y - BAR_HEIGHT + 3}" width="{width:.1f}" height="{BAR_HEIGHT}" class="{kind}"/>'


def kind_of(ratio):
    if abs(round(ratio * 100) - 100) <= TIE_PERCENT:
        return "tie"
    return "Larder" if ratio < 1 else "loss"


def draw(report):
    results = list(report["workloads"].values())
    peers = list(results[0]["ratios"])
    highest = max(1, *(ratio for result in results for ratio in result["ratios"].values()))
    column_step = (WIDTH - LEFT) / len(peers)
    unit = (column_step - NUMBER_WIDTH - GAP) / highest
    bottom = TOP + ROW_STEP * len(results)
    method = f"One worker on one core, 50 connections, medians of {report['rounds']} paired rounds. Measured with a {report['build']}."
    parts = [
        text(MARGIN, 28, "Larder's CPU time per request, as a multiple of each peer's", kind="title"),
        text(MARGIN, 48, "Shorter is better. The dashed line is the peer. Values have 100 bytes unless the row names others."),
        text(LEFT - GAP, TOP - 22, "Larder", "end", "title"),
        text(MARGIN, bottom + 30, method),
    ]
    for at, (kind, words) in enumerate(LEGEND.items()):
        x = MARGIN + 160 * at
        parts += [bar(x, bottom + 8, BAR_HEIGHT, kind), text(x + BAR_HEIGHT + 6, bottom + 8, words)]
    for row, result in enumerate(results):
        y = TOP + ROW_STEP * row
        parts += [line(MARGIN, y - 16, WIDTH - GAP, y - 16), text(MARGIN, y, result["title"])]
        parts.append(text(LEFT - GAP, y, f"{result['microseconds']['Larder']:.1f} µs", "end"))
        for column, peer in enumerate(peers):
            x, ratio = LEFT + column * column_step + NUMBER_WIDTH, result["ratios"][peer]
            parts += [text(x - 5, y, f"{ratio:.2f}", "end"), bar(x, y, ratio * unit, kind_of(ratio))]
    for column, peer in enumerate(peers):
        x = LEFT + column * column_step + NUMBER_WIDTH
        parts += [text(x - 30, TOP - 22, escape(peer), kind="title"), line(x + unit, TOP - 16, x + unit, bottom - 16, "limit")]
    return document(WIDTH, bottom + 46, parts)
