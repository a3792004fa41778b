"""Data directories as operators arrange them: mounts, links, copies and stray files."""

import asyncio
import errno
import json
import logging
import os
import shutil
from pathlib import Path

import pytest
from click.testing import CliRunner

from ottla.cli.registry import cli
from ottla.client.sync import Admin, Consumer, Producer
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.errors import KafkaStorageError
from ottla.model import TopicId, TopicPartition
from ottla.server.server import Server, StartError
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.logdir.directory import parse_meta_properties
from ottla.testing.cluster import broker_in_thread
from tests.server.storage.disks import FaultyDisk
from tests.server.storage.harness import TOPIC_ID, TP, LogHarness, start_manager
from tests.support.batches import writable_batch
from tests.support.polling import wait_until

OTHER_ID = TopicId(b"\x07" * 16)
COMPACTED = LogConfig(cleanup_policy=("compact",), internal_segment_bytes=100, min_cleanable_dirty_ratio=0.0)
STRAY_FILES = ["gc.log", "2024.log", "1.snapshot", "notes.tmp", "a", "a.swap", "old.jafka", f"._{0:020d}.log"]


def serve(data, **settings):
    return broker_in_thread({"log.dirs": str(data), **settings})


def startup_error(data):
    async def start():
        await Server(
            BrokerConfig.from_properties({"log.dirs": str(data), "listeners": "PLAINTEXT://127.0.0.1:0"})
        ).start()

    with pytest.raises(StartError) as raised:
        asyncio.run(start())
    return str(raised.value)


def read_all(broker):
    with Consumer(broker.address) as consumer:
        consumer.assign([TP])
        consumer.seek_to_beginning()
        return [consumer.next_record(30_000).value for _ in range(consumer.end_offsets([TP])[TP])]


def contents(directory):
    return {path: path.read_bytes() for path in directory.rglob("*") if path.is_file()}


def problems(directory):
    result = CliRunner().invoke(cli, ["storage", "verify", "--json", str(directory)], catch_exceptions=False)
    found = [f"{Path(one['path']).name}: {one['problem']}" for one in json.loads(result.stdout)]
    assert result.exit_code == bool(found)
    return found


def warnings(caplog):
    return [record.getMessage() for record in caplog.records if record.levelno >= logging.WARNING]


def append(manager, count):
    for _ in range(count):
        manager.begin_append(TP, writable_batch(b"value", key=b"key"), 0)


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """A topic with five records in segments at offsets 0, 2 and 4."""
    path = tmp_path_factory.mktemp("original")
    with serve(path) as broker, Admin(broker.address) as admin, Producer(broker.address) as producer:
        admin.create_topic("t", configs={"internal.segment.bytes": "150"})
        for _ in range(5):
            producer.send("t", b"v")
    return path


@pytest.fixture
def data(original, tmp_path):
    return shutil.copytree(original, tmp_path / "data")


@pytest.mark.parametrize(
    ("name", "text"),
    [
        ("log-start-offset-checkpoint", "{}"),
        ("log-start-offset-checkpoint", "0\n{}"),
        ("log-start-offset-checkpoint", "0\n1\nt 0 {}"),
        ("meta.properties", "{}"),
        ("meta.properties", "version=1\nnode.id=1\ncluster.id=a\ndirectory.id={}"),
        ("meta.properties", "version={}"),
        ("__cluster_metadata-0/quorum-state", '{{"data_version":"{}"}}'),
    ],
)
@pytest.mark.parametrize("filler", ["\0", "\x1b", "7"])
def test_a_start_that_a_damaged_small_file_stops_says_little_and_names_verify(data, name, text, filler):
    (data / name).write_text(text.format(filler * 5000))
    message = startup_error(data).replace(str(data), "")
    assert (name in message, "run `ottla storage verify`" in message) == (True, True), message
    assert message.isprintable() and len(message) < 300, message
    verified = CliRunner().invoke(cli, ["storage", "verify", str(data)], catch_exceptions=False)
    assert (verified.exit_code, "run `ottla storage repair`" in verified.stderr) == (1, True)


