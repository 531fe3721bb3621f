"""Draws the results as SVG: a row for each scenario, with a bar for the median pause and a dot for that of each round."""
import math
import statistics
from html import escape

from svg import document, line, text

WIDTH, MARGIN, TOP, ROW_STEP = 920, 24, 84, 30
LEFT, BARS_WIDTH = 310, 570


def draw(pauses, captions):
    """`pauses` has the seconds of each round, by the name of the scenario."""
    bottom = TOP + ROW_STEP * len(pauses)
    highest = math.ceil(max(map(max, pauses.values())))
    unit = BARS_WIDTH / highest
    parts = [
        text(MARGIN, 28, "How long clients wait when one of three servers fails", kind="title"),
        text(MARGIN, 48, "Shorter is better. A dot is the longest wait of any client in one failure. The bar and the number are the median."),
        text(MARGIN, 66, "Each node of Larder has keys, and the leader also coordinates the cluster. Redis has a primary, two replicas and Sentinel."),
    ]
    for second in range(0, highest + 1, math.ceil(highest / 6)):
        x = LEFT + unit * second
        parts += [line(x, TOP, x, bottom), text(x, bottom + 16, f"{second} s", "middle")]

    for row, (name, seconds) in enumerate(pauses.items()):
        y, server, median = TOP + ROW_STEP * (row + 0.5), name.split(",")[0], statistics.median(seconds)
        parts += [text(MARGIN, y + 4, name), text(LEFT - 10, y + 4, f"{median:.2f} s", "end")]
        parts.append(f'<rect x="{LEFT}" y="{y - 8:.0f}" width="{unit * median:.1f}" height="16" fill-opacity="0.3" class="{server}"/>')
        parts += [f'<circle cx="{LEFT + unit * pause:.1f}" cy="{y:.0f}" r="3" class="{server}"/>' for pause in seconds]

    parts += [text(MARGIN, bottom + 42 + 18 * at, escape(caption)) for at, caption in enumerate(captions)]
    return document(WIDTH, bottom + 40 + 18 * len(captions), parts)
