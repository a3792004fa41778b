"""The restores that people need, as the backup guide gives them: a backlog, one topic, and one log directory."""

import shlex
import shutil
import time
from pathlib import Path

import pytest

from ottla.acls import AclFilter
from ottla.client import IsolationLevel, ProducerSettings, TopicPartition, sync
from ottla.client.admin.configs import ConfigResource
from ottla.server.storage.backup.serving import complete_backup
from ottla.testing.clock import ManualClock
from tests.cli.harness import Ottla
from tests.support.acls import AS_SUPER_USER
from tests.support.pages import ROOT, left_to
from tests.support.polling import wait_until
from tests.support.process import OTTLA, serving, started

pytestmark = pytest.mark.slow

HOUR_MS = 3_600_000
SMALL = ("offsets.topic.num.partitions=1", "transaction.state.log.num.partitions=1")
NO_RETENTION_YET = "log.initial.task.delay.ms=600000"
EAGER = ("log.initial.task.delay.ms=0", "log.retention.check.interval.ms=100")


@pytest.fixture
def ottla(capsys, monkeypatch, tmp_path):
    monkeypatch.chdir(tmp_path)
    return Ottla(capsys, monkeypatch)


def commands_of(page, request):
    """Return the words of each command that a guide leaves to this test."""
    name = f"tests/cli/commands/test_backup_restores.py::{request.node.originalname}"
    blocks = left_to(ROOT / "docs/operations" / page, name)
    return [shlex.split(line) for block in blocks for line in block.text.splitlines()]


def records(address, topic, partition=0):
    """Return the committed values by offset."""
    key = TopicPartition(topic, partition)
    with sync.Admin(address) as admin:
        end = admin.list_offsets({key: -1})[key].offset
    committed = IsolationLevel.READ_COMMITTED
    with sync.Consumer(address, isolation_level=committed, auto_offset_reset="earliest") as consumer:
        consumer.assign([key])
        found = {}
        while consumer.position(key) < end:
            batch = consumer.next_batch(timeout_ms=100)
            found |= {record.offset: record.value for record in batch.records} if batch else {}
        return found


def positions(admin, group):
    return {str(key): one.offset for key, one in admin.groups.committed(group).items()}


def test_a_restored_record_keeps_the_time_that_it_had_left_at_the_backup(ottla, monkeypatch):
    backup_ms = int(time.time() * 1000) - 240 * HOUR_MS
    settings = ("log.retention.hours=2", *SMALL)
    with started("data", *settings, NO_RETENTION_YET) as broker, sync.Producer(broker.address) as producer:
        producer.send("young", b"kept", timestamp_ms=backup_ms - HOUR_MS)
        producer.send("old", b"expired", timestamp_ms=backup_ms - 3 * HOUR_MS)
    monkeypatch.setattr("ottla.cli.commands.backup.SystemClock", lambda: ManualClock(backup_ms))
    assert ottla("backup", "create", "nightly", "--data", "data").code == 0
    assert ottla("backup", "restore", "nightly", "--data", "restored").code == 0
    with started("restored", *settings, NO_RETENTION_YET):
        pass
    with started("restored", *settings, *EAGER) as broker:  # the pause outlasts the first start
        wait_until(lambda: "old-0: deleting" in broker.output)
        assert records(broker.address, "young") == {0: b"kept"}


def test_a_restored_broker_keeps_the_backlog_of_a_required_group(ottla):
    configs = {"retention.ms": str(HOUR_MS), "segment.ms": "1", "ottla.required.groups": "g"}
    with started("data", *SMALL, NO_RETENTION_YET) as broker:
        with sync.Admin(broker.address) as admin, sync.Producer(broker.address) as producer:
            admin.create_topic("jobs", configs=configs)
            for hours, value in ((3, b"finished"), (2, b"waiting")):
                producer.send("jobs", value, timestamp_ms=int(time.time() * 1000) - hours * HOUR_MS)
                producer.flush()
            admin.groups.commit("g", {TopicPartition("jobs", 0): 1})
        assert ottla("backup", "create", "nightly", "--data", "data").code == 0
    assert ottla("backup", "restore", "nightly", "--data", "restored").code == 0
    with started("restored", *SMALL, *EAGER) as broker:
        wait_until(lambda: "jobs-0: deleting" in broker.output and "'g' keeps records of jobs" in broker.output)
        assert records(broker.address, "jobs") == {1: b"waiting"}