def test_a_corrupt_identity_can_be_rewritten_from_what_verify_says(data):
    path = data / "meta.properties"
    old = parse_meta_properties(path.read_text(), path.name)
    path.write_bytes(bytes(100))
    assert "rewrite it with version=1 and its cluster.id, node.id and directory.id" in problems(data)[0]
    known = f"version=1\ncluster.id={old.cluster_id}\nnode.id={old.node_id}\n"
    path.write_text(known)
    directory_id = problems(data)[0].rpartition("expects ")[2]
    path.write_text(f"{known}directory.id={directory_id}\n")
    assert problems(data) == []
    with serve(data) as broker:
        assert len(read_all(broker)) == 5


def test_the_parents_of_a_new_directory_are_synced(tmp_path):
    files = FaultyDisk()

    async def start():
        settings = {
            "log.dirs": f"{tmp_path}/a/b/data/",
            "metadata.log.dir": f"{tmp_path}/c/meta",
            "listeners": "PLAINTEXT://127.0.0.1:0",
        }
        server = Server(BrokerConfig.from_properties(settings), filesystem=files)
        await server.start()
        at_startup = set(map(Path, files.paths("sync_directory")))
        await server.stop()
        return at_startup

    assert asyncio.run(start()) >= {tmp_path, tmp_path / "a", tmp_path / "a/b", tmp_path / "c"}


def add_strays(data):
    for name in ("lost+found", ".snapshot", ".Trash-1000", "@eaDir"):
        (data / name).mkdir(parents=True)
    for name in ("backup-2024", "do-not-delete", ".DS_Store"):
        (data / name).write_text("x")
    for partition in data.glob("*-0"):
        (partition / "lost+found").mkdir()
        for name in STRAY_FILES:
            (partition / name).write_text("x")


def test_a_fresh_volume_is_formatted(tmp_path, caplog):
    add_strays(tmp_path)
    with serve(tmp_path):
        assert (tmp_path / "meta.properties").exists()
    assert warnings(caplog) == []


def test_stray_files_survive_recovery_and_the_tools(data):
    add_strays(data)
    (data / "t-00").mkdir()
    (data / ".kafka_cleanshutdown").unlink()
    strays = {path for path, content in contents(data).items() if content == b"x"}
    assert problems(data) == []
    assert CliRunner().invoke(cli, ["storage", "info", str(data)]).exit_code == 0
    with serve(data) as broker:
        assert read_all(broker) == [b"v"] * 5
    assert strays <= contents(data).keys()


@pytest.mark.parametrize("has_checkpoint", [True, False])
def test_a_missing_partition_is_offline_if_it_is_known_to_have_had_records(data, caplog, has_checkpoint):
    shutil.rmtree(data / "t-0")
    if not has_checkpoint:
        (data / "recovery-point-offset-checkpoint").unlink()
    (problem,) = problems(data)
    assert problem.startswith("t-0: the partition directory is missing")
    assert CliRunner().invoke(cli, ["storage", "repair", str(data)]).exit_code == 1
    with serve(data):
        assert (
            any("t-0 is missing, and had records below offset 5" in one for one in warnings(caplog)) is has_checkpoint
        )
    assert (data / "t-0").exists() is not has_checkpoint


@pytest.mark.parametrize(
    ("pattern", "problem", "logged"),
    [
        ("*", "ends at offset 0 (expected at least 5)", "all records below offset 5 are missing"),
        ("*4.*", "ends at offset 4 (expected at least 5)", "offsets 4 to 4 are missing"),
        ("*0.log", "records from offset 0 are missing", "offsets 0 to 1 are missing"),
        ("*2.*", "records from offset 2 are missing", "offsets 2 to 3 are missing"),
    ],
)
def test_missing_segments_are_reported(data, caplog, pattern, problem, logged):
    for path in (data / "t-0").glob(pattern):
        path.unlink()
    (found,) = problems(data)
    assert problem in found
    with serve(data, **{"log.initial.task.delay.ms": "0"}):
        wait_until(lambda: logged in caplog.text)


@pytest.mark.parametrize(
    ("pattern", "remaining"),
    [
        ("*", []),
        ("*0.*", [2, 3, 4]),
        ("*0.log", [2, 3, 4]),
        ("*2.log", [0, 1, 4]),
        ("*2.*", [0, 1, 4]),
        ("*4.log", [0, 1, 2, 3]),
    ],
)
def test_a_missing_segment_is_not_reported_again_once_it_is_given_up(data, caplog, pattern, remaining):
    for path in (data / "t-0").glob(pattern):
        path.unlink()
    assert CliRunner().invoke(cli, ["storage", "repair", str(data), "--give-up-missing"]).exit_code == 1
    assert problems(data) == []
    caplog.clear()
    with serve(data) as broker, Consumer(broker.address) as consumer:
        consumer.assign([TP])
        consumer.seek_to_beginning()
        assert [record.offset for batch in consumer.batches(until_end=True) for record in batch.records] == remaining
    assert warnings(caplog) == []


