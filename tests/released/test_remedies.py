"""The remedies in the changelog's upgrade steps restore what they promise."""

import sys

import pytest

from ottla.client import GroupSettings, TopicPartition, sync

PARTITION = TopicPartition("orders", 0)
WAIT_MS = 60_000


@pytest.fixture
def orders(ottla_broker):
    """Five records, of which the group has committed two."""
    ottla_broker.create_topic(PARTITION.topic, partitions=1)
    for value in "abcde":
        ottla_broker.produce(PARTITION.topic, value)
    with sync.Consumer(ottla_broker.address, group="billing") as consumer:
        consumer.commit({PARTITION: 2})
    return ottla_broker


def read_one(broker, prepare=lambda consumer: None, *, enable_auto_commit=True, **options):
    """Return the offset of the first record after `assign`, and the group's offset after closing."""
    group = GroupSettings(group_id="billing", enable_auto_commit=enable_auto_commit)
    with sync.Consumer(broker.address, group=group, auto_offset_reset="earliest") as consumer:
        consumer.assign_topics(PARTITION.topic, **options)
        prepare(consumer)
        first = consumer.next_record(WAIT_MS).offset
        consumer.assign([PARTITION], **options)
        assert consumer.next_record(WAIT_MS).offset == first + 1
    with sync.Admin(broker.address) as admin:
        return first, admin.groups.committed("billing")[PARTITION].offset


@pytest.mark.parametrize(("resume", "expected"), [(False, (0, 2)), (True, (2, 4))], ids=["0.3.0", "0.4.0"])
def test_resume_selects_the_start_and_the_commits_of_either_release(orders, caplog, resume, expected):
    assert read_one(orders, resume=resume) == expected
    assert not caplog.messages


@pytest.mark.parametrize(("enable_auto_commit", "expected"), [(True, (2, 4)), (False, (2, 2))])
def test_assign_without_resume_uses_the_groups_offsets(orders, caplog, enable_auto_commit, expected):
    assert read_one(orders, enable_auto_commit=enable_auto_commit) == expected
    assert not caplog.messages


@pytest.mark.parametrize(
    ("seek", "first"), [(sync.Consumer.seek_to_beginning, 0), (sync.Consumer.seek_to_committed, 2)]
)
def test_assign_does_not_warn_where_the_releases_agree(orders, caplog, seek, first):
    assert read_one(orders, seek, enable_auto_commit=False) == (first, 2)
    assert not caplog.messages


def test_seek_to_end_starts_an_assigned_consumer_where_latest_did(orders):
    group = GroupSettings(group_id="billing", enable_auto_commit=False)
    with sync.Consumer(orders.address, group=group, auto_offset_reset="latest") as consumer:
        consumer.assign([PARTITION])
        consumer.seek_to_end()
        assert consumer.position(PARTITION) == 5


@pytest.mark.parametrize(("commits", "offset"), [(False, 2), (True, 3)])
def test_a_commit_keeps_the_last_record_when_the_program_exits(orders, commits, offset):
    with pytest.raises(SystemExit), sync.Consumer(orders.address, group="billing") as consumer:
        consumer.subscribe(PARTITION.topic)
        assert consumer.next_record(WAIT_MS).offset == 2
        if commits:
            consumer.commit()
        sys.exit()
    with sync.Admin(orders.address) as admin:
        assert admin.groups.committed("billing")[PARTITION].offset == offset