def test_a_deleted_topic_is_not_promoted_while_its_retention_would_delete_the_records(ottla):
    with started("data", *SMALL, NO_RETENTION_YET) as live, sync.Admin(live.address) as admin:
        admin.create_topic("parcels", configs={"retention.ms": str(HOUR_MS)})
        with sync.Producer(live.address) as producer:
            producer.send("parcels", b"old", timestamp_ms=int(time.time() * 1000) - 2 * HOUR_MS)
        assert ottla("backup", "create", "nightly", "--data", "data").code == 0
        admin.delete_topic("parcels")
        topic = ("--topic", "parcels", "-b", live.address)
        with serving([*OTTLA, "serve", "--read-only", "nightly", "--listen", "127.0.0.1:0"]) as backup:
            assert ottla("mirror", "run", "--source", backup.address, "--until", "end", *topic).code == 0
            stopped = ottla("mirror", "promote", "--quiet-seconds", "0", *topic)
            assert stopped.code == 1
            remedy = shlex.split(stopped.err.split("`")[1])
            assert ottla(*remedy[1:], "-b", live.address).code == 0
            assert ottla("mirror", "promote", "--quiet-seconds", "0", *topic).code == 0
        assert records(live.address, "parcels") == {0: b"old"}


def test_a_deleted_topic_comes_back_into_the_running_broker(ottla, request):
    settings = (*SMALL, "log.retention.hours=-1", *(f"{name}={value}" for name, value in AS_SUPER_USER.items()))
    parcels, other = TopicPartition("parcels", 0), TopicPartition("other", 0)
    with (
        started("data", *settings) as live,
        sync.Admin(live.address) as admin,
        sync.Producer(live.address) as producer,
        sync.Producer(live.address, settings=ProducerSettings(transactional_id="packer")) as packer,
    ):
        admin.create_topic("parcels", partitions=2, configs={"max.message.bytes": "5000", "retention.bytes": "9000"})
        for value in (b"trimmed", b"one", b"two"):
            producer.send("parcels", value, partition=0)
            producer.send("other", value)
        admin.delete_records({parcels: 1})
        admin.groups.commit("billing", {parcels: 2, other: 1})
        admin.share_groups.alter_offsets("workers", {parcels: 2, other: 1})
        assert ottla("acls", "add", "User:ann", "read", "--topic", "parcels", "-b", live.address).code == 0
        with packer.transaction():
            packer.send("parcels", b"open at the backup", partition=0)
            assert ottla("backup", "create", "nightly", "--data", "data").code == 0
        admin.groups.commit("billing", {parcels: 5, other: 3})
        admin.share_groups.alter_offsets("workers", {other: 3})
        admin.delete_acls([AclFilter(*one) for one in admin.describe_acls()])
        admin.delete_topic("parcels")

        serve, copy, promote = commands_of("deleted-topic.md", request)
        with serving([*OTTLA, *serve[1:-1], "127.0.0.1:0"]) as backup:
            unnamed = ottla("mirror", "run", "--source", backup.address, "--until", "end", "-b", live.address)
            assert "name the topics to restore with --topic" in unnamed.err
            copied = ottla(*(word.replace(serve[-1], backup.address) for word in copy[1:]), "-b", live.address)
            assert copied.code == 0, copied.err
            assert ottla("configs", "set", "topic", "parcels", "retention.bytes=-1", "-b", live.address).code == 0
            promoted = ottla(*promote[1:], "-b", live.address, "--quiet-seconds", "0")
            assert promoted.code == 0, promoted.err
        assert "aborted the open transaction" in promoted.err
        assert "restart these topics' producers and consumers" in promoted.err

        with sync.Producer(live.address) as restarted:
            restarted.send("parcels", b"three", partition=0)
        assert records(live.address, "parcels") == {1: b"one", 2: b"two", 5: b"three"}
        assert records(live.address, "parcels", 1) == {}
        assert positions(admin, "billing") == {"parcels-0": 2, "other-0": 3}
        starts = {key: one.start_offset for key, one in admin.share_groups.offsets("workers").items()}
        assert starts == {parcels: 2, other: 3}
        assert admin.describe_acls() == []
        (configs,) = admin.describe_configs([ConfigResource.topic("parcels")]).values()
        assert (configs["max.message.bytes"].value, configs["retention.ms"].value) == ("5000", "-1")
        assert configs["retention.bytes"].value == "-1"  # as it was raised before the promotion
        assert producer.send("other", b"never stopped").offset == 3


