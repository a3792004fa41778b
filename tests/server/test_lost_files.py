"""Lost files, as the broker and the commands `storage` and `backup` see them."""

import json
import shutil
import subprocess
import sys
from functools import partial

import pytest
from click.testing import CliRunner

from ottla.cli.registry import cli
from ottla.client import TopicPartition, sync
from ottla.errors import CorruptMessage
from ottla.server.storage.fs.file_names import INVENTORY
from tests.released.history import MissingHistory, extract
from tests.support.polling import wait_until
from tests.support.process import command, serving, started

pytestmark = pytest.mark.slow

EAGER = ("log.initial.task.delay.ms=0", "log.retention.check.interval.ms=100", "log.cleaner.backoff.ms=100")
FIRST, SECOND = TopicPartition("t", 0), TopicPartition("t", 1)


def ottla(*words):
    return CliRunner().invoke(cli, list(map(str, words)), catch_exceptions=False)


def offsets_of(address, partition):
    with sync.Consumer(address) as consumer:
        consumer.assign([partition])
        consumer.seek_to_beginning()
        return [record.offset for batch in consumer.batches(until_end=True) for record in batch.records]


def remove_segment(directory, base_offset):
    for path in directory.glob(f"{base_offset:020}.*"):
        path.unlink()


@pytest.fixture(scope="module")
def original(tmp_path_factory):
    """The log directories `a` and `b`. Each has one partition, with five records in the segments 0, 2 and 4."""
    root = tmp_path_factory.mktemp("original")
    with started(f"{root}/a,{root}/b") as broker:
        with sync.Admin(broker.address) as admin, sync.Producer(broker.address) as producer:
            admin.create_topic("t", partitions=2, configs={"internal.segment.bytes": "150"})
            for partition in [0, 1] * 5:
                producer.send("t", b"v", key=b"k", partition=partition)
        assert broker.stop() == 0
    assert [path.name for path in sorted(root.glob("b/t-1/*.log"))] == [f"{one:020}.log" for one in (0, 2, 4)]
    return root


@pytest.fixture
def data(original, tmp_path, monkeypatch):
    shutil.copytree(original, tmp_path, dirs_exist_ok=True)
    monkeypatch.chdir(tmp_path)
    return tmp_path


@pytest.mark.parametrize("state", ["stopped", "killed", "running", "running and read"])
@pytest.mark.parametrize("base_offset", [0, 2])
def test_each_check_fails_at_a_gap_in_the_directory_without_the_metadata(data, base_offset, state):
    remove_segment(data / "b/t-1", base_offset)
    create = partial(ottla, "backup", "create", "nightly", "--data", "a,b")
    if state == "stopped":
        created = create()
    else:
        with started("a,b") as broker:
            if state == "running and read":
                with pytest.raises(CorruptMessage):
                    offsets_of(broker.address, SECOND)
            created = None if state == "killed" else create()
            broker.kill()
        created = created or create()
    checks = (
        created,
        ottla("backup", "verify", "nightly"),
        *(ottla("storage", "verify", x) for x in ("b", "nightly/1")),
    )
    for checked in checks:
        assert checked.exit_code == 1
        assert f"t-1/{base_offset:020}.log: records from offset {base_offset} are missing" in checked.output
    assert ottla("storage", "verify", "a").exit_code == 0

    assert ottla("backup", "restore", "nightly", "--data", "c,d").exit_code == 1
    with started("c,d") as broker:
        assert offsets_of(broker.address, FIRST) == [0, 1, 2, 3, 4]
        with pytest.raises(CorruptMessage):
            offsets_of(broker.address, SECOND)


def test_a_lost_directory_is_not_created_again_and_can_be_put_back(data):
    (data / "b/t-1").rename(data / "saved")
    for _ in range(2):
        with started("a,b") as broker:
            assert "b/t-1 is missing, and had records below offset 5. The partition is offline" in broker.output
            assert offsets_of(broker.address, FIRST) == [0, 1, 2, 3, 4]
            assert ottla("backup", "create", data / "nightly", "--data", "a,b").exit_code == 1
            shutil.rmtree(data / "nightly")
            assert broker.stop() == 0
    assert not (data / "b/t-1").exists()
    (data / "saved").rename(data / "b/t-1")
    with started("a,b") as broker:
        assert offsets_of(broker.address, SECOND) == [0, 1, 2, 3, 4]


@pytest.mark.parametrize("has_started", [False, True])
def test_a_directory_that_is_given_up_goes_on_behind_its_lost_offsets(data, has_started):
    shutil.rmtree(data / "b/t-1")
    if has_started:
        with started("a,b"):
            pass
    for options in ((), ("--give-up-missing", "--dry-run")):
        assert ottla("storage", "repair", "b", *options).exit_code == 1
        assert not (data / "b/t-1").exists()
    assert "lost offsets 0 to 4" in ottla("storage", "repair", "b", "--give-up-missing").output
    assert ottla("storage", "verify", "b").exit_code == 0
    with started("a,b") as broker, sync.Producer(broker.address) as producer:
        producer.send("t", b"new", partition=1)
        assert offsets_of(broker.address, SECOND) == [5]


def test_a_topic_with_a_lost_directory_can_be_deleted_and_created_again(data):
    shutil.rmtree(data / "b/t-1")
    with started("a,b") as broker, sync.Admin(broker.address) as admin, sync.Producer(broker.address) as producer:
        admin.delete_topic("t")
        admin.create_topic("t", partitions=2)
        producer.send("t", b"new", partition=1)
        assert offsets_of(broker.address, SECOND) == [0]


