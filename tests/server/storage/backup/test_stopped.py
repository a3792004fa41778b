"""The edges of a stopped broker's backup, and of making a snapshot of its directory a restored one."""

import errno
import json
import os
import shutil
from contextlib import nullcontext
from pathlib import Path

import pytest

from ottla.server.storage.backup.files import CHUNK_BYTES, LocalBackupFiles
from ottla.server.storage.backup.state import RETENTION_FILE, STATE_FILE
from ottla.server.storage.logdir.directory import BOOT_ID, CLUSTER_CACHE_MARKER
from ottla.testing import EmbeddedBroker
from tests.cli.harness import Ottla
from tests.support.power_cut import cut_power, read_values
from tests.support.process import started


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    copy = tmp_path_factory.mktemp("original") / "data"
    with EmbeddedBroker() as broker:
        broker.create_topic("orders", 1)
        broker.produce("orders", "record")
        broker.stop()
        shutil.copytree(broker.directory, copy)
    return copy


@pytest.fixture
def ottla(capsys, monkeypatch, tmp_path, original):
    monkeypatch.chdir(tmp_path)
    shutil.copytree(original, "data")
    return Ottla(capsys, monkeypatch)


@pytest.mark.parametrize(
    ("stored", "configured", "expected"),
    [
        ("log.retention.ms=-1\n", "log.retention.hours=999\n", "log.retention.ms=-1\n"),
        (None, "log.retention.hours=999\n", "log.retention.hours=999\n"),
        (None, "", None),
    ],
)
def test_the_properties_stand_in_for_a_retention_that_the_broker_has_not_stored(ottla, stored, configured, expected):
    Path("data", RETENTION_FILE).unlink(missing_ok=True)
    if stored is not None:
        Path("data", RETENTION_FILE).write_bytes(stored.encode())
    Path("server.properties").write_text(f"log.dirs=data\n{configured}")
    assert ottla("backup", "create", "backup", "server.properties").code == 0
    copied = Path("backup", RETENTION_FILE)
    assert (copied.read_text() if copied.exists() else None) == expected


@pytest.mark.slow
def test_records_that_a_power_cut_left_only_in_the_journal_are_restored(ottla, tmp_path):
    values = cut_power(tmp_path / "crashed")
    assert ottla("backup", "create", "backup", "--data", "crashed").code == 0
    assert ottla("backup", "restore", "backup", "--data", "restored").code == 0
    with started("restored") as broker:
        assert read_values(broker.address) == values


@pytest.mark.slow
@pytest.mark.parametrize("is_running", [False, True])
def test_a_journal_that_was_set_aside_is_copied(ottla, is_running):
    """It may have the only copy of records whose partition was missing at a start."""
    name = f"ottla-journal.{'0' * 32}.unapplied"
    with started("data") if is_running else nullcontext():
        Path("data", name).write_bytes(b"records")
        assert ottla("backup", "create", "backup", "--data", "data").code == 0
    assert Path("backup", name).read_bytes() == b"records"


@pytest.mark.parametrize("suffix", ["-delete", "-future", "-stray"])
def test_a_renamed_log_is_copied(ottla, suffix):
    """The next start may need it: a crash can interrupt a move, or come before a deletion is durable."""
    renamed = Path(shutil.copytree("data/orders-0", f"data/orders-0.{'1' * 32}{suffix}"))
    assert ottla("backup", "create", "backup", "--data", "data").code == 0
    segment = f"{renamed.name}/{0:020}.log"
    assert Path("backup", segment).read_bytes() == Path("data", segment).read_bytes()


def test_a_partition_that_cannot_be_listed_is_named_with_the_reason(ottla, monkeypatch):
    list_directory = LocalBackupFiles.list

    def fail_for_orders(files, path):
        if Path(path).parts[-2:] == ("data", "orders-0"):
            raise OSError(errno.EIO, "bad sector")
        return list_directory(files, path)

    monkeypatch.setattr(LocalBackupFiles, "list", fail_for_orders)
    result = ottla("backup", "create", "backup", "--data", "data", "--json")
    findings = json.loads(result.out)["findings"]
    assert result.code == 1
    assert [one["path"] for one in findings if "bad sector" in one["problem"]] == ["backup/orders-0"]


def test_a_record_that_was_corrupt_before_the_backup_is_named_by_every_check(ottla):
    segment = Path(f"data/orders-0/{0:020}.log")
    segment.write_bytes(segment.read_bytes().replace(b"record", b"rotten"))
    for words in (["create", "backup", "--data", "data"], ["verify", "backup"]):
        result = ottla("backup", *words, "--json")
        assert result.code == 1
        assert f"backup/orders-0/{segment.name}" in [one["path"] for one in json.loads(result.out)["findings"]]


def test_a_snapshot_is_recovered_as_after_a_power_cut(ottla):
    """With the boot id, the broker would take the snapshot's unsynced sectors for corruption."""
    Path("data", BOOT_ID).write_text("this boot")
    assert ottla("backup", "restore", "data", "--snapshot").code == 0
    assert not Path("data", BOOT_ID).exists()
    assert Path("data", STATE_FILE).read_text() == "restored\n"


@pytest.mark.parametrize(
    "harm",
    [
        pytest.param(lambda: Path("data/meta.properties").unlink(), id="no identity"),
        pytest.param(lambda: shutil.rmtree("data/__cluster_metadata-0"), id="no metadata"),
        pytest.param(lambda: Path("data", CLUSTER_CACHE_MARKER).touch(), id="a cluster's cache"),
    ],
)
def test_only_a_brokers_own_data_is_taken_for_a_snapshot(ottla, harm):
    harm()
    assert ottla("backup", "restore", "data", "--snapshot").code == 1
    assert not Path("data", STATE_FILE).exists()


@pytest.mark.slow
def test_a_side_file_of_several_chunks_is_copied_whole(ottla):
    name, data = f"ottla-journal.{'0' * 32}.unapplied", b"r" * CHUNK_BYTES + b"end"
    with started("data"):
        Path("data", name).write_bytes(data)
        assert ottla("backup", "create", "backup", "--data", "data").code == 0
    assert Path("backup", name).read_bytes() == data


def test_a_directory_that_is_in_use_is_not_taken_for_a_snapshot(ottla):
    lock = LocalBackupFiles().lock("data/.lock")
    try:
        result = ottla("backup", "restore", "data", "--snapshot")
    finally:
        lock.release()
    assert result.code == 1 and "is in use" in result.err
    assert not Path("data", STATE_FILE).exists()


@pytest.mark.parametrize("words", ["verify backup", "restore backup --data restored"])
def test_a_file_of_the_backup_that_cannot_be_read_is_named(ottla, monkeypatch, words):
    assert ottla("backup", "create", "backup", "--data", "data").code == 0
    segment, pread = Path(f"backup/orders-0/{0:020}.log").stat(), os.pread

    def fail_for_segment(descriptor, size_bytes, position):
        if os.path.samestat(os.fstat(descriptor), segment):
            raise OSError(errno.EIO, "bad sector")
        return pread(descriptor, size_bytes, position)

    monkeypatch.setattr(os, "pread", fail_for_segment)
    result = ottla("backup", *words.split())
    assert result.code == 1 and "cannot be read: bad sector" in result.out + result.err
