"""The child process that computes on the broker's files."""

import errno
import os
import signal
import subprocess
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing

import pytest

from ottla import launcher
from ottla.common.system import child_watchdog
from ottla.server.storage import worker as module
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.worker import MIN_CHILD_BYTES, Worker
from ottla.testing.faults.disk import ScratchDisk
from tests.support.polling import wait_until

pytestmark = pytest.mark.slow

posix_only = pytest.mark.skipif(sys.platform == "win32", reason="sends signals")


class Appender:
    """Appends one byte in each step, and returns its process id."""

    def __init__(self, filesystem, path):
        self.filesystem, self.path, self.file = filesystem, path, None

    def step(self):
        self.file = self.file or self.filesystem.open(self.path, create=True)
        self.file.append(b"x")
        return os.getpid()

    def release(self):
        self.file.close()


class Reader(Appender):
    def step(self):
        super().step()
        return self.file.pread(10, 0)


class Greedy(Appender):
    def step(self):
        raise MemoryError


class Slow(Appender):
    """Computes without a message for as long as its file exists."""

    def step(self):
        super().step()
        while os.path.exists(self.path):
            pass
        return os.getpid()


class RecordingFiles(LocalFileSystem):
    def __init__(self):
        self.opened = []

    def open(self, path, *, create=False):
        self.opened.append(super().open(path, create=create))
        return self.opened[-1]


@pytest.fixture
def worker():
    with closing(Worker(RecordingFiles())) as worker:
        yield worker


def run_once(worker, path, input_bytes=MIN_CHILD_BYTES):
    task = worker.start(Appender, str(path), input_bytes)
    process_id = task.step()
    task.release()
    return process_id


def test_large_tasks_share_a_child_whose_files_the_broker_writes_and_closes(worker, tmp_path):
    assert run_once(worker, tmp_path / "a") == run_once(worker, tmp_path / "a") == worker.process_id != os.getpid()
    assert (tmp_path / "a").read_bytes() == b"xx"
    assert len(worker.filesystem.opened) == 2
    assert sys.platform == "win32" or {file.descriptor for file in worker.filesystem.opened} == {-1}


@pytest.mark.skipif(sys.platform == "win32", reason="reads through the broker")
def test_the_child_reads_without_the_broker_and_sees_its_own_writes(worker, tmp_path, monkeypatch):
    methods, perform = [], module._ChildTask._perform
    monkeypatch.setattr(module._ChildTask, "_perform", lambda *call: (methods.append(call[2]), perform(*call))[1])
    task = worker.start(Reader, str(tmp_path / "a"), MIN_CHILD_BYTES)
    assert (task.step(), task.step()) == (b"x", b"xx")
    task.release()
    assert methods == ["open", "append", "append"]


def test_a_small_task_starts_no_child(worker, tmp_path):
    assert run_once(worker, tmp_path / "a", MIN_CHILD_BYTES - 1) == os.getpid()


def test_a_test_broker_starts_no_child(tmp_path):
    assert run_once(Worker(ScratchDisk()), tmp_path / "a") == os.getpid()


def test_a_file_error_keeps_its_code_and_the_child_continues(worker, tmp_path):
    with pytest.raises(FileNotFoundError) as raised:
        run_once(worker, tmp_path / "missing" / "a")
    assert raised.value.errno == errno.ENOENT
    child = worker.process_id
    assert run_once(worker, tmp_path / "a") == child


@posix_only
def test_a_killed_child_fails_its_task_and_is_replaced(worker, tmp_path):
    task = worker.start(Appender, str(tmp_path / "a"), MIN_CHILD_BYTES)
    first = task.step()
    os.kill(first, signal.SIGKILL)
    with pytest.raises(ChildProcessError, match="status -9"):
        task.step()
    task.release()
    assert run_once(worker, tmp_path / "a") not in (first, os.getpid())


