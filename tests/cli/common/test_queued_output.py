"""A server's output never blocks it."""

import atexit
import errno
import io
import re
import threading

import pytest

from ottla.cli.common import queued_output
from ottla.cli.common.queued_output import QueuedOutput
from tests.support.polling import wait_until


class Pipe(io.RawIOBase):
    def __init__(self):
        self.data = bytearray()
        self.is_read = threading.Event()
        self.is_read.set()
        self.outcomes = []
        """What the next writes raise or return."""

    def writable(self):
        return True

    def write(self, data):
        self.is_read.wait()
        outcome = self.outcomes.pop(0) if self.outcomes else len(data)
        if isinstance(outcome, OSError):
            raise outcome
        self.data += data[: outcome or 0]
        return outcome


@pytest.fixture
def pipe():
    return Pipe()


@pytest.fixture
def output(pipe, monkeypatch):
    monkeypatch.setattr(queued_output, "MAX_QUEUED_BYTES", 1000)
    monkeypatch.setattr(queued_output, "EXIT_SECONDS", 30)
    monkeypatch.setattr(queued_output, "MAX_WAIT_SECONDS", 0.01)
    output = QueuedOutput(io.TextIOWrapper(io.BufferedWriter(pipe), "utf-8"), lambda count: f"dropped {count}\n")
    atexit.unregister(output.drain)
    yield output
    pipe.is_read.set()


def test_a_line_is_written_before_the_caller_goes_on(pipe, monkeypatch):
    monkeypatch.setattr(queued_output, "MAX_WAIT_SECONDS", 30)
    output = QueuedOutput(io.TextIOWrapper(pipe, "ascii"), str)
    for count in range(1, 20):
        output.write("é\n")
        assert pipe.data == b"\\xe9\n" * count


def test_without_a_reader_the_oldest_lines_are_dropped_and_counted(output, pipe):
    pipe.is_read.clear()
    for number in range(5000):
        output.write(f"{number}\n")
    pipe.is_read.set()
    output.drain()
    text = pipe.data.decode()
    numbers = [int(line) for line in text.splitlines() if line.isdigit()]
    assert len(numbers) + sum(map(int, re.findall(r"dropped (\d+)", text))) == 5000
    assert numbers == sorted(numbers)
    assert numbers[-200:] == list(range(4800, 5000))
    assert len(numbers) < 1000


def test_a_blocked_write_is_overdue_and_does_not_hold_up_the_exit(output, pipe, monkeypatch):
    monkeypatch.setattr(queued_output, "EXIT_SECONDS", 0.01)
    pipe.is_read.clear()
    output.write("line\n")
    wait_until(lambda: output.waits.tick() or output.waits.overdue())
    output.drain()
    assert not pipe.data


def test_lines_that_a_full_disk_refuses_are_counted(output, pipe):
    pipe.outcomes = [OSError(errno.ENOSPC, "full")] * 3
    for line in ("a\n", "b\n", "c\n"):
        output.write(line)
        output.drain()
    assert pipe.data == b"dropped 2\nc\n"


def test_a_non_blocking_descriptor_loses_nothing(output, pipe):
    pipe.outcomes = [2, None, 1]
    output.write("line\n")
    output.drain()
    assert pipe.data == b"line\n"