def test_a_repair_of_one_segment_does_not_accept_the_loss_of_another(data):
    remove_segment(data / "b/t-1", 0)
    segment = data / f"b/t-1/{2:020}.log"
    segment.write_bytes(segment.read_bytes()[:-1] + b"!")
    assert "lost offset 3" in ottla("storage", "repair", "b").output
    assert "records from offset 0 are missing" in ottla("storage", "verify", "b").stdout
    ottla("storage", "repair", "b", "--give-up-missing")
    assert ottla("storage", "verify", "b").exit_code == 0
    with started("a,b") as broker:
        assert offsets_of(broker.address, SECOND) == [2, 4]


@pytest.fixture(scope="module")
def old_release(tmp_path_factory):
    """The command `ottla` of the last release that kept no inventories."""
    root = tmp_path_factory.mktemp("release")
    try:
        extract("0.14.0", root, "src")
    except MissingHistory as error:
        pytest.skip(str(error))
    return ["env", f"PYTHONPATH={root}/src", sys.executable, "-m", "ottla"]


@pytest.mark.parametrize("end", ["stop", "kill"])
@pytest.mark.parametrize(
    "settings",
    [("retention.bytes=1",), ("cleanup.policy=compact", "min.cleanable.dirty.ratio=0")],
    ids=["retention", "compaction"],
)
def test_what_a_release_without_inventories_has_deleted_since_is_no_loss(data, old_release, settings, end):
    inventory = (data / "b/t-1" / INVENTORY).read_bytes()
    first_segments = [data / f"{log}/{0:020}.log" for log in ("a/t-0", "b/t-1")]
    sizes = [path.stat().st_size for path in first_segments]
    with serving(command("a,b", *EAGER, program=old_release)) as broker:
        assert ottla("configs", "set", "topic", "t", *settings, "--force", "-b", broker.address).exit_code == 0
        wait_until(lambda: all(offsets_of(broker.address, one)[0] for one in (FIRST, SECOND)))
        wait_until(lambda: sizes != [path.stat().st_size if path.exists() else 0 for path in first_segments])
        subprocess.run([*old_release, "backup", "create", "theirs", "--data", "a,b"], check=True)
        kept = offsets_of(broker.address, SECOND)
        getattr(broker, end)()
    assert (data / "b/t-1" / INVENTORY).read_bytes() == inventory
    assert ottla("backup", "create", "ours", "--data", "a,b").exit_code == 0
    for check in ("storage verify a", "storage verify b", "backup verify theirs", "backup verify ours"):
        assert ottla(*check.split()).exit_code == 0, check
    for _ in range(2):
        with started("a,b") as broker:
            assert offsets_of(broker.address, SECOND) == kept
            assert "missing" not in broker.output
            assert broker.stop() == 0
    assert ottla("storage", "verify", "b").exit_code == 0


def test_a_release_without_inventories_repairs_and_restores_data_that_has_them(data, old_release):
    assert ottla("backup", "create", "nightly", "--data", "a,b").exit_code == 0
    subprocess.run([*old_release, "backup", "restore", "nightly", "--data", "c,d"], check=True)
    (data / f"d/t-1/{2:020}.log").unlink()
    subprocess.run([*old_release, "storage", "repair", "d", "--give-up-missing"], check=False)
    with started("c,d") as broker:
        assert offsets_of(broker.address, SECOND) == [0, 1, 4]


def test_the_gaps_of_an_erasure_and_of_its_mirror_are_no_loss(tmp_path):
    configs = {"cleanup.policy": "compact", "internal.segment.bytes": "150"}
    with started(tmp_path / "source", *EAGER) as source, started(tmp_path / "target") as target:
        with sync.Admin(source.address) as admin, sync.Producer(source.address) as producer:
            admin.create_topic("t", configs=configs)
            for key in (b"ann", b"bob", b"bob", b"bob", b"cat", b"dan"):
                producer.send("t", b"v", key=key)
        assert ottla("topics", "erase", "t", "--key", "bob", "-b", source.address).exit_code == 0
        copied = ottla("mirror", "run", "--source", source.address, "--until", "end", "-b", target.address)
        assert copied.exit_code == 0
        assert (source.stop(), target.stop()) == (0, 0)
    for directory in (tmp_path / "source", tmp_path / "target"):
        assert ottla("storage", "verify", directory).exit_code == 0
        with started(directory) as broker:
            assert offsets_of(broker.address, FIRST)[:3] == [0, 4, 5]


def test_a_queue_gets_the_jobs_before_a_gap_and_the_others_once_they_are_back(data):
    def take(count):
        taken = ottla("consume", "t", "--share-group", "g", "--json", "--count", count, "-b", broker.address)
        return sorted(json.loads(line)["offset"] for line in taken.stdout.splitlines())

    segments = [data / f"{log}/{2:020}.log" for log in ("a/t-0", "b/t-1")]
    saved = {path: path.read_bytes() for path in segments}
    for path in segments:
        path.unlink()
    with started("a,b") as broker:
        reset = ottla("groups", "reset", "g", "--share", "--topic", "t", "--to", "start", "-b", broker.address)
        assert reset.exit_code == 0
        assert take(4) == [0, 0, 1, 1]
        assert broker.stop() == 0
    for path, content in saved.items():
        path.write_bytes(content)
    with started("a,b") as broker:
        assert take(6) == [2, 2, 3, 3, 4, 4]
