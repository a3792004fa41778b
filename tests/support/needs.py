"""A pytest plugin that marks tests by the programs that they need besides Python. docs/development.md lists the marks.

The fixtures `postgres` and `seaweedfs` give their marks to each test that uses them, also through another fixture.
Other tests carry their marks themselves. A test fails if it starts one of these programs without the mark, because it
would otherwise pass here and fail in `make test` on a machine that lacks the program.
"""

import os
import re
import subprocess

import pytest

PROGRAMS = {
    "postgres": r"postgres|initdb|psql|pg_\w+|pgbouncer|patroni",
    "seaweedfs": r"weed",
    "jvm": r"java|javac|keytool|mvn|krun|kafka-start",
    "go": r"go|franz(-\w+)?",
    "node": r"node|npm",
    "programs": r"kcat|chromium|nginx|prometheus|promtool|restic|zsh|fish|systemd-analyze",
}
"""The names of the programs that each mark permits."""


def add_needs(item, *needs):
    """Mark a test with `needs`, and as `external` if it has any. Call this from `pytest_itemcollected`."""
    for need in needs:
        item.add_marker(need)
    if any(mark.name in PROGRAMS for mark in item.iter_markers()):
        item.add_marker("external")


def pytest_itemcollected(item):
    add_needs(item, *(name for name in ("postgres", "seaweedfs") if name in item.fixturenames))


def program_of(command):
    """Return the name of the program that a command starts, also through `env`."""
    words = os.fsdecode(command).split() if isinstance(command, str | bytes | os.PathLike) else command
    names = (os.path.basename(word) for word in map(os.fsdecode, words) if "=" not in word)
    return next((name for name in names if name != "env"), "")


@pytest.hookimpl(wrapper=True)
def pytest_runtest_protocol(item):
    start = subprocess.Popen.__init__

    def start_if_marked(process, args, *arguments, **options):
        program = program_of(args)
        for need, pattern in PROGRAMS.items():
            if re.fullmatch(pattern, program) and not item.get_closest_marker(need):
                pytest.fail(f"{item.nodeid} starts {program}, so it needs @pytest.mark.{need}")
        start(process, args, *arguments, **options)

    subprocess.Popen.__init__ = start_if_marked
    try:
        return (yield)
    finally:
        subprocess.Popen.__init__ = start