def test_a_missing_segment_can_be_put_back_after_a_plain_repair(data):
    segment = data / f"t-0/{2:020d}.log"
    saved = segment.read_bytes()
    segment.unlink()
    repaired = CliRunner().invoke(cli, ["storage", "repair", str(data)])
    assert repaired.exit_code == 1
    assert "--give-up-missing" in repaired.output

    segment.write_bytes(saved)
    with serve(data) as broker, Consumer(broker.address) as consumer:
        consumer.assign([TP])
        consumer.seek_to_beginning()
        offsets = [record.offset for batch in consumer.batches(until_end=True) for record in batch.records]
    assert offsets == [0, 1, 2, 3, 4]


def test_a_repaired_log_is_not_reported_as_incomplete(data):
    os.truncate(data / f"t-0/{2:020d}.log", 80)
    assert CliRunner().invoke(cli, ["storage", "repair", str(data)]).exit_code == 1
    assert problems(data) == []


def test_each_of_several_directories_is_verified_alone(tmp_path):
    one, two = tmp_path / "one", tmp_path / "two"
    with serve(f"{one},{two}") as broker, Admin(broker.address) as admin:
        admin.create_topic("t", partitions=2)
        admin.create_topic("deleted", partitions=2)
        admin.delete_topic("deleted")
        with Producer(broker.address) as producer:
            producer.send("t", b"value", partition=1)
    assert problems(one) == problems(two) == []
    shutil.rmtree(two / "t-1")
    assert problems(two) == ["t-1: the partition directory is missing; it had records up to offset 1"]


def test_verify_writes_nothing(data):
    (data / ".lock").unlink()
    before = contents(data)
    assert problems(data) == []
    assert contents(data) == before


@pytest.mark.parametrize("is_torn", [False, True])
def test_a_hard_linked_backup_stays_intact_and_unlocked(data, tmp_path, is_torn):
    if is_torn:
        (data / ".kafka_cleanshutdown").unlink()
        with (data / f"t-0/{4:020d}.log").open("ab") as file:
            file.write(b"torn")
    backup = shutil.copytree(data, tmp_path / "backup", copy_function=os.link)
    before = contents(backup)
    with serve(data) as broker, Producer(broker.address) as producer:
        producer.send("t", b"new")
        assert problems(backup) == []
        assert LocalFileSystem().lock(str(data / ".lock")) is None
    assert contents(backup) == before
    with serve(data) as broker:
        assert read_all(broker) == [*[b"v"] * 5, b"new"]
    assert (data / f"t-0/{0:020d}.log").stat().st_nlink == 2


@pytest.mark.parametrize("name", ["data", "data/t-0"])
def test_a_broken_link_fails_startup(data, tmp_path, name):
    shutil.rmtree(tmp_path / name)
    (tmp_path / name).symlink_to(tmp_path / "unmounted")
    assert "broken symbolic link" in startup_error(data)


def test_one_directory_under_two_names(data, tmp_path):
    (tmp_path / "link").symlink_to(data)
    assert "the same directory" in startup_error(f"{data},{tmp_path}/link")
    with serve(f"{data}/", **{"metadata.log.dir": f"{tmp_path}/link"}) as broker:
        assert len(read_all(broker)) == 5


def link(path, target):
    path.rename(target)
    path.symlink_to(os.path.relpath(target, path.parent))


ARRANGEMENTS = {
    "linked log directory": lambda root: link(root / "one", root / "disk"),
    "linked partition": lambda root: link(root / "one/t-0", root / "disk"),
    "hard links": lambda root: shutil.copytree(root / "one", root / "backup", copy_function=os.link),
    "stray files": lambda root: add_strays(root / "one"),
}


