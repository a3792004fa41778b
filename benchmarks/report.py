"""Collect measurements, format them as Markdown tables and write them into the pages that publish them."""

import os
import platform
import re
import statistics
import subprocess
import sys
from collections.abc import Iterable, Mapping, Sequence
from pathlib import Path
from typing import Final

type Cells = dict[str, list[float]]
"""One system's measurements by row, with one value per round."""

ROOT: Final = Path(__file__).resolve().parents[1]
PAGES: Final = (ROOT / "docs/performance.md", ROOT / "benchmarks/README.md")
"""The manual has the main tables, and the README all others. To move a table, move it with its two comments."""

KAFKA: Final = "kafka"
FLUSHING_KAFKA: Final = "kafka-flush"
DURABLE_FLOOR: Final = "durable-floor"
PURE: Final = "ottla-pure"
COMPILED: Final = "ottla-compiled"
RATIOS: Final = {
    ("ottla", DURABLE_FLOOR): "fsync ÷ C",
    ("ottla", FLUSHING_KAFKA): "fsync ÷ flushing",
    ("ottla-os", KAFKA): "os ÷ Kafka",
    ("ottla", KAFKA): "fsync ÷ Kafka",
    (PURE, COMPILED): "pure ÷ compiled",
}
"""The pairs of systems that are compared, and the headings of their ratio columns."""
HEADINGS: Final = {
    "floor": "C baseline",
    DURABLE_FLOOR: "Durable C",
    KAFKA: "Kafka",
    FLUSHING_KAFKA: "Kafka, flushing",
    "ottla-os": "Ottla `os`",
    "ottla": "Ottla `fsync`",
    PURE: "Pure build",
    COMPILED: "Compiled build",
}
MISSING: Final = "–"
BOLD: Final = "**"
_ORIGIN: Final = re.compile(r"^Measured at .*$", re.MULTILINE)
_SECTION: Final = re.compile(r"(<!-- (.+?) begins -->\n)((?s:.*?))(<!-- \2 ends -->)")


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
    """Return a table of medians with a column per system, followed by the ratios of those that were measured."""
    pairs = [pair for pair in RATIOS if all(system in cells for system in pair)]
    headings = [*(HEADINGS.get(system, system) for system in cells), *(RATIOS[pair] for pair in pairs)]
    lines = [_line([title, *headings]), "|---" + "|--:" * len(headings) + "|"]
    for row in dict.fromkeys(row for measured in cells.values() for row in measured):
        medians = [_median(measured.get(row, [])) for measured in cells.values()]
        ratios = [_ratio(row, cells[ours].get(row, []), cells[theirs].get(row, [])) for ours, theirs in pairs]
        lines.append(_line([row, *medians, *ratios]))
    return "\n".join(lines)


def _line(cells: Iterable[str]) -> str:
    return "| " + " | ".join(cells) + " |"


def _median(values: Sequence[float]) -> str:
    if not values:
        return MISSING
    median = statistics.median(values)
    return f"{median:,.0f}" if median >= 100 else f"{round(median, 3):.3g}"


def _ratio(row: str, ours: Sequence[float], theirs: Sequence[float]) -> str:
    """Return the median of the rounds' ratios, in bold if the other is better. Higher is better only for rates."""
    if not ours or len(ours) != len(theirs) or not all(theirs):
        return MISSING
    ratio = round(statistics.median(a / b for a, b in zip(ours, theirs, strict=True)), 2)
    is_behind = ratio < 1 if row.endswith("/s") else ratio > 1
    return f"{BOLD}{ratio:.2f}{BOLD}" if is_behind else f"{ratio:.2f}"


def describe_machine() -> str:
    lines = Path("/proc/cpuinfo").read_text().splitlines()
    model = next((line.partition(":")[2].strip() for line in lines if "model name" in line), platform.machine())
    return f"{os.cpu_count()} cores ({model}), CPython {platform.python_version()}, {platform.system()}"


def describe_origin() -> str:
    """Name the machine and the last commit that changed the product, which a commit of results does not."""

    def git(*words: str) -> str:
        command = ["git", *words, "--", "src", "setup.py", "requirements"]
        done = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
        return done.stdout.strip()

    commit = git("log", "-1", "--abbrev=8", "--format=%h") or "unknown"
    changes = " with local changes" if git("status", "--porcelain") else ""
    return f"Measured at commit `{commit}`{changes} on {describe_machine()}."


def write_origin(page: Path) -> None:
    """Begin a complete run. Each section keeps the page's earlier origin until it is rewritten, in case it fails."""
    text, origin = page.read_text(), describe_origin()
    earlier = _ORIGIN.findall(text)[0]

    def label(section: re.Match[str]) -> str:
        begin, _, body, end = section.groups()
        return f"{begin}{body}\n{earlier}\n{end}" if body and not _ORIGIN.search(body) else section[0]

    page.write_text(_SECTION.sub(label, text.replace(earlier, origin, 1)))


def publish(text: str, write: bool, mark: str, rounds: int = 1) -> None:
    """Print a section with its number of rounds, and with `write` also replace it in its page."""
    text += f"\n\n{f'Medians of {rounds} rounds' if rounds > 1 else 'One run'} on {describe_machine()}."
    print(text, flush=True)
    if write:
        write_into(page_of(mark), text, mark)


def page_of(mark: str) -> Path:
    """Return the page that has the section `mark`. Raises `ValueError` unless exactly one has it."""
    pages = [page for page in PAGES if f"<!-- {mark} begins -->" in page.read_text()]
    if len(pages) != 1:
        raise ValueError(f"{len(pages)} of the pages have the section {mark!r}, expected 1")
    return pages[0]


def write_into(page: Path, text: str, mark: str) -> None:
    """Replace the text between a page's two comments named `mark`. Raises `ValueError` if they are missing.

    The page chooses its rows: of a table that it already has, a row is added only if Ottla is behind in it.
    The section names its commit and machine only if they differ from the page's.
    """
    begin, end = f"<!-- {mark} begins -->", f"<!-- {mark} ends -->"
    before, _, rest = page.read_text().partition(begin)
    old, found, after = rest.partition(end)
    if not found:
        raise ValueError(f"{page} has no {begin} followed by {end}")
    if stated := _ORIGIN.search(before):
        text = text.replace(f" on {describe_machine()}", "")
        if (origin := describe_origin()) != stated[0]:
            text += f"\n\n{origin}"
    page.write_text(f"{before}{begin}\n{_select_rows(text, old)}\n{end}{after}")


def _select_rows(text: str, old: str) -> str:
    published = {_name(line) for line in old.splitlines() if line.startswith("|")}
    lines: list[str] = []
    is_known_table = False
    for line in text.splitlines():
        if not line.startswith("|"):
            is_known_table = False
        elif not lines or not lines[-1].startswith("|"):
            is_known_table = _name(line) in published
        if not is_known_table or _name(line) in published or BOLD in line:
            lines.append(line)
    return "\n".join(lines)


def _name(row: str) -> str:
    return row.split("|")[1].strip(" *")


def progress(text: str) -> None:
    print(text, file=sys.stderr, flush=True)