def test_a_backup_of_several_directories_is_served_whole(ottla):
    """Served alone, its first directory has the other's partitions as empty ones, which a mirror would restore."""
    with started("a,b", *SMALL) as live, sync.Admin(live.address) as admin, sync.Producer(live.address) as producer:
        admin.create_topic("parcels", partitions=2)
        for partition in range(2):
            producer.send("parcels", b"one", partition=partition)
    assert ottla("backup", "create", "nightly", "--data", "a,b").code == 0
    for named in ("nightly/0", "nightly"):
        with serving([*OTTLA, "serve", "--read-only", named, "--listen", "127.0.0.1:0"]) as backup:
            assert [records(backup.address, "parcels", partition) for partition in range(2)] == [{0: b"one"}] * 2

    whole = [str(Path("nightly", name).resolve()) for name in "01"]
    assert complete_backup(["nightly/1/"]) == whole
    assert complete_backup(["nightly/1", "nightly/0"]) == ["nightly/1", "nightly/0"]
    assert complete_backup(["nightly/0", "b"]) == ["nightly/0", "b"]
    assert complete_backup(["a"]) == ["a"]
    shutil.rmtree("nightly/1")
    assert complete_backup(["nightly"]) == whole[:1]
    Path("nightly/ottla-backup.json").write_text("damaged")
    assert complete_backup(["nightly/0"]) == ["nightly/0"]


def test_a_deleted_topic_in_jafkas_format_is_copied_back(ottla, request):
    create, pipeline = commands_of("../reference/backups.md", request)
    consume, produce = pipeline[: pipeline.index("|")], pipeline[pipeline.index("|") + 1 :]
    values = {0: b"two\nlines", 1: b"\xff\0binary\r", 2: b""}
    with started("data") as live:
        assert ottla(*create[1:], "-b", live.address).code == 0
        with sync.Producer(live.address, settings=ProducerSettings(acks=1)) as producer:
            for value in values.values():
                producer.send("clicks", value, partition=1)
        assert ottla("backup", "create", "nightly", "--data", "data").code == 0
        with sync.Admin(live.address) as admin:
            admin.delete_topic("clicks")

        assert ottla(*create[1:], "-b", live.address).code == 0
        with serving([*OTTLA, "serve", "--read-only", "nightly", "--listen", "127.0.0.1:0"]) as backup:
            consumed = ottla(*(word.replace("127.0.0.1:19092", backup.address) for word in consume[1:]))
        Path("piped").write_text(consumed.out)
        produced = ottla(*produce[1:], "piped", "-b", live.address)
        assert produced.code == 0, produced.err
        assert records(live.address, "clicks", 1) == values


def test_a_backup_from_the_future_of_the_running_broker_is_refused(ottla):
    """The broker would issue the backup's producer ids again, and drop the new producers' records as duplicates."""
    with started("data"):
        pass
    shutil.copytree("data", "later")
    with started("later") as broker, sync.Producer(broker.address) as producer:
        producer.send("parcels", b"one")
    with (
        started("data") as live,
        serving([*OTTLA, "serve", "--read-only", "later", "--listen", "127.0.0.1:0"]) as later,
    ):
        result = ottla(
            "mirror", "run", "--source", later.address, "-t", "parcels", "--until", "end", "-b", live.address
        )
    assert result.code == 1
    assert "it is not from the target's past" in result.err


@pytest.mark.parametrize("directories", ["a,b", "b,a"], ids=["without the metadata", "with the metadata"])
def test_a_lost_log_directory_is_replaced_from_the_last_backup(ottla, request, directories):
    """A new directory's metadata is in the first of the list."""
    with started(directories, *SMALL) as broker, sync.Admin(broker.address) as admin:
        admin.create_topic("parcels", partitions=2)
        keys = [TopicPartition("parcels", number) for number in range(2)]
        with sync.Producer(broker.address) as producer:
            for value in (b"backed up", b"later"):
                for key in keys:
                    producer.send("parcels", value, partition=key.partition)
                if value == b"backed up":
                    assert ottla("backup", "create", "nightly", "--data", "a,b").code == 0
        admin.groups.commit("billing", dict.fromkeys(keys, 2))
    kept, lost = sorted(keys, key=lambda key: Path("b", str(key)).exists())
    assert Path("a/__consumer_offsets-0").exists() == (directories == "a,b")
    shutil.rmtree("b")

    create, restore, _ = commands_of("../reference/backups.md", request)
    assert ottla(*create[1:]).code == 1
    assert Path("rest/0", str(kept)).exists()
    assert ottla(*restore[1:]).code == 0
    with started(directories, *SMALL) as broker, sync.Admin(broker.address) as admin:
        if directories == "a,b":
            assert ottla("groups", "reset", "billing", "--to", "+0", "--strict", "-b", broker.address).code == 0
            assert positions(admin, "billing") == {str(kept): 2, str(lost): 1}
        with sync.Producer(broker.address) as producer:
            for key in keys:
                producer.send("parcels", b"new", partition=key.partition)
        assert list(records(broker.address, *kept).values()) == [b"backed up", b"later", b"new"]
        assert list(records(broker.address, *lost).values()) == [b"backed up", b"new"]
