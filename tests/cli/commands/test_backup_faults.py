"""`ottla backup` with a damaged source or an odd destination: only a backup that is whole and sent is a success."""

import errno
import json
import os
import shutil
import sys
from pathlib import Path

import pytest

from ottla.client import sync
from ottla.server.storage.backup.create import BackupWriter
from ottla.server.storage.backup.files import LocalBackupFiles
from tests.cli.harness import Ottla
from tests.server.dialects.jafka import harness as jafka
from tests.support.polling import wait_until
from tests.support.process import started

FIRST, ACTIVE = f"orders-0/{0:020}.log", f"orders-0/{2:020}.log"
LAST_BACKUP = Path("data/.ottla-last-backup")
SEND = f"\"{sys.executable}\" -c \"import shutil; print(shutil.copytree('backup', 'far'))\""


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A stopped broker's directory, in which `orders` has three segments of one record."""
    directory = tmp_path_factory.mktemp("original")
    with started(directory, "log.segment.bytes=1048576") as broker:
        with sync.Producer(broker.address) as producer:
            for topic in ("orders", "orders", "orders", "other"):
                producer.send(topic, b"order" * 120_000)
        broker.stop()
    return directory


@pytest.fixture
def ottla(capsys, monkeypatch, tmp_path, original):
    monkeypatch.chdir(tmp_path)
    shutil.copytree(original, "data")
    return Ottla(capsys, monkeypatch)


def overwrite(name, data=bytes(4096), position=5000):
    with Path("data", name).open("r+b") as file:
        file.seek(position)
        file.write(data)


def create(ottla, *words, data="data"):
    return ottla("backup", "create", "backup", "--data", data, *words)


def named(result):
    return [one["path"].removeprefix("backup/") for one in json.loads(result.out)["findings"]]


def check_damage_is_named_and_the_rest_is_sent(ottla, name):
    created = create(ottla, "--send", SEND, "--json")
    assert created.code == 1
    assert name in named(created)
    assert not LAST_BACKUP.exists()
    verified = ottla("backup", "verify", "backup", "--json")
    assert (verified.code, named(verified)) == (1, named(created))
    restored = ottla("backup", "restore", "far", "--data", "restored")
    assert (restored.code, f"far/{name}: " in restored.err) == (1, True)
    other = f"other-0/{0:020}.log"
    assert Path("restored", other).read_bytes() == Path("data", other).read_bytes()


def fail_reads(monkeypatch, name):
    """The error has no file name, like that of a bad sector."""
    open_read_only = LocalBackupFiles.open_read_only

    class BadFile:
        def pread(self, *_):
            raise OSError(errno.EIO, os.strerror(errno.EIO))

        def close(self):
            pass

    def open_badly(self, path):
        return BadFile() if path.endswith(name) else open_read_only(self, path)

    monkeypatch.setattr(LocalBackupFiles, "open_read_only", open_badly)


@pytest.mark.slow
def test_only_a_backup_that_was_sent_renews_the_time_of_the_last_one(ottla):
    with started("data"):
        failed = create(ottla, "--send", "exit 3")
        assert (failed.code, LAST_BACKUP.exists()) == (1, False)
        assert "exit code 3, so the backup has not left the host" in failed.err
        shutil.rmtree("backup")
        sent = create(ottla, "--send", SEND, "--json")
    assert (sent.code, named(sent), LAST_BACKUP.exists()) == (0, [], True)
    assert ottla("backup", "verify", "far").code == 0


@pytest.mark.skipif(sys.platform == "win32", reason="cmd.exe has no pipefail")
@pytest.mark.parametrize(("source", "code"), [("backup", 0), ("missing", 1)])
def test_a_pipeline_that_sends_fails_with_any_of_its_commands(ottla, source, code):
    sent = create(ottla, "--send", f"tar -cf - {source} | cat > far.tar")
    assert (sent.code, LAST_BACKUP.exists()) == (code, code == 0)


def test_a_pipeline_that_no_shell_can_check_draws_a_warning(ottla, monkeypatch):
    monkeypatch.setattr("ottla.cli.backup_send._find_shell", lambda: None)
    sent = create(ottla, "--send", "echo | sort")
    assert (sent.code, "only the last command of a pipeline" in sent.err) == (0, True)


@pytest.mark.parametrize(("words", "directory"), [(["--data", "restored"], "restored"), (["--in-place"], "backup")])
def test_a_restored_backup_counts_as_the_last_one(ottla, words, directory):
    """The alert for an overdue backup would be silent on a rebuilt host whose nightly job was forgotten."""
    time_ms = json.loads(create(ottla, "--json").out)["time_ms"]
    assert ottla("backup", "restore", "backup", *words).code == 0
    assert Path(directory, LAST_BACKUP.name).stat().st_mtime_ns == time_ms * 1_000_000


def test_nothing_is_sent_if_no_backup_was_written(ottla):
    assert create(ottla, "--send", "mkdir far", data="nowhere").code == 1
    assert not Path("far").exists()
    assert create(ottla, "--send", "").code == 2


