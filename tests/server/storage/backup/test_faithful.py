"""A restored broker shows its clients all that the original showed, however the backup was taken."""

import json
import shutil
import socket
import time
from contextlib import contextmanager
from pathlib import Path

import pytest

from ottla.client import ProducerSettings, TopicPartition, sync
from tests.cli.harness import Ottla
from tests.server.dialects.jafka import harness as jafka
from tests.support.acls import AS_SUPER_USER
from tests.support.polling import wait_until
from tests.support.ports import find_free_port
from tests.support.process import SECONDS, started

SETTINGS = {
    **AS_SUPER_USER,
    "offsets.topic.num.partitions": 2,
    "transaction.state.log.num.partitions": 2,
    "share.coordinator.state.topic.num.partitions": 1,
    "group.initial.rebalance.delay.ms": 0,
    "log.initial.task.delay.ms": 0,
    "log.retention.check.interval.ms": 100,
    "log.cleaner.backoff.ms": 100,
    "ottla.jafka.flush.messages": 1,
}
TOPICS = {
    "rolled": {"segment.ms": "1"},
    "trimmed": {},
    "expired": {"retention.ms": "1"},
    "compacted": {"cleanup.policy": "compact", "segment.ms": "1", "min.cleanable.dirty.ratio": "0"},
    "atomic": {"segment.ms": "1"},
    "jafka": {"ottla.format": "jafka"},
    "queue": {},
    "recreated": {},
}
COMMANDS = (
    "topics list",
    "groups list",
    "groups describe billing workers",
    "acls list",
    "quotas list",
    "users list",
    "configs get group workers",
    "configs get broker default",
    *(f"configs get topic {topic}" for topic in TOPICS),
    *(f"consume {topic} --until end --committed" for topic in TOPICS),
    "consume atomic --until end -X isolation.level=read_uncommitted",
)


@pytest.fixture
def ottla(capsys, monkeypatch, tmp_path):
    """Runs a command that must succeed, and returns its output."""
    monkeypatch.chdir(tmp_path)
    harness = Ottla(capsys, monkeypatch)

    def run(line):
        result = harness(*line.split())
        assert result.code == 0, f"{line}: {result.err}"
        return result.out

    return run


@contextmanager
def serving(directories):
    """Yield the broker's address, and the port of its Jafka listener."""
    port = find_free_port()
    settings = SETTINGS | {"listeners": f"PLAINTEXT://127.0.0.1:0,JAFKA://127.0.0.1:{port}"}
    with started(directories, *(f"{name}={value}" for name, value in settings.items())) as broker:
        yield broker.address, port


def ask_jafka(port, request):
    with socket.create_connection(("127.0.0.1", port), SECONDS) as connection, connection.makefile("rb") as file:
        connection.sendall(request)
        return file.read(int.from_bytes(file.read(4)))


def fetch_mirror(port, *, last):
    """Return what Jafka's clients get of `trimmed`, once that ends with this value."""
    request = jafka.fetch("trimmed", 0, 0)
    wait_until(lambda: ask_jafka(port, request).endswith(jafka.message(last)))
    return ask_jafka(port, request)


def make_history(ottla, address, jafka_port):
    """The log of `expired` loses all its segments, so that only a snapshot still knows its producer."""
    with sync.Admin(address) as admin, sync.Producer(address) as producer:
        admin.create_topic("recreated")
        producer.send("recreated", b"of the deleted topic")
        admin.delete_topic("recreated")
        for topic, configs in TOPICS.items():
            admin.create_topic(topic, configs=configs)
        admin.call(lambda one: one.users.set_scram_password("ann", "secret"))
    with (
        sync.Admin(address) as admin,
        sync.Producer(address) as producer,
        sync.Producer(address, settings=ProducerSettings(enable_idempotence=False)) as plain,
    ):
        first_ms = int(time.time() * 1000) - 1000
        for number in range(4):
            plain.send("jafka", b"%d" % number)
            for topic in [topic for topic in TOPICS if topic != "jafka"]:
                producer.send(topic, b"%d" % number, key=b"key", timestamp_ms=first_ms + 10 * number)
        # Jafka's clients get a mirror of this log. If it were converted again after the trim, its offsets would differ.
        fetch_mirror(jafka_port, last=b"3")
        admin.delete_records({TopicPartition("trimmed", 0): 2})
        admin.groups.commit("billing", {TopicPartition("rolled", 0): 3, TopicPartition("trimmed", 0): 1})
    for line in (
        "acls add ann read --topic rolled",
        "quotas set --user ann producer_byte_rate=1000000",
        "configs set broker default log.retention.ms=999999999",
        "configs set group workers share.auto.offset.reset=earliest",
        "consume queue --share-group workers --count 3",
    ):
        ottla(f"{line} -b {address}")
    wait_until(lambda: [path.name for path in Path().glob("*/expired-0/*.log")] == [f"{4:020}.log"])
    wait_until(lambda: len(ottla(f"consume compacted --until end -b {address}").splitlines()) == 2)