@pytest.mark.slow
@pytest.mark.parametrize("moves", [False, True])
@pytest.mark.parametrize("arrangement", ARRANGEMENTS)
def test_the_life_of_a_topic(tmp_path, caplog, arrangement, moves):
    properties = {"log.dirs": f"{tmp_path}/one,{tmp_path}/two/"}
    manager = start_manager(tmp_path, properties=properties)
    manager.create(TP, TOPIC_ID, COMPACTED)
    append(manager, 2)
    manager.close()
    ARRANGEMENTS[arrangement](tmp_path)
    backup = contents(tmp_path / "backup")

    kept = LogHarness(tmp_path, properties=properties)
    manager = kept.manager
    manager.create(TP, TOPIC_ID, COMPACTED)
    append(manager, 3)
    size = manager.size_bytes(TP)
    kept.advance(31)
    assert manager.size_bytes(TP) == size * 2 / 5
    if moves:
        manager.directory_admin.move_to_directory(TP, f"{tmp_path}/two")
        kept.advance(1)
        assert (tmp_path / f"two/t-0/{4:020d}.log").exists()
    manager.delete(TP)
    manager.create(TP, OTHER_ID, COMPACTED)
    append(manager, 1)
    kept.advance(61)
    assert manager.offsets(TP).log_end_offset == 1
    manager.close()

    assert len({path.resolve() for path in tmp_path.rglob("0*.log*") if path not in backup}) == 1
    assert not list(tmp_path.glob("*/t-0.*"))
    assert contents(tmp_path / "backup") == backup
    assert warnings(caplog) == []


def test_deleting_a_link_keeps_other_files_and_a_target_that_is_linked_again(data, tmp_path):
    link(data / "t-0", tmp_path / "disk")
    (data / "t-0/notes").write_text("x")
    (data / "old").symlink_to(tmp_path / "disk")
    before = contents(tmp_path / "disk")
    LocalFileSystem().remove_tree(str(data / "old"))
    assert contents(tmp_path / "disk") == before
    LocalFileSystem().remove_tree(str(data / "t-0"))
    assert list(contents(tmp_path / "disk")) == [tmp_path / "disk/notes"]


def with_unrenamable_partition(directory, code):
    files = FaultyDisk()
    files.faults.error = code
    files.faults.fails = lambda call, path: call == "rename" and not path.endswith(".tmp")
    manager = start_manager(directory, filesystem=files)
    manager.create(TP, TOPIC_ID, LogConfig())
    append(manager, 2)
    return manager


def test_a_partition_on_its_own_mount_is_emptied(tmp_path):
    manager = with_unrenamable_partition(tmp_path, errno.EBUSY)
    (tmp_path / "t-0/lost+found").mkdir()
    manager.delete(TP)
    assert [path.name for path in (tmp_path / "t-0").iterdir()] == ["lost+found"]
    manager.create(TP, OTHER_ID, LogConfig())
    assert manager.offsets(TP).log_end_offset == 0
    manager.close()


def test_a_log_that_could_not_be_deleted_is_not_served_to_a_new_topic(tmp_path):
    manager = with_unrenamable_partition(tmp_path, errno.EACCES)
    with pytest.raises(KafkaStorageError):
        manager.delete(TP)
    with pytest.raises(KafkaStorageError):
        manager.create(TP, OTHER_ID, LogConfig())
    with pytest.raises(KafkaStorageError, match="deleted topic"):
        manager.offsets(TP)
    manager.close()


def test_topics_do_not_share_a_directory_on_a_case_insensitive_volume(data):
    manager = start_manager(data)
    if not (data / "T-0").exists():
        (data / "T-0").symlink_to("t-0")
    before = contents(data / "t-0")
    with pytest.raises(KafkaStorageError, match="differ only in case"):
        manager.create(TopicPartition("T", 0), OTHER_ID, LogConfig())
    assert contents(data / "t-0") == before
    manager.close()


def test_the_offsets_of_a_deleted_topic_are_not_reported_as_lost_by_its_successor(data, caplog):
    (data / "t-0" / "partition.metadata").unlink()
    (data / "t-0").rename(data / f"t-0.{'ab' * 16}-delete")
    (data / ".kafka_cleanshutdown").unlink()
    with serve(data):
        (warning,) = warnings(caplog)
    assert "creation was interrupted" in warning


def test_startup_drops_a_deleted_topics_offsets_before_its_directory(data):
    checkpoint = data / "recovery-point-offset-checkpoint"
    checkpoint.write_text("0\n2\nt 0 5\ngone 0 9\n")
    (data / f"gone-0.{'ab' * 16}-delete").mkdir()
    (data / ".kafka_cleanshutdown").unlink()
    with serve(data):
        assert checkpoint.read_text() == "0\n1\nt 0 5\n"