@pytest.mark.slow
@pytest.mark.parametrize(
    ("name", "harm"),
    [
        pytest.param(FIRST, lambda: overwrite(FIRST), id="zeroed sector"),
        pytest.param(ACTIVE, lambda: overwrite(ACTIVE), id="zeroed sector in the active segment"),
        pytest.param(FIRST, lambda: overwrite(FIRST, (7).to_bytes(8), 0), id="offset beyond the next segment"),
        pytest.param("orders-0/corrupt", lambda: Path("data/orders-0/corrupt").touch(), id="marked by the broker"),
        pytest.param(FIRST, lambda: os.truncate(f"data/{FIRST}", 5000), id="truncated"),
        pytest.param(FIRST, lambda: os.remove(f"data/{FIRST}"), id="segment removed"),
        pytest.param("orders-0", lambda: os.truncate(f"data/{ACTIVE}", 0), id="end lost"),
        pytest.param("orders-0", lambda: shutil.rmtree("data/orders-0"), id="partition removed"),
    ],
)
def test_damage_in_a_stopped_broker_is_named(ottla, name, harm):
    harm()
    check_damage_is_named_and_the_rest_is_sent(ottla, name)


@pytest.mark.skipif(sys.platform == "win32", reason="symbolic links need a privilege")
def test_a_partition_that_links_to_a_lost_disk_is_named(ottla):
    shutil.rmtree("data/orders-0")
    Path("data/orders-0").symlink_to("../lost-disk")
    check_damage_is_named_and_the_rest_is_sent(ottla, "orders-0")


def test_a_corrupt_metadata_snapshot_is_named(ottla):
    newest = max(Path("data").glob("__cluster_metadata-0/*.checkpoint")).relative_to("data").as_posix()
    overwrite(newest, b"rot", position=70)
    check_damage_is_named_and_the_rest_is_sent(ottla, newest)


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="changes files that the broker has open")
@pytest.mark.parametrize("fault", ["corrupt", "unsynced and corrupt", "unreadable", "partition removed"])
def test_damage_in_a_running_broker_is_named(ottla, monkeypatch, fault):
    with started("data") as broker:
        name = FIRST
        if fault == "corrupt":
            overwrite(name)
        elif fault == "unsynced and corrupt":  # a restored broker would take it for a torn write, and truncate it
            with sync.Producer(broker.address) as producer:
                producer.send("orders", b"late" * 50)
            name = ACTIVE
            overwrite(name, bytes(100), Path("data", name).stat().st_size - 100)
        elif fault == "unreadable":
            fail_reads(monkeypatch, name)
        else:
            name = "orders-0"
            shutil.rmtree(f"data/{name}")
        check_damage_is_named_and_the_rest_is_sent(ottla, name)


def test_an_unreadable_segment_of_a_stopped_broker_is_named(ottla, monkeypatch):
    fail_reads(monkeypatch, FIRST)
    check_damage_is_named_and_the_rest_is_sent(ottla, FIRST)


def test_a_write_that_a_crash_interrupted_is_no_damage(ottla):
    Path("data/.kafka_cleanshutdown").unlink()
    with Path("data", ACTIVE).open("ab") as segment:
        segment.write((3).to_bytes(8) + (500).to_bytes(4) + bytes(30))
    assert create(ottla).code == 0
    assert ottla("backup", "verify", "backup").code == 0


@pytest.mark.slow
@pytest.mark.skipif(sys.platform == "win32", reason="removes a directory that the broker uses")
def test_the_rest_is_backed_up_after_the_loss_of_a_log_directory(ottla):
    def check_backup():
        assert "any that is lost" in create(ottla).err
        created = create(ottla, "--json", data="data,second")
        assert (created.code, named(created)) == (1, ["1"])
        shutil.rmtree("restored", ignore_errors=True)
        restored = ottla("backup", "restore", "backup", "--data", "restored/a,restored/b")
        assert "backup/1: is not in the backup: second has no meta.properties" in restored.err
        assert Path("restored/a", FIRST).read_bytes() == Path("data", FIRST).read_bytes()
        shutil.rmtree("backup")

    with started("data,second") as broker:
        with sync.Producer(broker.address) as producer:
            producer.send("doomed", b"record")
        shutil.rmtree("second")
        wait_until(lambda: "is lost" in broker.output)
        check_backup()
    check_backup()
    assert not LAST_BACKUP.exists()


def test_the_rest_is_backed_up_after_the_loss_of_the_directory_with_the_metadata(ottla):
    shutil.rmtree("data/__cluster_metadata-0")
    created = create(ottla, "--json", data="first,data")
    assert (created.code, named(created)) == (1, ["0"])
    assert Path("backup/1", FIRST).exists()


def test_each_file_is_synced_although_a_sync_of_the_volume_reports_success(ottla, monkeypatch):
    """As on FUSE, where it does nothing."""
    synced = set()
    monkeypatch.setattr("ottla.server.storage.backup.files._MANY_FILES", 1)
    monkeypatch.setattr(LocalBackupFiles, "sync_volume", lambda *_: True)
    for name in ("sync_file", "sync_directory"):
        monkeypatch.setattr(LocalBackupFiles, name, lambda _, path: synced.add(Path(path)))
    assert ottla("backup", "create", "new/place/backup", "--data", "data").code == 0
    written = {Path(), Path("new"), *Path("new").rglob("*")}
    assert {path.name for path in written - synced} == {".lock", "ottla-backup.json", "ottla-backup-state"}


