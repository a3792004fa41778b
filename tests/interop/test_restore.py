"""Clients that keep running through a restore continue at the right place, or fail loudly."""

import subprocess
from contextlib import ExitStack, closing, suppress
from itertools import product

import pytest

from ottla.client import TopicPartition, sync
from tests.interop.brokers import KafkaBroker
from tests.interop.clients.survivors import CLIENT_ERRORS, ConfluentSurvivors, JavaSurvivors, OurSurvivors
from tests.support.polling import wait_until
from tests.support.process import OTTLA, started

pytestmark = [pytest.mark.soak, pytest.mark.timeout(400)]

SETTINGS = (
    "offsets.topic.num.partitions=1",
    "transaction.state.log.num.partitions=1",
    "group.initial.rebalance.delay.ms=0",
)
SAVED, LOST, NEW = (
    [f"{word}{number}" for number in range(count)] for word, count in (("saved", 2), ("lost", 3), ("new", 5))
)
READ_TOPICS = ("short", "regrown")
"""When the clients return, `short` ends below their position, and `regrown` above it."""
CONSUMERS = {
    "-".join(one): one for one in product(("classic", "consumer", "assign"), READ_TOPICS, ("commits", "polls"))
}


def ottla(*words):
    return subprocess.run([*OTTLA, *words], check=True, capture_output=True, text=True).stdout.split()


def write(address, topics, values):
    with sync.Producer(address) as producer:
        for topic, value in product(topics, values):
            producer.send(topic, value.encode())


def read(clients, values):
    """Poll until each consumer has returned all the values."""
    seen = {name: [] for name in CONSUMERS}

    def poll():
        behind = [name for name in CONSUMERS if not set(values) <= set(seen[name])]
        for name in behind:
            seen[name] += clients.poll(name)
        return not behind

    wait_until(poll, lambda: f"{values} in {seen}")


@pytest.mark.parametrize("kind", [JavaSurvivors, ConfluentSurvivors, OurSurvivors])
def test_clients_that_outlive_a_restore_skip_no_record_and_commit_no_half_transaction(kind, tmp_path):
    with ExitStack() as brokers:
        original = brokers.enter_context(started(tmp_path / "data", *SETTINGS))
        address = original.address
        with closing(kind(address)) as clients:
            work_until_the_backup(clients, address)
            ottla("backup", "create", tmp_path / "backup", "--data", tmp_path / "data")
            write(address, READ_TOPICS, LOST)
            read(clients, LOST)
            for name in ("open", "later", "idempotent"):
                clients.send(name, "debits")
            original.kill()
            ottla("backup", "restore", tmp_path / "backup", "--in-place")
            with started(tmp_path / "backup", *SETTINGS) as unseen:
                write(unseen.address, ["regrown"], NEW)
            brokers.enter_context(started(tmp_path / "backup", *SETTINGS, listen=address))
            check_consumers(clients, address)
            check_producers(clients, address)


def work_until_the_backup(clients, address):
    write(address, READ_TOPICS, SAVED)
    write(address, ["debits", "credits"], ["first"])
    for name, (mode, topic, _) in CONSUMERS.items():
        clients.consumer(name, mode, topic)
    read(clients, SAVED)
    for name in CONSUMERS:
        clients.commit(name)
    clients.producer("open", "transactional")
    clients.producer("later", "transactional")
    clients.producer("idempotent", "idempotent")
    for name in ("open", "idempotent"):
        clients.send(name, "debits")


def check_consumers(clients, address):
    with sync.Admin(address) as admin:
        for name, (mode, topic, first_call) in CONSUMERS.items():
            if first_call == "commits":
                for _ in range(2):  # after its first error, a client may commit as a non-member
                    with suppress(*CLIENT_ERRORS):
                        clients.commit(name)
                stored = admin.groups.committed(name)[TopicPartition(topic, 0)]
                assert stored.offset == len(SAVED) or mode == "assign", name
    write(address, ["short"], NEW)
    # Only a non-member can commit its lost position. The leader epoch in that commit leads its successor back.
    successor = ("--group", "assign-regrown-commits", "--until", "end")
    assert ottla("consume", "regrown", *successor, "-b", address) == NEW
    read(clients, NEW)


def check_producers(clients, address):
    with pytest.raises(CLIENT_ERRORS):
        clients.send("later", "credits")
    for name in ("open", "later"):
        with pytest.raises(CLIENT_ERRORS):
            clients.end(name)
    expected = ["first", "idempotent"]
    with suppress(*CLIENT_ERRORS):
        clients.send("idempotent", "debits")
        expected.append("idempotent")
    assert ottla("consume", "debits", "--committed", "--until", "end", "-b", address) == expected


def test_kafka_opens_a_directory_with_a_restore_mark(tmp_path):
    kafka = KafkaBroker(tmp_path)
    with started(kafka.data) as original:
        write(original.address, ["t"], SAVED)
    ottla("backup", "restore", kafka.data, "--snapshot")
    with started(kafka.data) as restored:
        restored.stop()
    kafka.start()
    try:
        write(kafka.address, ["t"], NEW)
        assert ottla("consume", "t", "--until", "end", "-b", kafka.address) == SAVED + NEW
    finally:
        kafka.stop()
