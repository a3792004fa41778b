"""A trim or a reset changes exactly what was selected, and nothing on the strength of a lookup that has failed."""

import pytest

from ottla.client import ProducerSettings, TopicPartition, sync
from tests.cli.harness import Ottla

A0, A1, B0 = TopicPartition("a", 0), TopicPartition("a", 1), TopicPartition("b", 0)
SIZES = {A0: 3, A1: 2, B0: 3}


@pytest.fixture
def admin(ottla_broker):
    """The group `g` has read one record of each partition."""
    ottla_broker.create_topic("a", partitions=2)
    ottla_broker.create_topic("b", partitions=1)
    for key, size in SIZES.items():
        for _ in range(size):
            ottla_broker.produce(key.topic, "v", partition=key.partition)
    with sync.Admin(ottla_broker.address) as admin:
        admin.groups.commit("g", dict.fromkeys(SIZES, 1))
        yield admin


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch):
    harness = Ottla(capsys, monkeypatch)
    return lambda line: harness(*line.split(), "-b", ottla_broker.address)


def beginnings(admin):
    found = admin.list_offsets(dict.fromkeys(SIZES, -2))
    return [found[key].offset for key in SIZES]


def committed(admin):
    found = admin.groups.committed("g")
    return [found[key].offset for key in SIZES]


def test_a_trim_spares_the_partitions_that_are_not_selected(ottla, admin):
    assert ottla("topics trim a --before end --partition 1").code == 0
    assert beginnings(admin) == [0, 2, 0]


def test_an_offset_past_the_end_of_any_partition_deletes_nothing(ottla, admin):
    result = ottla("topics trim a --before 3")
    assert (result.code, beginnings(admin)) == (1, [0, 0, 0])
    assert "past the end of a-1" in result.err


def test_a_trim_before_the_end_includes_an_open_transaction(ottla, ottla_broker, admin):
    with sync.Producer(ottla_broker.address, settings=ProducerSettings(transactional_id="open")) as producer:
        with producer.transaction():
            producer.send("b", b"uncommitted")
            assert ottla("topics trim b --before end").code == 0
        assert beginnings(admin) == [0, 0, 4]


def test_a_trim_that_fails_in_one_partition_is_no_success(ottla, ottla_broker, admin):
    ottla_broker.faults.error("DeleteRecords", "UNKNOWN_SERVER_ERROR", topic="a", partition=1)
    result = ottla("topics trim a --before end")
    assert (result.code, beginnings(admin)) == (1, [3, 0, 0])
    assert "a-1" in result.err


def test_a_reset_of_one_topic_spares_the_groups_other_topics(ottla, admin):
    assert ottla("groups reset g --to end --topic b").code == 0
    assert committed(admin) == [1, 1, 3]


@pytest.mark.parametrize("line", ["topics trim a --before end", "groups reset g --to end", "groups reset g --to start"])
def test_nothing_changes_while_the_offsets_of_one_partition_are_unknown(ottla, ottla_broker, admin, line):
    fault = ottla_broker.faults.error("ListOffsets", "UNKNOWN_SERVER_ERROR", topic="a", partition=1)
    assert ottla(line).code == 1
    fault.remove()
    assert (beginnings(admin), committed(admin)) == ([0, 0, 0], [1, 1, 1])


def test_a_group_that_cannot_be_described_is_not_taken_for_a_new_one(ottla, ottla_broker, admin):
    for request in ("ConsumerGroupDescribe", "DescribeGroups"):
        ottla_broker.faults.error(request, "UNKNOWN_SERVER_ERROR")
    assert ottla("groups reset g --to end").code == 1
    assert committed(admin) == [1, 1, 1]
