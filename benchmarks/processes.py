"""A server as a process: start it, read its CPU and memory from /proc, stop it.

Measurements include child processes, so that a launcher script does not hide the server. Linux only.
"""

from __future__ import annotations

import os
import random
import signal
import socket
import subprocess
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Final

STOP_TIMEOUT_S: Final = 120.0


PORTS: Final = range(20_000, 32_000)
"""Below the ephemeral range, so that no outgoing connection takes the port before the server binds it."""


def find_free_port(count: int = 1) -> int:
    """Return the first of `count` consecutive free loopback ports."""
    while True:
        first = random.choice(PORTS)
        if all(_is_free(port) for port in range(first, first + count)):
            return first


def _is_free(port: int) -> bool:
    with socket.socket() as probe:
        try:
            probe.bind(("127.0.0.1", port))
        except OSError:
            return False
    return True


@dataclass(frozen=True, slots=True)
class Running:
    """A started server."""

    process: subprocess.Popen[bytes]
    log: Path

    @property
    def family(self) -> list[int]:
        """The process ids of the server and everything that it started."""
        pids = [self.process.pid]
        for pid in pids:
            pids += [int(child) for child in _read(Path(f"/proc/{pid}/task/{pid}/children")).split()]
        return pids

    def cpu_seconds(self) -> float:
        """CPU time used so far, user and system."""
        seconds = 0.0
        for pid in self.family:
            with suppress(OSError):  # the process has exited
                seconds += time.clock_gettime(~pid << 3 | 2)  # clock_getcpuclockid(3); /proc counts only 10 ms ticks
        return seconds

    def jit_seconds(self) -> float:
        """The part of `cpu_seconds` that a JVM's compiler threads used."""
        tasks = Path(f"/proc/{self.process.pid}/task").iterdir()
        compilers = [task for task in tasks if "CompilerThre" in _read(task / "comm")]
        return sum(int(_read(task / "schedstat").partition(" ")[0] or 0) for task in compilers) / 1e9

    def kill(self) -> None:
        """End the server with SIGKILL."""
        os.killpg(self.process.pid, signal.SIGKILL)
        self.process.wait()

    def resident_mb(self) -> float:
        """Memory in use, in MB."""
        lines = [line for pid in self.family for line in _read(Path(f"/proc/{pid}/status")).splitlines()]
        return sum(int(line.split()[1]) for line in lines if line.startswith("VmRSS")) / 1024

    def log_tail(self, characters: int = 300) -> str:
        """The end of the server's output."""
        return self.log.read_text(errors="replace")[-characters:].strip()


def _read(path: Path) -> str:
    """Return the text of a /proc file, empty when its process has gone."""
    try:
        return path.read_text()
    except OSError:
        return ""


@contextmanager
def running(command: Sequence[str], log: Path, environment: Mapping[str, str] | None = None) -> Iterator[Running]:
    """Start a server in a process group of its own and stop it at the end: SIGTERM first, then SIGKILL."""
    with log.open("wb") as output:
        process = subprocess.Popen(
            command,
            stdin=subprocess.DEVNULL,
            stdout=output,
            stderr=output,
            env={**os.environ, **(environment or {})},
            start_new_session=True,
        )
    try:
        yield Running(process, log)
    finally:
        if process.returncode is None:
            _stop(process)


def _stop(process: subprocess.Popen[bytes]) -> None:
    for number in (signal.SIGTERM, signal.SIGKILL):
        try:
            os.killpg(process.pid, number)
            process.wait(STOP_TIMEOUT_S)
        except subprocess.TimeoutExpired:
            continue
        except ProcessLookupError:
            pass
        return
