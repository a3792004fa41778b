"""Linux takes none of the fallbacks for other systems, however its Python was built. A fallback is silent in use."""

import errno
import fcntl
import os
import platform
import resource
import select
import socket
import sys
from pathlib import Path
from unittest.mock import Mock

import pytest

from ottla.client.network.connection import _enable_keepalive
from ottla.common.system import system

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the calls of Linux")

SIZE_BYTES = 1 << 20


@pytest.fixture
def descriptor(tmp_path):
    with (tmp_path / "file").open("w+b") as file:
        file.write(bytes(SIZE_BYTES))
        file.flush()
        os.fsync(file.fileno())
        yield file.fileno()


def test_an_anonymous_file_is_in_memory_and_no_child_inherits_it():
    with open(system.anonymous_file(), "wb") as file:
        assert os.readlink(f"/proc/self/fd/{file.fileno()}").startswith("/memfd:")
        assert not os.get_inheritable(file.fileno())


def test_an_anonymous_file_reports_a_lack_of_descriptors():
    os.close(system.anonymous_file())
    limits = resource.getrlimit(resource.RLIMIT_NOFILE)
    resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
    try:
        with pytest.raises(OSError) as raised:
            system.anonymous_file()
    finally:
        resource.setrlimit(resource.RLIMIT_NOFILE, limits)
    assert raised.value.errno == errno.EMFILE


def test_evicted_data_is_not_called_cached(descriptor):
    if os.major(os.fstat(descriptor).st_dev) == 0:
        pytest.skip("the temporary directory is not directly on a disk")

    def is_cached_after_eviction():
        os.posix_fadvise(descriptor, 0, 0, os.POSIX_FADV_DONTNEED)
        return system.is_cached(descriptor, 0, SIZE_BYTES)

    assert system.is_cached(descriptor, 0, SIZE_BYTES)
    # The probe starts a read, which a fast disk can finish in time. And eviction is only advice.
    assert not all(is_cached_after_eviction() for _ in range(100))


def test_data_is_synced_without_its_metadata(descriptor, monkeypatch):
    monkeypatch.setattr(os, "fsync", Mock())
    system.sync_data(descriptor)
    os.fsync.assert_not_called()


def test_a_volume_is_synced_with_one_call(tmp_path):
    assert system.sync_volume(str(tmp_path))


def test_a_lock_belongs_to_the_open_file(descriptor):
    assert system.try_lock(descriptor, is_shared=False)
    assert "OFDLCK" in Path(f"/proc/self/fdinfo/{descriptor}").read_text()


def test_a_file_is_sent_without_a_copy(descriptor):
    sender, receiver = socket.socketpair()
    with sender, receiver:
        assert system.send_file(sender.fileno(), descriptor, 0, 100) == 100


def test_sockets_get_their_flags():
    assert system.SEND_MORE
    assert system._NON_BLOCKING_STREAM & os.O_NONBLOCK
    with socket.socket() as endpoint:
        _enable_keepalive(endpoint)
        assert endpoint.getsockopt(socket.IPPROTO_TCP, socket.TCP_KEEPIDLE) == 60


def test_a_pipe_is_enlarged_and_filled_at_once():
    reader, writer = os.pipe()
    with open(reader), open(writer, "w"):
        system.enlarge_pipe(writer)
        assert system.writable_bytes(writer) == fcntl.fcntl(writer, fcntl.F_GETPIPE_SZ) == 1 << 20 > select.PIPE_BUF


def test_the_machine_has_a_boot_id():
    assert system.boot_id()


def test_a_fork_is_noticed_without_a_system_call():
    assert not isinstance(system.mark_process(), system._PidMarker)


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="only glibc keeps free pages")
def test_freed_memory_is_released(monkeypatch):
    trim = Mock(wraps=system._libc().malloc_trim)
    monkeypatch.setattr(system._libc(), "malloc_trim", trim)
    system.release_freed_memory()
    trim.assert_called_once()
