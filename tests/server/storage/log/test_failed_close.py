"""A `close` that reports a delayed write error, as on NFS."""

import errno
import os

import pytest

from ottla.errors import KafkaStorageError
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.testing.memory import MemoryFile
from tests.server.storage.journal.harness import A, journaling, segment


def close_with_an_error(storage, monkeypatch):
    def close(file):
        if file._path == segment(A):
            file._inode.fail_sync()
            raise OSError(errno.EDQUOT, os.strerror(errno.EDQUOT))

    with monkeypatch.context() as patch:
        patch.setattr(MemoryFile, "close", close)
        storage.manager.close_files()
    assert not storage.manager._context.open_files.count


def test_unflushed_records_are_written_again_before_the_journal_is_released(monkeypatch):
    storage = journaling()
    storage.append(A)
    close_with_an_error(storage, monkeypatch)
    storage.append(A)
    storage.advance(60)
    assert storage.manager.log(A).first_journaled_offset is None
    storage.check_durable()


def test_the_log_fails_and_the_journal_stays_if_the_records_are_gone(monkeypatch):
    storage = journaling()
    size_bytes = storage.disk.size(segment(A))
    storage.append(A)
    expected = storage.contents()
    close_with_an_error(storage, monkeypatch)
    storage.disk.open(segment(A)).truncate(size_bytes)
    storage.advance(60)
    with pytest.raises(KafkaStorageError):
        storage.begin(A)
    storage.check_durable(expected)


def test_a_file_forgets_its_descriptor_although_closing_fails(tmp_path):
    filesystem = LocalFileSystem()
    file = filesystem.open(str(tmp_path / "first"), create=True)
    os.close(file.descriptor)
    with pytest.raises(OSError):
        file.close()
    other = filesystem.open(str(tmp_path / "second"), create=True)
    with pytest.raises(OSError):
        file.append(b"misplaced")
    file.close()
    assert other.size() == 0
    other.close()


def test_the_journal_stays_if_the_records_have_come_back_corrupt(monkeypatch):
    storage = journaling()
    storage.append(A)
    expected = storage.contents()
    close_with_an_error(storage, monkeypatch)
    storage.disk.open(segment(A)).pwrite(b"?", storage.disk.size(segment(A)) - 3)
    storage.advance(60)
    with pytest.raises(KafkaStorageError):
        storage.begin(A)
    storage.check_durable(expected)
