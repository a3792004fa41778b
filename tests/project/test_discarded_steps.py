"""The project's mypy configuration rejects `Steps` that never run."""

import re
import subprocess
import sys
from pathlib import Path

import pytest

EXAMPLE = """
from collections.abc import Callable, Generator
from typing import Any

Steps = Generator[Any, None, bool]

def wait(name: str = "") -> Steps:
    yield
    return True

class Log:
    stored: Callable[[], Steps]

    def wait(self) -> Steps:
        return wait()

    def close(self) -> None:
        self.wait()  # wrong

class Replica(Log):
    def wait(self) -> Steps:
        super().wait()  # wrong
        return wait()

def handle(log: Log, given: Callable[[], Steps], run: Callable[[Steps], None], flag: bool) -> Steps:
    def nested() -> Steps:
        return wait()

    wait("é")  # wrong
    log.wait()  # wrong
    log.stored()  # wrong
    given()  # wrong
    nested()  # wrong
    yield wait()  # wrong
    _ = wait()  # wrong
    wait() if flag else None  # wrong
    if flag and not wait():  # wrong
        log.close()
    run(wait())
    steps = wait()
    yield from steps
    return (yield from log.wait())
"""


@pytest.mark.slow
def test_mypy_reports_exactly_the_discarded_steps(tmp_path):
    pytest.importorskip("mypy")
    example = tmp_path / "example.py"
    example.write_text(EXAMPLE, encoding="utf-8")
    command = [sys.executable, "-m", "mypy", "--cache-dir", tmp_path / "cache", example]
    result = subprocess.run(command, cwd=Path(__file__).parents[2], capture_output=True, text=True, check=False)
    reported = [int(number) for number in re.findall(r":(\d+): error: .*\[discarded-steps\]", result.stdout)]
    assert reported == [number for number, line in enumerate(EXAMPLE.splitlines(), 1) if "# wrong" in line], result
