"""`ottla backup` on real files. What happens inside a running broker is in `tests/server/storage/backup/`."""

import json
import os
import shutil
import sys
import threading
import time
from pathlib import Path

import pytest

from ottla.client import GroupSettings, IsolationLevel, ProducerSettings, TopicPartition, sync
from ottla.server.storage.backup import manifest
from ottla.testing.cluster import broker_in_thread
from tests.cli.harness import Ottla
from tests.support.polling import wait_until
from tests.support.process import command, refused, started
from tests.support.web import request, serve_with_http

FOREVER = "log.retention.hours=-1"
SEGMENT = f"ledger-0/{0:020}.log"
SMALL = {
    "offsets.topic.num.partitions": 1,
    "transaction.state.log.num.partitions": 1,
    "group.initial.rebalance.delay.ms": 0,
}


@pytest.fixture
def ottla(capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    return Ottla(capsys, monkeypatch)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """The directory of a killed broker that kept a record past the default retention."""
    directory = tmp_path_factory.mktemp("original")
    with started(directory, FOREVER) as broker, sync.Producer(broker.address) as producer:
        producer.send("ledger", b"entry", timestamp_ms=int(time.time() - 10 * 86400) * 1000)
    return directory


@pytest.fixture
def backup(ottla, original):
    assert ottla("backup", "create", "backup", "--data", str(original)).code == 0
    return Path("backup")


def tree(directory):
    return {path: (path.read_bytes(), path.stat().st_mtime_ns) for path in directory.rglob("*") if path.is_file()}


def values(address, topic):
    with sync.Admin(address) as admin:
        partitions = [TopicPartition(topic, 0)]
        end = admin.list_offsets(dict.fromkeys(partitions, -1))[partitions[0]].offset
    with sync.Consumer(
        address, isolation_level=IsolationLevel.READ_COMMITTED, auto_offset_reset="earliest"
    ) as consumer:
        consumer.assign(partitions)
        found = []
        while consumer.position(partitions[0]) < end:
            batch = consumer.next_batch(timeout_ms=100)
            found += [record.value for record in batch.records] if batch else []
        return found


def copy_exactly_once(address, should_stop):
    with (
        sync.Producer(address, settings=ProducerSettings(transactional_id="copier")) as producer,
        sync.Consumer(address, group=GroupSettings(group_id="copier", enable_auto_commit=False)) as consumer,
        sync.Admin(address) as admin,
    ):
        source = TopicPartition("input", 0)
        with producer.transaction():  # settles the previous instance's transaction
            producer.send("output", b"start")
        committed = admin.groups.committed("copier").get(source)
        offset = 0 if committed is None else committed.offset
        while not should_stop(offset):
            with producer.transaction():
                producer.send("output", b"%d" % offset)
                producer.send_offsets_to_transaction({source: (offset := offset + 1)}, consumer.group_metadata())
        return offset


@pytest.mark.slow
def test_an_exactly_once_pipeline_resumes_on_a_restored_online_backup(ottla, tmp_path):
    def last_backup(broker):
        (line,) = [one for one in request(broker, "/metrics").text.splitlines() if one.startswith("ottla_last_backup")]
        return float(line.split()[1])

    with serve_with_http(
        "data",
        "--console",
        "off",
        "-t",
        "input",
        "-t",
        "output",
        "-t",
        "bulk",
        settings=SMALL | {"log.segment.bytes": 1 << 20},
    ) as broker:
        with sync.Producer(broker.address) as producer:
            for _ in range(3):
                producer.send("bulk", bytes(600_000))
        is_done, is_busy = threading.Event(), threading.Event()
        copier = threading.Thread(
            target=copy_exactly_once, args=(broker.address, lambda at: (at > 3 and is_busy.set()) or is_done.is_set())
        )
        copier.start()
        try:
            wait_until(is_busy.is_set)
            assert last_backup(broker) == 0
            created = ottla("backup", "create", "data/.backup", "--data", "data", "--json")
        finally:
            is_done.set()
            copier.join()
        assert last_backup(broker) == pytest.approx(time.time(), abs=300)
    assert created.code == 0
    assert json.loads(created.out)["shared_bytes"] > 1_200_000
    assert [path.stat().st_nlink for path in sorted(tmp_path.glob("data/bulk-0/*.log"))] == [2, 2, 1]

    assert ottla("backup", "restore", "data/.backup", "--data", "restored").code == 0
    with started("restored") as broker:
        steps = iter([False, False, True])
        end = copy_exactly_once(broker.address, lambda _: next(steps))
        assert end > 5
        assert [one for one in values(broker.address, "output") if one != b"start"] == [b"%d" % n for n in range(end)]
        assert len(values(broker.address, "bulk")) == 3


def test_a_directory_that_changes_without_a_lock_is_no_backup(ottla, original, monkeypatch):
    shutil.copytree(original, "data")
    monkeypatch.setattr(
        "ottla.server.storage.backup.create.check_space", lambda *_: Path(f"data/ledger-0/{9:020}.log").touch()
    )
    assert "changed during the backup" in ottla("backup", "create", "backup", "--data", "data").err
    assert "is an incomplete backup" in ottla("backup", "verify", "backup").err
    assert "is an incomplete backup" in ottla("storage", "verify", "backup").err


def test_a_stopped_broker_is_not_changed_and_its_times_are_kept(ottla, original):
    before = tree(original)
    assert ottla("backup", "create", "backup", "--data", str(original)).code == 0
    assert tree(original) == before
    assert Path("backup", SEGMENT).stat().st_nlink == 1
    assert sys.platform == "win32" or Path("backup").stat().st_mode & 0o777 == 0o700
    os.utime(Path("backup", SEGMENT), (1, 1))  # as an object store loses it
    assert ottla("backup", "restore", "backup", "--data", "restored").code == 0
    assert Path("restored", SEGMENT).stat().st_mtime == pytest.approx((original / SEGMENT).stat().st_mtime, abs=0.01)


@pytest.mark.parametrize("words", [["verify"], ["restore", "--data", "restored"], ["restore", "--in-place"]], ids=str)
def test_every_changed_missing_and_extra_file_is_named(ottla, backup, words):
    (backup / SEGMENT).write_bytes((backup / SEGMENT).read_bytes().replace(b"entry", b"other"))
    (backup / "meta.properties").write_text("")
    (backup / "ledger-0/partition.metadata").unlink()
    (backup / ".kafka_cleanshutdown").touch()
    (backup / "other-0").mkdir()
    (backup / "lost+found").mkdir()
    result = ottla("backup", words[0], "backup", *words[1:], "--json")
    assert result.code == 1
    assert {one["path"]: one["problem"].split(":")[0] for one in json.loads(result.out)["findings"]} == {
        f"backup/{SEGMENT}": "has changed",
        "backup/meta.properties": "has changed",
        "backup/ledger-0/partition.metadata": "is missing",
        "backup/.kafka_cleanshutdown": "is not in the manifest",
        "backup/other-0": "is not in the manifest",
    }
    assert (backup / "ottla-backup.json").exists()


@pytest.mark.slow
def test_a_failed_restore_is_refused_by_a_broker_and_can_be_repeated(ottla, backup):
    intact = (backup / SEGMENT).read_bytes()
    (backup / SEGMENT).write_bytes(intact[::-1])
    assert ottla("backup", "restore", "backup", "--data", "restored").code == 1
    assert "restored is an incomplete restore" in refused(command("restored"))[1]
    (backup / SEGMENT).write_bytes(intact)
    assert ottla("backup", "restore", "backup", "--data", "restored").code == 0


@pytest.mark.parametrize(
    ("change", "message"),
    [
        ({"time_ms": 1, "checksum": ""}, "its checksum does not match"),
        ({"version": 2}, "has version 2 (expected 1)"),
        ({"files": {"../outside": {"size_bytes": 0, "modified_ms": 0, "sha256": ""}}}, "'../outside' is invalid"),
        ({"files": []}, "is corrupt"),
    ],
    ids=["checksum", "version", "path", "type"],
)
def test_an_invalid_manifest_is_refused(ottla, backup, change, message):
    fields = json.loads((backup / "ottla-backup.json").read_text())
    del fields["checksum"]
    fields |= change
    (backup / "ottla-backup.json").write_text(json.dumps({"checksum": manifest._checksum(fields)} | fields))
    result = ottla("backup", "restore", "backup", "--data", "restored")
    assert (result.code, Path("restored").exists()) == (1, False)
    assert message in result.err


@pytest.mark.slow
def test_nothing_writes_into_a_backup(ottla, backup, original):
    before = tree(backup)
    assert "`ottla backup restore`" in refused(command(backup))[1]
    assert "`ottla backup restore`" in ottla("storage", "repair", "backup").err
    assert "`ottla backup restore`" in ottla("backup", "restore", "backup", "--snapshot").err
    assert "backup is not empty" in ottla("backup", "create", "backup", "--data", str(original)).err
    assert "inside the backup" in ottla("backup", "restore", "backup", "--data", "backup/data").err
    assert ottla("storage", "verify", "backup").code == 0
    assert tree(backup) == before


@pytest.mark.parametrize("name", ["nightly-2026-05-04", "20260504", "notes.txt"])
@pytest.mark.parametrize("kind", ["backup", "restore"])
def test_a_repeated_command_keeps_what_was_stored_beside_its_leftovers(ottla, backup, original, kind, name):
    shutil.copytree(backup, "place")
    Path("place/ottla-backup-state").write_text(f"incomplete {kind}\n")
    stored = Path("place", name)
    stored.write_text("mine") if stored.suffix else shutil.copytree(backup, stored)
    before = tree(Path("place"))
    words = (
        ["create", "place", "--data", str(original)] if kind == "backup" else ["restore", "backup", "--data", "place"]
    )
    assert f"place is not empty (it has {name})" in ottla("backup", *words).err
    assert tree(Path("place")) == before
    stored.unlink() if stored.suffix else shutil.rmtree(stored)
    assert ottla("backup", *words).code == 0


def test_a_restore_does_not_overwrite_data_but_clears_what_rm_leaves(ottla, backup, original):
    shutil.copytree(original, "data")
    before = tree(Path("data"))
    assert "data is not empty" in ottla("backup", "restore", "backup", "--data", "data").err
    assert tree(Path("data")) == before
    for path in Path("data").glob("[!.]*"):
        shutil.rmtree(path) if path.is_dir() else path.unlink()
    Path("data/.kafka_cleanshutdown").touch()
    assert ottla("backup", "restore", "backup", "--data", "data").code == 0
    assert not Path("data/.kafka_cleanshutdown").exists()


@pytest.mark.slow
@pytest.mark.parametrize("way", ["copy", "--in-place", "--snapshot"])
def test_a_restored_copy_does_not_start_without_its_retention(ottla, backup, original, way):
    if way != "copy":
        shutil.copytree(backup if way == "--in-place" else original, "restored")
    result = ottla("backup", "restore", *(["backup", "--data", "restored"] if way == "copy" else ["restored", way]))
    assert f"which had {FOREVER}" in result.err
    assert f"-o {FOREVER}" in refused(command("restored"))[1]


@pytest.mark.slow
def test_each_restore_of_a_backup_hands_out_new_producer_ids_and_keeps_old_records(ottla, backup):
    ids = []
    for directory, retention in (("first", "log.retention.ms=-1"), ("second", "log.retention.hours=9999")):
        assert ottla("backup", "restore", "backup", "--data", directory).code == 0
        with started(directory, retention) as broker, sync.Admin(broker.address) as admin:
            with sync.Producer(broker.address) as producer:
                producer.send("ledger", b"new")
            (producers,) = admin.replicas.producers([TopicPartition("ledger", 0)]).values()
            ids.append(max(one.producer_id for one in producers))
            assert values(broker.address, "ledger") == [b"entry", b"new"]
        assert not Path(directory, "ottla-backup-state").exists()
    assert 1_000_000_000 < ids[0] < ids[1]


def test_all_log_directories_are_needed_and_the_properties_name_them(ottla):
    settings = {"log.dirs": "a,b", "metadata.log.dir": "meta"}
    Path("server.properties").write_text("".join(f"{name}={value}\n" for name, value in settings.items()))
    with broker_in_thread(settings) as broker, sync.Admin(broker.address) as admin:
        admin.create_topic("wide", partitions=4)
    for incomplete in ("a,b", "a,meta", "a,a/.,meta"):
        assert "list each once" in ottla("backup", "create", "backup", "--data", incomplete).err
    assert ottla("backup", "create", "backup", "server.properties").code == 0
    Path("backup/ottla-backup-state").write_text("incomplete backup\n")  # as if it was killed at the very end
    assert ottla("backup", "create", "backup", "server.properties").code == 0
    assert "backup/1 is a backup" in ottla("storage", "repair", "backup/1").err
    assert "has 3 log directories, but 1 were given" in ottla("backup", "restore", "backup", "--data", "c").err
    assert json.loads(ottla("backup", "restore", "backup", "--in-place", "--json").out)["data"] == [
        f"backup/{number}" for number in range(3)
    ]
    settings = {"log.dirs": "backup/0,backup/1", "metadata.log.dir": "backup/2"}
    with broker_in_thread(settings) as broker, sync.Producer(broker.address) as producer:
        assert producer.send("wide", b"x", partition=3).offset == 0


def test_an_offline_partition_is_copied_as_it_is_and_named(ottla, original):
    shutil.copytree(original, "data")
    corrupt = Path("data", SEGMENT).read_bytes().replace(b"entry", b"other")
    Path("data", SEGMENT).write_bytes(corrupt)
    with started("data", FOREVER):
        result = ottla("backup", "create", "backup", "--data", "data", "--json")
    assert (result.code, json.loads(result.out)["offline_partitions"]) == (1, ["ledger-0"])
    assert Path("backup", SEGMENT).read_bytes() == corrupt
    assert Path("backup/ledger-0/corrupt").exists()
    assert not Path("data/.ottla-last-backup").exists()


def test_wrong_directories_are_refused_before_anything_is_written(ottla, original):
    Path("cache").mkdir()
    Path("cache/ottla-cluster-cache").touch()
    for backup, data, message in (
        ("backup", "nowhere", "nowhere has no meta.properties"),
        ("backup", "cache", "see docs/cluster/backup.md"),
        (f"{original}/nightly", str(original), "choose another place"),
    ):
        result = ottla("backup", "create", backup, "--data", data)
        assert (result.code, os.path.exists(backup)) == (1, False)
        assert message in result.err
    assert "ottla-backup.json is missing" in ottla("backup", "verify", str(original)).err


@pytest.mark.skipif(sys.platform == "win32" or os.geteuid() != 0, reason="needs root")
def test_root_restores_for_the_owner_of_the_directory(ottla, backup):
    os.mkdir("data")
    os.chown("data", 61234, 61235)
    assert ottla("backup", "restore", "backup", "--data", "data").code == 0
    assert {(path.stat().st_uid, path.stat().st_gid) for path in Path("data").rglob("*")} == {(61234, 61235)}
