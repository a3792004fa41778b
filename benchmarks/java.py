"""Runs a Java load generator that takes one command per line and prints `done` and its results after each."""

from __future__ import annotations

import subprocess
from collections.abc import Sequence
from contextlib import ExitStack
from pathlib import Path

from benchmarks.systems import kafka_home
from benchmarks.target import LoadFailed


class JavaProgram(ExitStack):
    """One JVM for all systems, started on first use from a source file in this directory."""

    def __init__(self, source: str, *arguments: str, flags: Sequence[str] = ()) -> None:
        super().__init__()
        path = Path(__file__).with_name(source)
        self._command = ["java", *flags, "-cp", f"{kafka_home()}/libs/*", str(path), *arguments]
        self._process: subprocess.Popen[str] | None = None

    @property
    def is_running(self) -> bool:
        return self._process is not None

    def call(self, *words: object) -> list[float]:
        process = self._process = self._process or self.enter_context(
            subprocess.Popen(self._command, stdin=subprocess.PIPE, stdout=subprocess.PIPE, text=True)
        )
        assert process.stdin is not None and process.stdout is not None
        print(*words, file=process.stdin, flush=True)
        for line in process.stdout:
            if line.startswith("done "):
                return [float(word) for word in line.split()[1:]]
        self._process = None
        raise LoadFailed("the Java client exited")
