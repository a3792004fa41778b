"""A partition of `__consumer_offsets` that cannot be loaded: its groups have no coordinator, all others are served.

Each API responds as Apache Kafka 4.4.0 did, started on a partition with a bit turned in the length of a
batch: NOT_COORDINATOR wherever a group is named, and a ListGroups without these groups.
"""

import logging
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from ottla.errors import CorruptMessage, KafkaError, KafkaStorageError, NotCoordinator
from ottla.model import OFFSETS_TOPIC, TopicPartition
from ottla.server.broker.groups.classic.requests import LeavingMember, SyncRequest
from ottla.server.broker.groups.group import MemberClaim
from ottla.server.storage_interface import Shard, StateBatch
from tests.server.broker.groups.consumer_harness import ConsumerHarness, first_heartbeat
from tests.server.broker.groups.harness import PARTITIONS, GroupHarness, MemoryShards, load_shards
from tests.support.turns import start

LOST = "group-0"
"""Lives in partition 2."""
FINE = "group-1"
DAMAGED = Shard(OFFSETS_TOPIC, 2)
PROBLEM = "__consumer_offsets-2 cannot be loaded: its file, byte 71: the batch fails its checksum"
A_DAY_SECONDS = 24 * 3600


class DamagedShards(MemoryShards):
    """State shards of which one is corrupt at its end, until it is repaired."""

    def __init__(self) -> None:
        super().__init__()
        self.is_damaged = False

    def load(self, shard: Shard) -> Iterator[StateBatch]:
        yield from super().load(shard)
        if self.is_damaged and shard == DAMAGED:
            raise KafkaStorageError(PROBLEM) from CorruptMessage()


def committed_harness(make: Callable[..., GroupHarness] = GroupHarness) -> GroupHarness:
    """A coordinator in whose groups something was committed, restarted when one shard had become corrupt."""
    store = DamagedShards()
    before = make(store)
    assert [before.coordinator.shards.partition_of(group_id) for group_id in (LOST, FINE)] == [2, 3]
    for group_id in (LOST, FINE):
        assert before.commit(("t", 0, 7), group_id=group_id) == [None]
    store.is_damaged = True
    return make(store, before.clock)


def sync(harness: GroupHarness, responses: list[Any]) -> None:
    harness.coordinator.sync(
        SyncRequest(
            group_id=LOST,
            member_id="m",
            group_instance_id=None,
            generation_id=1,
            protocol_type=None,
            protocol_name=None,
            assignments={},
        ),
        lambda outcome: responses.append(outcome.error),
    )


GROUP_REQUESTS: dict[str, Callable[[GroupHarness, list[Any]], object]] = {
    "JoinGroup": lambda harness, responses: responses.append(harness.member(group_id=LOST).join().joined.error),
    "SyncGroup": sync,
    "DeleteGroups": lambda harness, responses: responses.extend(harness.delete_group(LOST)),
    "ConsumerGroupHeartbeat": lambda harness, responses: start(
        harness.coordinator.consumer_heartbeat(first_heartbeat(LOST)), responses.append, responses.append
    ),
}
RAISED: dict[str, Callable[[GroupHarness], object]] = {
    "Heartbeat": lambda harness: harness.coordinator.heartbeat(LOST, "m", None, 1),
    "LeaveGroup": lambda harness: start(harness.coordinator.leave(LOST, [LeavingMember("m", None)]), print),
    "OffsetCommit": lambda harness: harness.commit(("t", 0, 8), group_id=LOST),
    "OffsetDelete": lambda harness: start(harness.coordinator.delete_offsets(LOST, [TopicPartition("t", 0)]), print),
    "OffsetFetch": lambda harness: harness.coordinator.check_offset_fetch(LOST, MemberClaim()),
    "OffsetFetch of one": lambda harness: harness.coordinator.committed_offset(LOST, TopicPartition("t", 0)),
    "OffsetFetch of all": lambda harness: harness.coordinator.committed_offsets(LOST),
    "DescribeGroups": lambda harness: harness.coordinator.describe_classic(LOST),
    "ConsumerGroupDescribe": lambda harness: harness.coordinator.describe_consumer(LOST),
}


@pytest.mark.parametrize("api", GROUP_REQUESTS)
def test_requests_to_groups_of_a_corrupt_shard_get_not_coordinator(api: str) -> None:
    responses: list[KafkaError | None] = []
    GROUP_REQUESTS[api](committed_harness(ConsumerHarness), responses)
    assert [type(response) for response in responses] == [NotCoordinator]


@pytest.mark.parametrize("api", RAISED)
def test_lookups_in_a_corrupt_shard_raise_not_coordinator_with_the_cause(api: str) -> None:
    with pytest.raises(NotCoordinator, match="__consumer_offsets-2 could not be loaded"):
        RAISED[api](committed_harness(ConsumerHarness))


def test_groups_of_other_partitions_are_served() -> None:
    harness = committed_harness()
    assert (
        harness.coordinator.shards.partition_count
    )  # FindCoordinator names this broker, for these groups as for the others
    assert harness.states() == {FINE: "Empty"}
    assert [group.group_id for group in harness.coordinator.list_groups()] == [FINE]
    assert harness.committed(FINE) == {("t", 0): 7}
    assert harness.commit(("t", 0, 8), group_id=FINE) == [None]
    (member,) = harness.stable_group(1, group_id=FINE)
    assert member.leave() is None
    assert harness.delete_group(FINE) == [None]


def test_a_corrupt_shard_is_logged_once_with_its_cause(caplog: pytest.LogCaptureFixture) -> None:
    harness = committed_harness()
    load_shards(harness.coordinator, PARTITIONS)  # as with every change of topics
    (line,) = caplog.records
    assert line.levelno == logging.ERROR
    assert line.getMessage().startswith(PROBLEM)
    assert "no coordinator" in line.getMessage()


def test_nothing_is_appended_to_a_corrupt_shard() -> None:
    """Neither expiry nor a topic's deletion may write tombstones, so that a repair finds every record."""
    harness = committed_harness()
    before = list(harness.store.batches[DAMAGED])
    harness.coordinator.forget_topics(["t"])
    harness.advance(30 * A_DAY_SECONDS)
    harness.coordinator.shards.close()
    assert harness.store.batches[DAMAGED] == before
    assert len(harness.store.batches[Shard(OFFSETS_TOPIC, 3)]) > 1


def test_a_restart_after_the_repair_restores_the_groups() -> None:
    harness = committed_harness()
    assert isinstance(harness.store, DamagedShards)
    harness.store.is_damaged = False
    assert harness.restart().committed(LOST) == {("t", 0): 7}


def test_members_loaded_before_the_corruption_get_no_session_timers() -> None:
    store = DamagedShards()
    before = GroupHarness(store)
    before.stable_group(2, group_id=LOST)
    store.is_damaged = True
    after = before.restart()
    expiry_only = len(GroupHarness().timers)
    assert len(after.timers) == expiry_only - 1  # each loaded shard has its own