def leave_transactions(writer):
    for end in (writer.commit_transaction, writer.abort_transaction, writer.commit_transaction, lambda: None):
        writer.begin_transaction()
        writer.send("atomic", b"in a transaction")
        end()


def view(ottla, address, jafka_port):
    """Return all that a client can see, except what a restore changes on purpose: leader epochs and new ids."""
    found = {line: ottla(f"{line} --json -b {address}").splitlines() for line in COMMANDS}
    found = {line: [json.loads(document) for document in documents] for line, documents in found.items()}
    for topic in ("jafka", "trimmed"):
        found[f"Jafka's end of {topic}"] = ask_jafka(jafka_port, jafka.offsets(topic, 0, -1))
        found[f"Jafka's fetch from {topic}"] = ask_jafka(jafka_port, jafka.fetch(topic, 0, 0))
    keys = [TopicPartition(topic, 0) for topic in TOPICS]
    with sync.Admin(address) as admin:
        found["producers"] = admin.replicas.producers(keys)
        (writer,) = [one for one in found["producers"].pop(TopicPartition("atomic", 0)) if one.coordinator_epoch >= 0]
        found["writer"] = writer.producer_id, writer.producer_epoch, writer.txn_start_offset
        found["transaction"] = admin.transactions.describe("writer")
        for name, timestamp in {"start": -2, "end": -1, "newest": -3, "first by time": 1}.items():
            offsets = admin.list_offsets(dict.fromkeys(keys, timestamp))
            found |= {f"{name} of {key}": one.offset for key, one in offsets.items()}
    return found


@pytest.mark.slow
def test_a_restored_broker_shows_all_that_the_original_showed(ottla):
    settings = ProducerSettings(transactional_id="writer", transaction_timeout_ms=900_000)
    with serving("a,b") as (address, jafka_port), sync.Producer(address, settings=settings) as writer:
        make_history(ottla, address, jafka_port)
        leave_transactions(writer)
        ottla("backup create of-a-running-broker --data a,b")
        for name in "ab":  # nothing writes now, so this is what a kill leaves
            shutil.copytree(name, f"killed/{name}", ignore=shutil.ignore_patterns(".lock"))
        writer.abort_transaction()  # as the first start after a restore does
        expected = view(ottla, address, jafka_port)
    ottla("backup create of-a-killed-broker --data killed/a,killed/b")
    assert expected["producers"][TopicPartition("expired", 0)]
    assert (
        expected["consume atomic --until end --committed"]
        != expected["consume atomic --until end -X isolation.level=read_uncommitted"]
    )
    assert expected["Jafka's fetch from jafka"].endswith(jafka.message(b"3"))

    ottla("backup restore of-a-running-broker --data first,second")
    ottla("backup restore of-a-killed-broker --in-place")
    for directories in ("first,second", "of-a-killed-broker/0,of-a-killed-broker/1"):
        with serving(directories) as (address, jafka_port), sync.Producer(address) as producer:
            assert view(ottla, address, jafka_port) == expected, directories
            producer.send("trimmed", b"next")  # the mirror must go on from where it was, and repeat nothing
            continued = expected["Jafka's fetch from trimmed"] + jafka.message(b"next")
            assert fetch_mirror(jafka_port, last=b"next") == continued, directories
