"""Runs an `ottla` command in a process of its own, and interrupts it at one of its changes to files.

Python's audit events announce the changes, so this needs no list of a command's steps. It needs `fork`.
"""

import errno
import multiprocessing
import os
import signal
import sys
import tempfile
from collections import Counter
from pathlib import Path
from typing import NamedTuple

from ottla.cli.main import main

CHANGES = {"os.rename", "os.remove", "os.link", "os.mkdir", "os.rmdir", "os.utime", "os.chmod", "subprocess.Popen"}
PRELOADED = [
    "pytest",
    "ottla.cli.main",
    "ottla.cli.registry",
    "ottla.cli.commands.backup",
    "ottla.server.engines.expected_logs",
]
"""What each process would otherwise spend most of its time importing."""
SECONDS = 120


class Change(NamedTuple):
    """The `occurrence`th change that is made from one `place` in the code, by way of the same callers."""

    place: str
    occurrence: int


class Run(NamedTuple):
    code: int
    output: str
    changes: list[Change]


def kill():
    os.kill(os.getpid(), signal.SIGKILL)


def press_ctrl_c():
    raise KeyboardInterrupt


def fail():
    raise OSError(errno.EIO, os.strerror(errno.EIO))


def run_command(*words, at=None, interrupt=kill):
    """Call `interrupt` just before the `Change` named by `at`."""
    context = multiprocessing.get_context("forkserver")
    context.set_forkserver_preload(PRELOADED)
    with tempfile.TemporaryDirectory() as reports:
        process = context.Process(target=_run, args=(words, at, interrupt, Path(reports)))
        process.start()
        process.join(SECONDS)
        if process.is_alive():
            process.kill()
            raise TimeoutError(f"{words} hangs after an interruption at {at}")
        lines = Path(reports, "changes").read_text().splitlines()
        changes = [Change(place, int(number)) for place, number in map(str.split, lines)]
        return Run(process.exitcode, Path(reports, "output").read_text(), changes)


def _run(words, at, interrupt, reports):
    output, changes = (os.open(reports / name, os.O_WRONLY | os.O_CREAT) for name in ("output", "changes"))
    for descriptor in (1, 2):
        os.dup2(output, descriptor)
    sys.dont_write_bytecode = True
    counts = Counter()

    def notice(event, arguments):
        if event in CHANGES or (event == "open" and arguments[2] & (os.O_WRONLY | os.O_RDWR)):
            place = _place_of(event)
            counts[place] += 1
            os.write(changes, f"{place} {counts[place]}\n".encode())
            if (place, counts[place]) == at:
                interrupt()

    sys.addaudithook(notice)
    main(words)


def _place_of(event):
    frame, callers = sys._getframe(), []
    while frame := frame.f_back:
        if frame.f_globals["__name__"].startswith("ottla."):
            callers.append(f"{frame.f_code.co_name}:{frame.f_lineno}")
    return "<".join([event, *callers])
