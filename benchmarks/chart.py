"""Draw the CPU ratios of the published tables as an SVG bar chart.

The chart is read from the pages' tables, so the two agree even if only some sections were measured again.
"""

from html import escape
from typing import Final

from benchmarks.report import KAFKA, MISSING, PAGES, RATIOS, ROOT

CHART: Final = ROOT / "docs/performance.svg"
CPU_TITLE: Final = "Broker CPU"
SERIES: Final = (("Ottla, os", "#0072b2"), ("Ottla, fsync (default)", "#e69f00"))
LEFT: Final = 390
TOP: Final = 70
PLOT_WIDTH: Final = 440
ROW_HEIGHT: Final = 26


def draw_published() -> str:
    return draw(cpu_ratios("\n".join(page.read_text() for page in PAGES)))


def cpu_ratios(page: str) -> dict[str, list[float]]:
    """Return both flush policies' ratios to Kafka for each load in the page's CPU tables."""
    ratios: dict[str, list[float]] = {}
    is_cpu_table = False
    for line in page.splitlines():
        cells = [cell.strip(" *") for cell in line.strip("|").split("|")]
        if not line.startswith("|") or cells[0] == CPU_TITLE:
            is_cpu_table = cells[-2:] == [RATIOS["ottla-os", KAFKA], RATIOS["ottla", KAFKA]]
        elif is_cpu_table and cells[0] != "---" and MISSING not in cells[-2:]:
            ratios[cells[0].rpartition(",")[0]] = [float(cell) for cell in cells[-2:]]
    return ratios


def draw(ratios: dict[str, list[float]]) -> str:
    scale = PLOT_WIDTH / max([1.0, *(max(pair) for pair in ratios.values())])
    width, bottom, kafka = LEFT + PLOT_WIDTH + 50, TOP + ROW_HEIGHT * len(ratios), round(LEFT + scale)
    parts = [
        f'<svg xmlns="http://www.w3.org/2000/svg" width="{width}" height="{bottom + 10}"'
        f' viewBox="0 0 {width} {bottom + 10}" font-family="sans-serif" font-size="12" fill="#222">',
        '<rect width="100%" height="100%" fill="#fff"/>',
        '<text x="12" y="22" font-size="15">Broker CPU per operation relative to Apache Kafka (lower is better)</text>',
        f'<path d="M{kafka} {TOP - 6}V{bottom}" stroke="#666" stroke-dasharray="4 3"/>',
        f'<text x="{kafka}" y="{TOP - 10}" text-anchor="middle">Kafka = 1</text>',
    ]
    for index, (label, colour) in enumerate(SERIES):
        parts.append(f'<rect x="{12 + 100 * index}" y="36" width="12" height="12" fill="{colour}"/>')
        parts.append(f'<text x="{30 + 100 * index}" y="46">{label}</text>')
    for row, (name, pair) in enumerate(ratios.items()):
        top = TOP + row * ROW_HEIGHT
        parts.append(f'<text x="{LEFT - 8}" y="{top + 14}" text-anchor="end">{escape(name)}</text>')
        for index, ratio in enumerate(pair):
            y, length = top + 10 * index, max(1, round(ratio * scale))
            parts.append(f'<rect x="{LEFT}" y="{y}" width="{length}" height="9" fill="{SERIES[index][1]}"/>')
            parts.append(f'<text x="{LEFT + length + 4}" y="{y + 8}" font-size="9">{ratio:.2f}</text>')
    return "\n".join([*parts, "</svg>\n"])
