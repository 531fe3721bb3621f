"""Draws keys per gigabyte as SVG: a group of bars for each corpus, with Redis's bar as the unit."""
from html import escape

from svg import document, line, text

WIDTH = 920
MARGIN, LEFT, TOP = 20, 270, 68
BAR_STEP, BAR_HEIGHT, GROUP_GAP = 14, 11, 10
# Room for the numbers behind the longest bar.
NUMBERS_WIDTH = 180
KINDS = {"Larder": "Larder", "Redis": "Redis", "Valkey": "tie"}


def bar(x, y, width, server):
    return f'<rect x="{x:.1f}" y="{y - BAR_HEIGHT + 1}" width="{width:.1f}" height="{BAR_HEIGHT}" class="{KINDS[server.split()[0]]}"/>'


def draw(rows, redis, method):
    """`rows` has the keys per gigabyte by a corpus's title and by server. `redis` is the name of that server."""
    servers = list(next(iter(rows.values())))
    unit = (WIDTH - LEFT - NUMBERS_WIDTH) / max(max(row.values()) / row[redis] for row in rows.values())
    group_step = BAR_STEP * len(servers) + GROUP_GAP
    bottom = TOP + group_step * len(rows)
    parts = [
        text(MARGIN, 28, "How many keys fit into a gigabyte, by the kind of value", kind="title"),
        text(MARGIN, 48, "Longer is better. Bars are relative to Redis, the dashed line. Larder gains by compression. Whole applications usually gain less."),
        text(MARGIN, bottom + 42, escape(method)),
    ]
    for at, server in enumerate(servers):
        x = MARGIN + 120 * at
        parts += [bar(x, bottom + 20, BAR_HEIGHT, server), text(x + BAR_HEIGHT + 6, bottom + 20, escape(server))]
    for group, (title, row) in enumerate(rows.items()):
        top = TOP + group_step * group
        parts += [line(MARGIN, top, WIDTH - MARGIN, top), text(MARGIN, top + group_step / 2 + 4, escape(title))]
        for at, (server, keys) in enumerate(row.items()):
            y, multiple = top + BAR_STEP * (at + 1) + 2, keys / row[redis]
            words = f"{round(keys, -3):,.0f}" + (f" ({multiple:.1f} × Redis)" if server == "Larder" else "")
            parts += [bar(LEFT, y, multiple * unit, server), text(LEFT + max(multiple, 1) * unit + 6, y, words)]
    parts.append(line(LEFT + unit, TOP, LEFT + unit, bottom, "limit"))
    return document(WIDTH, bottom + 58, parts)
