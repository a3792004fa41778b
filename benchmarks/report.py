"""Collect measurements, format them as Markdown tables and write them into a page."""

from __future__ import annotations

import os
import platform
import statistics
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

Cells = dict[str, list[float]]
"""One system's measurements by row, with one value per round."""

KAFKA: Final = "kafka"
COMPARED: Final = {"ottla-os": "os ÷ Kafka", "ottla": "fsync ÷ Kafka"}
"""The systems that are compared with Kafka, and the headings of their ratio columns."""
HEADINGS: Final = {"floor": "C baseline", KAFKA: "Kafka", "ottla-os": "Ottla `os`", "ottla": "Ottla `fsync`"}
MISSING: Final = "–"


class Sheet:
    """The measurements of one table, and notes on what failed."""

    def __init__(self, title: str = "") -> None:
        self.title = title
        self.cells: dict[str, Cells] = {}
        self.notes: list[str] = []

    def put(self, system: str, row: str, value: float) -> None:
        self.cells.setdefault(system, {}).setdefault(row, []).append(value)

    def note(self, text: str) -> None:
        progress(text)
        if text not in self.notes:
            self.notes.append(text)

    def format(self) -> str:
        table = format_table(self.cells, self.title)
        return "\n".join([table, "", *(f"* {note}" for note in self.notes)]).strip()


def format_table(cells: Mapping[str, Cells], title: str = "") -> str:
    """Return a table of medians with a column per system, followed by the ratios to Kafka if it was measured."""
    compared = [system for system in COMPARED if system in cells and KAFKA in cells]
    headings = [*(HEADINGS.get(system, system) for system in cells), *(COMPARED[system] for system in compared)]
    lines = [_line([title, *headings]), "|---" + "|--:" * len(headings) + "|"]
    for row in dict.fromkeys(row for measured in cells.values() for row in measured):
        medians = [_median(measured.get(row, [])) for measured in cells.values()]
        ratios = [_ratio(row, cells[system].get(row, []), cells[KAFKA].get(row, [])) for system in compared]
        lines.append(_line([row, *medians, *ratios]))
    return "\n".join(lines)


def _line(cells: Iterable[str]) -> str:
    return "| " + " | ".join(cells) + " |"


def _median(values: Sequence[float]) -> str:
    if not values:
        return MISSING
    median = statistics.median(values)
    return f"{median:,.0f}" if median >= 100 else f"{round(median, 3):.3g}"


def _ratio(row: str, ours: Sequence[float], kafka: Sequence[float]) -> str:
    """Return the median of the rounds' ratios, in bold if Kafka is better. Higher is better only for rates."""
    if not ours or len(ours) != len(kafka) or not all(kafka):
        return MISSING
    ratio = round(statistics.median(a / b for a, b in zip(ours, kafka, strict=True)), 2)
    kafka_wins = ratio < 1 if row.endswith("/s") else ratio > 1
    return f"**{ratio:.2f}**" if kafka_wins else f"{ratio:.2f}"


def describe_machine() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.partition(":")[2].strip() for line in lines if "model name" in line), platform.machine())
    return f"{os.cpu_count()} cores ({model}), CPython {platform.python_version()}, {platform.system()}"


def write_into(page: Path, text: str, mark: str) -> None:
    """Replace the text between a page's two comments named `mark`. Raises `ValueError` if they are missing."""
    begin, end = f"<!-- {mark} begins -->", f"<!-- {mark} ends -->"
    before, _, rest = page.read_text().partition(begin)
    _, found, after = rest.partition(end)
    if not found:
        raise ValueError(f"{page} has no {begin} followed by {end}")
    page.write_text(f"{before}{begin}\n{text}\n{end}{after}")


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