def test_a_volume_that_ignores_case_is_refused_for_topics_that_differ_only_in_it(ottla, monkeypatch):
    if Path("data/Other-0").exists():
        pytest.skip("the broker's own volume ignores case")
    shutil.copytree("data/other-0", "data/Other-0")
    list_names = LocalBackupFiles.list
    monkeypatch.setattr(
        LocalBackupFiles,
        "list",
        lambda self, path: [name for name in list_names(self, path) if (path, name) != ("backup", "Other-0")],
    )
    result = create(ottla)
    assert result.code == 1
    assert "did not store backup/Other-0 under that name" in result.err


@pytest.mark.skipif(not os.path.exists("/dev/full"), reason="needs /dev/full")
@pytest.mark.parametrize("command", ["create", "restore"])
def test_a_full_destination_is_named(ottla, monkeypatch, command):
    assert create(ottla).code == 0
    open_file = LocalBackupFiles.open
    monkeypatch.setattr(LocalBackupFiles, "open", lambda self, *_, **__: open_file(self, "/dev/full"))
    words = ("small", "--data", "data") if command == "create" else ("backup", "--data", "small")
    result = ottla("backup", command, *words)
    assert result.code == 1
    assert result.err.startswith("ottla: small/")
    assert "No space left" in result.err


def test_files_of_several_chunks_are_copied_and_verified_whole(ottla, monkeypatch):
    monkeypatch.setattr("ottla.server.storage.backup.files.CHUNK_BYTES", 100_001)
    assert create(ottla).code == 0
    assert ottla("backup", "restore", "backup", "--data", "restored").code == 0
    assert Path("restored", FIRST).read_bytes() == Path("data", FIRST).read_bytes()
    overwrite(f"../backup/{FIRST}", b"\x7f", position=15)  # the leader epoch, which the batch's own checksum omits
    assert named(ottla("backup", "verify", "backup", "--json")) == [FIRST]


def copy_into_place(ottla, command):
    words = ("place", "--data", "data") if command == "create" else ("backup", "--data", "place")
    return ottla("backup", command, *words)


@pytest.mark.parametrize("command", ["create", "restore"])
def test_a_volume_that_loses_bytes_is_refused(ottla, monkeypatch, command):
    assert create(ottla).code == 0
    size = LocalBackupFiles.size
    monkeypatch.setattr(LocalBackupFiles, "size", lambda self, path: size(self, path) - (path == f"place/{FIRST}"))
    result = copy_into_place(ottla, command)
    assert (result.code, "choose another volume" in result.err) == (1, True)


@pytest.mark.parametrize(
    ("command", "directory"), [("create", "data"), ("restore", "place")], ids=["create", "restore"]
)
def test_no_broker_starts_on_a_directory_during_its_copy(ottla, monkeypatch, command, directory):
    def try_to_lock(self, path):
        if path.endswith(FIRST) and not locks:
            locks.append(self.lock(f"{directory}/.lock"))
        return open_read_only(self, path)

    assert create(ottla).code == 0
    open_read_only, locks = LocalBackupFiles.open_read_only, []
    monkeypatch.setattr(LocalBackupFiles, "open_read_only", try_to_lock)
    assert copy_into_place(ottla, command).code == 0
    assert locks == [None]


def test_a_repeated_command_keeps_a_brokers_data_beside_its_leftovers(ottla):
    shutil.copytree("data", "backup/1", ignore=shutil.ignore_patterns(".*"))
    for path in Path("backup/1").iterdir():
        if path.is_file() and path.name != "meta.properties":
            path.unlink()
    Path("backup/ottla-backup-state").write_text("incomplete backup\n")
    assert "backup is not empty (it has 1)" in create(ottla).err
    assert Path("backup/1", FIRST).exists()


def test_an_offline_partition_alone_fails_the_backup(ottla, monkeypatch):
    """After an I/O error, its files may look intact and still lack records."""
    seal = BackupWriter._seal
    monkeypatch.setattr(BackupWriter, "_seal", lambda writer: writer.offline.append("orders-0") or seal(writer))
    assert (create(ottla, "--send", SEND).code, LAST_BACKUP.exists()) == (1, False)


def test_a_crash_does_not_excuse_damage_to_what_was_synced(ottla):
    Path("data/.kafka_cleanshutdown").unlink()
    overwrite(FIRST)
    assert FIRST in named(create(ottla, "--json"))


def test_a_corrupt_message_in_jafkas_format_is_named(ottla):
    first, message = f"old-0/{0:020}.jafka", jafka.message(b"value")
    Path("data/old-0").mkdir()
    Path("data", first).write_bytes(message.replace(b"value", b"VALUE") + message)
    assert first in named(create(ottla, "--json"))