@posix_only
def test_the_child_leaves_shutdown_signals_to_the_broker_from_its_start(worker, tmp_path, monkeypatch):
    def send_signals(child):
        for number in (signal.SIGINT, signal.SIGTERM, signal.SIGHUP):
            os.kill(child, number)

    class SignalledAtOnce(subprocess.Popen):
        def __init__(self, *arguments, **options):
            super().__init__(*arguments, **options)
            send_signals(self.pid)

    monkeypatch.setattr(subprocess, "Popen", SignalledAtOnce)
    blocked = signal.pthread_sigmask(signal.SIG_BLOCK, ())
    child = run_once(worker, tmp_path / "a")
    assert child != os.getpid()
    send_signals(child)
    assert run_once(worker, tmp_path / "a") == child
    assert signal.pthread_sigmask(signal.SIG_BLOCK, ()) == blocked


def test_a_child_whose_broker_dies_during_a_step_exits_without_writing(worker, tmp_path):
    child = worker.running_child()
    assert child.exchange((Appender, str(tmp_path / "a")))[1] == "open"
    child.process.stdin.close()
    wait_until(lambda: child.process.poll() is not None)
    assert list(tmp_path.iterdir()) == []


def test_a_child_of_another_version_is_not_used_and_reported_once(worker, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(launcher, "__version__", "0.0.1")
    assert run_once(worker, tmp_path / "a") == run_once(worker, tmp_path / "a") == os.getpid()
    assert caplog.text.count("cannot start a child process") == 1
    assert "found another version than 0.0.1" in caplog.text
    assert worker.process_id is None


@posix_only
def test_a_child_that_hangs_fails_its_task_and_is_replaced(worker, tmp_path):
    task = worker.start(Appender, str(tmp_path / "a"), MIN_CHILD_BYTES)
    os.kill(first := task.step(), signal.SIGSTOP)
    watchdog = worker.running_child()._watchdog
    with ThreadPoolExecutor(1) as thread:
        step = thread.submit(task.step)
        wait_until(lambda: watchdog.check() or step.done())
    with pytest.raises(ChildProcessError, match="did not respond for 45 s, and was killed"):
        step.result()
    task.release()
    assert run_once(worker, tmp_path / "a") not in (first, os.getpid())


@pytest.mark.skipif(sys.platform != "linux", reason="reads the child's CPU time")
def test_a_child_that_computes_slowly_is_not_hung(worker, tmp_path):
    child, task = worker.running_child(), worker.start(Slow, str(tmp_path / "a"), MIN_CHILD_BYTES)
    with ThreadPoolExecutor(1) as thread:
        step = thread.submit(task.step)
        wait_until((tmp_path / "a").exists)
        for _ in range(2 * child_watchdog.SILENT_CHECKS):
            used = child_watchdog.cpu_seconds(child.process.pid)
            wait_until(lambda used=used: step.done() or child_watchdog.cpu_seconds(child.process.pid) != used)
            child._watchdog.check()
        (tmp_path / "a").unlink()
    assert step.result() == child.process.pid
    task.release()


def test_a_shutdown_does_not_wait_for_a_child_that_hangs_while_it_starts(worker, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(launcher, "program", lambda _: ["-c", "input()"])
    with ThreadPoolExecutor(1) as thread:
        step = thread.submit(run_once, worker, tmp_path / "a")
        wait_until(lambda: worker.process_id or step.done())
        worker.interrupt()
    assert step.result() == os.getpid()
    assert not caplog.messages


def test_a_child_that_waits_for_the_broker_is_not_hung(worker, tmp_path):
    """As during the I/O throttle, or while the broker syncs its output."""
    first = run_once(worker, tmp_path / "a")
    for _ in range(3 * child_watchdog.SILENT_CHECKS):
        worker.running_child()._watchdog.check()
    assert run_once(worker, tmp_path / "a") == first


def test_a_child_that_hangs_while_it_starts_is_not_used(worker, tmp_path, monkeypatch, caplog):
    monkeypatch.setattr(child_watchdog, "CHECK_SECONDS", 0.001)
    monkeypatch.setattr(launcher, "program", lambda _: ["-c", "input()"])
    assert run_once(worker, tmp_path / "a") == os.getpid()
    assert "did not respond" in caplog.text


def test_a_child_that_runs_out_of_memory_says_so_and_is_replaced(worker, tmp_path):
    with pytest.raises(ChildProcessError, match="MemoryError"):
        worker.start(Greedy, "", MIN_CHILD_BYTES).step()
    assert run_once(worker, tmp_path / "a") == worker.process_id
