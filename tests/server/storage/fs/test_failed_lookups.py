"""A path that cannot be examined does not count as missing."""

import errno
import os
from contextlib import contextmanager
from functools import partial
from types import SimpleNamespace

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError
from ottla.server.cluster.data.cache_directory import CacheDirectory
from ottla.server.storage.fs.file_cache import OpenFiles
from ottla.server.storage.fs.file_names import CLEANED_SUFFIX
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.journal.layout import FILE_NAME as JOURNAL
from ottla.server.storage.log.segment import Segment
from ottla.server.storage.log.txn_index import TransactionIndex
from ottla.server.storage.logdir.directory import DirectoryError
from ottla.server.storage.remote.compaction import adopt_cleaned
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage.disks import SimulatedPartition
from tests.server.storage.harness import TOPIC_ID, TP, ManualOffload, start_manager

FILES = LocalFileSystem()


@contextmanager
def failing_stat(name, number=errno.EIO):
    def stat(real, path, **options):
        if name in str(path):
            raise OSError(number, os.strerror(number), path)
        return real(path, **options)

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(os, "stat", partial(stat, os.stat))
        patch.setattr(os, "lstat", partial(stat, os.lstat))
        yield


@pytest.mark.parametrize("name", ["missing", "file/below", "broken", "loop", "n" * 300], ids=lambda name: name[:10])
def test_paths_that_lead_nowhere_are_missing(tmp_path, name):
    (tmp_path / "file").touch()
    (tmp_path / "broken").symlink_to("missing")
    (tmp_path / "loop").symlink_to("loop")
    assert not FILES.exists(f"{tmp_path}/{name}")
    assert not FILES.is_directory(f"{tmp_path}/{name}")


@pytest.mark.parametrize("number", [errno.EIO, errno.EACCES, errno.ESTALE])
@pytest.mark.parametrize("lookup", [FILES.exists, FILES.is_directory], ids=["exists", "is_directory"])
def test_other_errors_are_raised(tmp_path, lookup, number):
    with failing_stat(tmp_path.name, number), pytest.raises(OSError, match=os.strerror(number)):
        lookup(str(tmp_path))


def test_a_transaction_index_is_not_taken_for_empty(tmp_path):
    index = TransactionIndex(FILES, f"{tmp_path}/0.txnindex", 0)
    with failing_stat(".txnindex"), pytest.raises(OSError, match="txnindex"):
        index.load()


def test_a_compacted_segment_of_a_cluster_is_not_adopted_without_its_transaction_index(tmp_path):
    context = SimpleNamespace(filesystem=FILES, open_files=OpenFiles(FILES, limit=4))
    cleaned = Segment(FILES, context.open_files, str(tmp_path), 0, LogConfig(), CLEANED_SUFFIX)
    cleaned.reset()
    sealed, log = SimpleNamespace(base_offset=0, log_bytes=0, end_offset=3), SimpleNamespace(config=LogConfig())
    with failing_stat(f".txnindex{CLEANED_SUFFIX}"), pytest.raises(OSError, match="txnindex"):
        adopt_cleaned(context, log, cleaned, sealed, f"{tmp_path}/adopted")
    cleaned.retire()


def test_a_data_directory_is_not_taken_for_an_empty_cache(tmp_path):
    (tmp_path / "meta.properties").touch()
    with failing_stat(tmp_path.name), pytest.raises(OSError, match="Input/output"):
        CacheDirectory(str(tmp_path), ManualOffload()).check()


def test_the_files_of_a_linked_partition_are_not_left_behind(tmp_path):
    (tmp_path / "disk/target").mkdir(parents=True)
    (tmp_path / "disk/target/partition.metadata").touch()
    (tmp_path / "t-0").symlink_to("disk/target")
    (tmp_path / "linked-notes").symlink_to("private")
    with failing_stat("target"), failing_stat("linked-notes", errno.EACCES):
        FILES.remove_tree(f"{tmp_path}/t-0")
    assert not list((tmp_path / "disk/target").iterdir())


def test_a_linked_log_is_kept_while_another_link_may_use_it(tmp_path):
    (tmp_path / "disk/target").mkdir(parents=True)
    (tmp_path / "disk/target/partition.metadata").touch()
    for name in ("deleted", "t-0"):
        (tmp_path / name).symlink_to("disk/target")
    with failing_stat("/t-0"), pytest.raises(OSError, match="t-0"):
        FILES.remove_tree(f"{tmp_path}/deleted")
    FILES.remove_tree(f"{tmp_path}/deleted")
    assert os.listdir(tmp_path / "t-0") == ["partition.metadata"]


@pytest.mark.parametrize("target", ["missing", "file", "t-0"])
def test_a_link_to_no_directory_is_removed(tmp_path, target):
    (tmp_path / "file").touch()
    (tmp_path / "t-0").symlink_to(target)
    FILES.remove_tree(f"{tmp_path}/t-0")
    assert os.listdir(tmp_path) == ["file"]


def test_startup_does_not_skip_the_journal(tmp_path):
    with failing_stat(f"/{JOURNAL}"), pytest.raises(OSError, match=JOURNAL):
        start_manager(tmp_path)


def test_a_forbidden_log_directory_is_named(tmp_path):
    message = f"used: Permission denied for user id {os.geteuid()}; run `chown -R {os.geteuid()}`"
    with failing_stat(f"{tmp_path}/", errno.EACCES), pytest.raises(DirectoryError, match=message):
        start_manager(tmp_path)


@pytest.mark.parametrize("number", [errno.EACCES, errno.EROFS])
def test_a_log_directory_on_an_absent_disk_is_called_missing(tmp_path, monkeypatch, number):
    def refuse(path, *_):
        raise OSError(number, os.strerror(number), path)

    monkeypatch.setattr(os, "mkdir", refuse)
    with pytest.raises(DirectoryError, match=r"does not exist.*mount its disk") as raised:
        start_manager(tmp_path / "ottla")
    assert os.strerror(number) in str(raised.value)
    assert "chown" not in str(raised.value)


def test_a_forbidden_partition_is_not_skipped(tmp_path):
    manager = start_manager(tmp_path)
    manager.create(TP, TOPIC_ID, LogConfig())
    manager.offsets(TP)
    manager.close()
    with failing_stat(f"/{TP}", errno.EACCES), pytest.raises(PermissionError):
        manager.directories[0].partitions()


@pytest.mark.parametrize(("name", "forbidden"), [(".Trash-1000", ".Trash-1000/"), ("linked-notes", "linked-notes")])
def test_unrelated_forbidden_entries_do_not_prevent_startup(tmp_path, name, forbidden):
    (tmp_path / name).mkdir()
    with failing_stat(forbidden, errno.EACCES):
        manager = start_manager(tmp_path)
        assert not manager.partitions()
        manager.close()


def test_a_segment_is_closed_if_a_failed_roll_may_have_left_its_successor(monkeypatch):
    def exists(disk, path):
        if path.endswith("1.log"):
            raise OSError(errno.EIO, "Input/output error", path)
        return real(disk, path)

    log = SimulatedPartition()
    log.append(b"first")
    real = MemoryFileSystem.exists
    with monkeypatch.context() as patch:
        patch.setattr(MemoryFileSystem, "exists", exists)
        with pytest.raises(KafkaStorageError):
            log.manager.log(TP).roll()
    assert log.locate(log.append(b"second"))[0].endswith("1.log")
