"""Measure what the checks of Pydantic models add to the CPU time of writing a record.

The baseline is release 0.10.0, which checked neither a record's schema nor its fields. It is taken from git. Both
versions run uncompiled, each in a process of its own, and take turns. The target is a ratio of at most 1.1.
"""

from __future__ import annotations

import argparse
import os
import subprocess
import sys
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Final

from benchmarks.report import Sheet, publish
from tests.released.history import ROOT, extract

BASELINE: Final = "0.10.0"
ROUNDS: Final = 41
LOADS: Final = Path(__file__).with_name("model_check_loads.py")


class Version:
    """A process that runs `model_check_loads.py` on one version of the source."""

    def __init__(self, process: subprocess.Popen[str]) -> None:
        assert process.stdin is not None
        assert process.stdout is not None
        self._requests, self._answers = process.stdin, process.stdout
        self.labels = self._answers.readline().strip().split(";")

    def microseconds_for(self, label: str) -> float:
        print(label, file=self._requests, flush=True)
        return float(self._answers.readline())


@contextmanager
def running(tree: Path) -> Iterator[Version]:
    environment = {**os.environ, "PYTHONPATH": str(tree / "src")}
    pipe = subprocess.PIPE
    with subprocess.Popen(
        [sys.executable, "-P", LOADS], stdin=pipe, stdout=pipe, env=environment, text=True
    ) as process:
        yield Version(process)


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--write", action="store_true", help="replace the published table")
    write, sheet = parser.parse_args().write, Sheet("Microseconds of CPU time")
    with tempfile.TemporaryDirectory(prefix="bench-model-checks-") as scratch:
        extract(BASELINE, scratch, "src")
        with running(Path(scratch)) as baseline, running(ROOT) as current:
            for label in current.labels:
                for _ in range(ROUNDS):
                    before, now = baseline.microseconds_for(label), current.microseconds_for(label)
                    sheet.put(BASELINE, label, before)
                    sheet.put("Now", label, now)
                    sheet.put("Ratio", label, now / before)
    publish(sheet.format(), write, "model checks", ROUNDS)


if __name__ == "__main__":
    main()
