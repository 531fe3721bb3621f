"""Parts of the benchmarks' charts, which are legible in a light and in a dark theme."""

# The picture has its own background, because a page's theme need not be that of the system.
STYLE = """
text { font: 12px sans-serif; fill: #1f2328 } .title { font-weight: bold; font-size: 14px } .back { fill: #fff }
.curve { stroke-width: 2 } .grid { stroke: #d8dee4 } .limit { stroke: #1f2328; stroke-dasharray: 4 3 } polygon { fill-opacity: 0.3; stroke-width: 1.5; stroke-linejoin: round }
.Redis, .loss { fill: #c2570c; stroke: #c2570c } .Larder { fill: #0969da; stroke: #0969da } .tie { fill: #8c959f; stroke: #8c959f }
@media (prefers-color-scheme: dark) {
  text { fill: #e6edf3 } .back { fill: #0d1117 } .grid { stroke: #30363d } .limit { stroke: #e6edf3 }
  .Redis, .loss { fill: #f0883e; stroke: #f0883e } .Larder { fill: #58a6ff; stroke: #58a6ff }
}
"""


def text(x, y, words, anchor="start", kind="label"):
    return f'<text x="{x:.0f}" y="{y:.0f}" text-anchor="{anchor}" class="{kind}">{words}</text>'


def line(x1, y1, x2, y2, kind="grid"):
    return f'<line x1="{x1:.1f}" y1="{y1:.1f}" x2="{x2:.1f}" y2="{y2:.1f}" class="{kind}"/>'


def document(width, height, parts):
    head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {width} {height}" width="{width}" height="{height}">'
    background = f'<rect width="{width}" height="{height}" rx="6" class="back"/>'
    return "\n".join([head, f"<style>{STYLE}</style>", background, *parts, "</svg>\n"])
