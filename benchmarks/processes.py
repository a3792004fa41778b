"""A server as a process: start it, read its CPU and memory from /proc, stop it.

Measurements include child processes, so that a launcher script does not hide the server. Linux only.
"""

import os
import time
from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Final

from tests.support.process import ServerProcess

STOP_TIMEOUT_S: Final = 120.0


def process_tree(root: int) -> list[int]:
    """Return the ids of a process and of everything that it started."""
    pids = [root]
    for pid in pids:
        with suppress(OSError):  # the process has exited
            for task in Path(f"/proc/{pid}/task").iterdir():  # each thread lists the children that it started
                pids += map(int, _read(task / "children").split())
    return pids


def cpu_seconds(root: int) -> float:
    """Return the CPU time that a process tree has used so far, user and system."""
    seconds = 0.0
    for pid in process_tree(root):
        with suppress(OSError):  # the process has exited
            seconds += time.clock_gettime(~pid << 3 | 2)  # clock_getcpuclockid(3); /proc counts only 10 ms ticks
    return seconds


class Running(ServerProcess):
    """A server whose use of resources can be read."""

    @property
    def family(self) -> list[int]:
        return process_tree(self.process.pid)

    def cpu_seconds(self) -> float:
        return cpu_seconds(self.process.pid)

    def jit_seconds(self) -> float:
        """The part of `cpu_seconds` that a JVM's compiler threads used."""
        tasks = Path(f"/proc/{self.process.pid}/task").iterdir()
        compilers = [task for task in tasks if "CompilerThre" in _read(task / "comm")]
        return sum(int(_read(task / "schedstat").partition(" ")[0] or 0) for task in compilers) / 1e9

    def resident_mb(self) -> float:
        """Memory in use, in MB."""
        return self._status_mb("VmRSS")

    def peak_resident_mb(self) -> float:
        """The most memory in use since the start, in MB."""
        return self._status_mb("VmHWM")

    def _status_mb(self, field: str) -> float:
        lines = [line for pid in self.family for line in _read(Path(f"/proc/{pid}/status")).splitlines()]
        return sum(int(line.split()[1]) for line in lines if line.startswith(field)) / 1024

    def log_tail(self, characters: int = 300) -> str:
        """The end of the server's output."""
        return self.output[-characters:].strip()


def _read(path: Path) -> str:
    """Return the text of a /proc file, empty when its process has gone."""
    try:
        return path.read_text()
    except OSError:
        return ""


@contextmanager
def running(command: Sequence[str], log: Path, environment: Mapping[str, str] | None = None) -> Iterator[Running]:
    """Start a server in a process group of its own and stop it at the end: SIGTERM first, then SIGKILL."""
    server = Running(command, log, env={**os.environ, **(environment or {})})
    try:
        yield server
    finally:
        server.stop(seconds=STOP_TIMEOUT_S)
