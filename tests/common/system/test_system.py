"""The fallbacks for macOS, simulated by removing what it lacks. tests/windows covers Windows."""

import errno
import fcntl
import os
import platform
import resource
import socket
import subprocess
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from ottla.client.sync import Consumer, Producer
from ottla.common.system import system
from ottla.testing.cluster import broker_in_thread

pytestmark = pytest.mark.slow

ROOT = Path(__file__).parents[3]
SERVER_TESTS = sorted(ROOT.glob("tests/server/test_*.py"))
"""Without the folders, which hold most of the project's tests."""


@pytest.mark.skipif(sys.platform != "linux", reason="the simulation runs on Linux")
@pytest.mark.parametrize(
    "paths",
    [
        pytest.param(
            ["tests/server/storage/fs", "tests/server/test_server.py", "tests/server/test_data_directories.py"],
            marks=pytest.mark.timeout(600),
        ),
        pytest.param(
            ["tests/server/storage", *SERVER_TESTS, "tests/server/engines", "tests/test_commitlog.py"],
            marks=pytest.mark.soak,
        ),
    ],
    ids=["system calls", "all"],
)
def test_storage_and_server_work_on_macos(paths):
    command = [sys.executable, "-m", "pytest", "-q", "-p", "tests.support.macos", "-p", "no:cacheprovider", *paths]
    result = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


@pytest.fixture
def full_sync(monkeypatch):
    monkeypatch.setattr(fcntl, "F_FULLFSYNC", 51, raising=False)
    monkeypatch.setattr(fcntl, "fcntl", Mock())
    monkeypatch.setattr(os, "fsync", Mock())
    return fcntl.fcntl


def test_a_full_sync_is_preferred(full_sync):
    system.sync_data(7)
    full_sync.assert_called_once_with(7, 51)
    os.fsync.assert_not_called()


def test_only_an_unsupported_full_sync_falls_back(full_sync):
    full_sync.side_effect = [OSError(errno.EIO, "failed"), OSError(errno.ENOTSUP, "unsupported")]
    with pytest.raises(OSError, match="failed"):
        system.sync_data(7)
    system.sync_data(7)
    os.fsync.assert_called_once_with(7)


@pytest.mark.parametrize(
    ("limits", "raised"),
    [
        ((256, 4096), (4096, 4096)),
        ((4096, 4096), None),
        ((1024, resource.RLIM_INFINITY), (1 << 20, resource.RLIM_INFINITY)),
    ],
)
def test_the_limit_of_open_files_is_raised_as_far_as_it_may(
    limits: tuple[int, int], raised: tuple[int, int] | None, monkeypatch: pytest.MonkeyPatch
) -> None:
    requested: list[tuple[int, int]] = []
    monkeypatch.setattr(resource, "getrlimit", lambda _: limits)
    monkeypatch.setattr(resource, "setrlimit", lambda _, wanted: requested.append(wanted))
    limit = system.raise_descriptor_limit()
    assert limit == (raised or limits)[0]
    assert requested == ([] if raised is None else [raised])


def test_a_limit_of_open_files_that_cannot_be_raised_stays(monkeypatch: pytest.MonkeyPatch) -> None:
    def refuse(_: int, wanted: tuple[int, int]) -> None:
        raise ValueError("not allowed to raise maximum limit")

    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, 4096))
    monkeypatch.setattr(resource, "setrlimit", refuse)
    assert system.raise_descriptor_limit() == 256


def test_the_descriptor_limit_falls_back_to_open_max(monkeypatch):
    monkeypatch.setattr(resource, "getrlimit", lambda _: (256, resource.RLIM_INFINITY))
    monkeypatch.setattr(resource, "setrlimit", Mock(side_effect=[ValueError, None]))
    assert system.raise_descriptor_limit() == 10_240


@pytest.mark.parametrize("is_linux", [True, False])
def test_fetches_are_copied_without_sendfile(monkeypatch, is_linux):
    monkeypatch.setattr(system, "_IS_LINUX", is_linux)
    monkeypatch.setattr(os, "sendfile", Mock(side_effect=OSError(errno.EINVAL, "unsupported file system")))
    value = os.urandom(900_000)
    with broker_in_thread() as broker, Producer(broker.address) as producer, Consumer(broker.address) as consumer:
        producer.send("t", value)
        consumer.assign_topics("t")
        consumer.seek_to_beginning()
        assert consumer.next_record(30_000).value == value
    assert os.sendfile.called is is_linux


@pytest.mark.skipif(sys.platform != "linux", reason="other systems do not report a pipe's capacity")
def test_only_an_empty_pipe_is_offered_more_than_pipe_buf():
    reading, writing = os.pipe2(os.O_NONBLOCK)
    with open(reading, "rb"), open(writing, "wb", buffering=0) as pipe:
        capacity = system.writable_bytes(writing)
        assert pipe.write(bytes(capacity)) == capacity > 4096
        assert system.writable_bytes(writing) == 4096


def test_a_borrowed_socket_leaves_its_descriptor_open():
    ours, theirs = socket.socketpair()
    with ours, theirs:
        system.BorrowedSocket(ours.fileno()).send(b"a")
        ours.send(b"b")
        assert theirs.recv(2) == b"ab"


COUNT_FAULTS = """
import resource, ottla.common.system.system
ottla.common.system.system.retain_freed_memory()
for attempt in range(5):
    before = resource.getrusage(resource.RUSAGE_SELF).ru_minflt
    buffers = [b"x" * (2**20 + attempt) for _ in range(3)]
    del buffers
print(resource.getrusage(resource.RUSAGE_SELF).ru_minflt - before)
"""


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc is tuned")
def test_batch_sized_buffers_are_reused_without_page_faults():
    faults = int(subprocess.check_output([sys.executable, "-c", COUNT_FAULTS], timeout=60))
    assert faults < 100  # the buffers span 768 pages


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux syncs whole volumes")
def test_a_sync_of_a_fuse_volume_is_not_relied_on(tmp_path, monkeypatch):
    """The test's own file system stands in for FUSE."""
    own_type = subprocess.check_output(["stat", "-f", "-c", "%t", tmp_path], text=True)
    monkeypatch.setattr(system, "_FUSE_TYPE", int(own_type, 16))
    assert not system.sync_volume(str(tmp_path))


@pytest.fixture
def without_description_locks(monkeypatch):
    """As on an older gVisor."""
    monkeypatch.setattr(fcntl, "F_OFD_SETLK", 0x7FFF)  # no kernel knows this command


@pytest.mark.skipif(sys.platform != "linux", reason="a fallback within Linux")
@pytest.mark.parametrize("is_shared", [False, True])
def test_the_fallback_lock_excludes_brokers_and_kafka(without_description_locks, tmp_path, is_shared):
    path = tmp_path / ".lock"
    kafka = f"from fcntl import *; lockf(file := open('{path}', 'r+'), LOCK_EX | LOCK_NB); print(flush=True); input()"
    command = [sys.executable, "-c", kafka]
    with path.open("w+") as first, path.open("r+") as second:
        assert system.try_lock(first.fileno(), is_shared=is_shared)
        assert b"BlockingIOError" in subprocess.run(command, input=b"\n", capture_output=True, check=False).stderr
        assert not system.try_lock(second.fileno(), is_shared=False)
        assert system.try_lock(second.fileno(), is_shared=True) == is_shared
    with subprocess.Popen(command, stdin=subprocess.PIPE, stdout=subprocess.PIPE) as holder, path.open("r+") as file:
        assert holder.stdout.readline() == b"\n"
        assert not system.try_lock(file.fileno(), is_shared=is_shared)
        holder.communicate(b"\n")
