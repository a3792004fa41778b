"""Requests for a group of another type get Kafka 4.4's errors, and records of unknown types are skipped."""

from collections.abc import Sequence

import pytest

from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.common.protocol.internal.group_records import GroupMetadataKey, GroupMetadataValue
from ottla.common.protocol.internal.share_group_records import (
    ShareGroupMemberMetadataKey,
    ShareGroupMemberMetadataValue,
    ShareGroupMetadataKey,
    ShareGroupMetadataValue,
)
from ottla.common.protocol.internal.streams_group_records import (
    StreamsGroupCurrentMemberAssignmentKey,
    StreamsGroupCurrentMemberAssignmentValue,
    StreamsGroupMemberMetadataKey,
    StreamsGroupMemberMetadataValue,
    StreamsGroupMetadataKey,
    StreamsGroupMetadataValue,
    StreamsGroupTargetAssignmentMetadataKey,
    StreamsGroupTargetAssignmentMetadataValue,
    StreamsGroupTopologyKey,
    StreamsGroupTopologyValue,
)
from ottla.common.protocol.schema import Message
from ottla.errors import (
    GroupIdNotFound,
    IllegalGeneration,
    InconsistentGroupProtocol,
    KafkaError,
    NonEmptyGroup,
    UnknownMemberId,
)
from ottla.model import OFFSETS_TOPIC, TopicPartition
from ottla.server.broker.groups.consumer.requests import HeartbeatOutcome
from ottla.server.broker.groups.group import MemberClaim
from ottla.server.broker.groups.offsets import CommittedOffset, offset_record
from ottla.server.broker.groups.shard import encode_group_record, tombstone
from ottla.server.storage_interface import Shard, StateBatch, StateRecord
from tests.server.broker.groups.consumer_harness import ConsumerHarness, first_heartbeat
from tests.server.broker.groups.harness import PARTITIONS, GroupHarness, MemoryShards
from tests.support.turns import start

GROUP = "g"
PARTITION = TopicPartition("t", 0)
DAY_SECONDS = 24 * 3600


def stored(key: Message, value: Message) -> StateRecord:
    return encode_group_record(CoordinatorRecord(key, value, 0))


def of_unknown_type(group_id: str = GROUP, record_type: int = 99) -> StateRecord:
    return StateRecord(
        record_type.to_bytes(2, "big") + len(group_id).to_bytes(2, "big") + group_id.encode(), b"\x00\x00?"
    )


SHARE_EMPTY = (stored(ShareGroupMetadataKey(group_id=GROUP), ShareGroupMetadataValue(epoch=4)),)
SHARE = (
    *SHARE_EMPTY,
    stored(ShareGroupMemberMetadataKey(group_id=GROUP, member_id="m"), ShareGroupMemberMetadataValue()),
)
STREAMS_EMPTY = (
    stored(StreamsGroupMetadataKey(group_id=GROUP), StreamsGroupMetadataValue(epoch=3, validated_topology_epoch=1)),
    stored(StreamsGroupTopologyKey(group_id=GROUP), StreamsGroupTopologyValue(epoch=1)),
    stored(
        StreamsGroupTargetAssignmentMetadataKey(group_id=GROUP),
        StreamsGroupTargetAssignmentMetadataValue(assignment_epoch=3),
    ),
)


def streams_member(member_epoch: int = 3, state: int = 1) -> tuple[StateRecord, ...]:
    return (
        stored(StreamsGroupMemberMetadataKey(group_id=GROUP, member_id="m"), StreamsGroupMemberMetadataValue()),
        stored(
            StreamsGroupCurrentMemberAssignmentKey(group_id=GROUP, member_id="m"),
            StreamsGroupCurrentMemberAssignmentValue(member_epoch=member_epoch, state=state),
        ),
    )


STREAMS = (*STREAMS_EMPTY, *streams_member())
KINDS = pytest.mark.parametrize("records", [SHARE, SHARE_EMPTY, STREAMS])


def harness_with(*records: StateRecord, has_offset: bool = True) -> GroupHarness:
    """A coordinator that has loaded these records of `GROUP`, and an offset of long ago."""
    store = MemoryShards()
    shard = Shard(OFFSETS_TOPIC, GroupHarness().coordinator.shards.partition_of(GROUP))
    offset = encode_group_record(offset_record(GROUP, PARTITION, CommittedOffset(20, commit_timestamp_ms=1)))
    store.batches[shard] = [StateBatch(0, 0, [offset, *records] if has_offset else list(records))]
    assert shard.partition < PARTITIONS
    return GroupHarness(store)


def listed(harness: GroupHarness) -> list[tuple[str, str, str]]:
    return [(group.group_type, group.protocol_type, group.state_name) for group in harness.coordinator.list_groups()]


@pytest.mark.parametrize(
    ("records", "expected"),
    [
        (SHARE, [("share", "share", "Stable")]),
        (SHARE_EMPTY, [("share", "share", "Empty")]),
        (STREAMS, [("streams", "streams", "Stable")]),
        (STREAMS_EMPTY, [("streams", "streams", "Empty")]),
        ((*STREAMS_EMPTY, *streams_member(2)), [("streams", "streams", "Reconciling")]),
        ((*STREAMS_EMPTY, *streams_member(3, 2)), [("streams", "streams", "Reconciling")]),
        ((*STREAMS_EMPTY[:2], *streams_member()), [("streams", "streams", "Assigning")]),
        ((*STREAMS_EMPTY[:1], *streams_member()), [("streams", "streams", "NotReady")]),
        ((*STREAMS, of_unknown_type(record_type=18)), [("streams", "streams", "Stable")]),
        ((*SHARE, of_unknown_type(record_type=9)), [("share", "share", "Stable")]),
    ],
)
@pytest.mark.parametrize("has_offset", [True, False])
def test_a_group_is_listed_with_its_type_and_state(
    records: Sequence[StateRecord], expected: list[tuple[str, str, str]], has_offset: bool
) -> None:
    assert listed(harness_with(*records, has_offset=has_offset)) == expected


def test_an_empty_streams_group_expires_with_its_offsets():
    harness = harness_with(*STREAMS_EMPTY)
    assert harness.committed() == {PARTITION: 20}
    harness.advance(30 * DAY_SECONDS)
    assert (harness.committed(), listed(harness)) == ({}, [])


@pytest.mark.parametrize(("records", "error"), [(SHARE, NonEmptyGroup), (STREAMS, NonEmptyGroup)])
def test_a_share_or_streams_group_with_members_cannot_be_deleted(
    records: Sequence[StateRecord], error: type[KafkaError]
) -> None:
    harness = harness_with(*records)
    (response,) = harness.delete_group()
    assert type(response) is error
    assert harness.committed() == {PARTITION: 20}


@pytest.mark.parametrize(("records", "error"), [(SHARE, GroupIdNotFound), (STREAMS, UnknownMemberId)])
@pytest.mark.parametrize(
    "claim", [MemberClaim(), MemberClaim("stranger", 1), MemberClaim("stranger", 1, knows_member_epochs=False)]
)
def test_a_share_or_streams_group_rejects_commits_of_non_members(
    records: Sequence[StateRecord], error: type[KafkaError], claim: MemberClaim
) -> None:
    harness = harness_with(*records)
    with pytest.raises(error):
        harness.commit(("t", 0, 30), claim=claim)
    assert harness.committed() == {PARTITION: 20}


def test_the_error_of_a_commit_to_an_unknown_group_depends_on_the_version() -> None:
    with pytest.raises(GroupIdNotFound):
        GroupHarness().commit(("t", 0, 30), claim=MemberClaim("stranger", 1))
    with pytest.raises(IllegalGeneration):
        GroupHarness().commit(("t", 0, 30), claim=MemberClaim("stranger", 1, knows_member_epochs=False))


def test_offset_fetch_validates_the_member_of_a_streams_group_but_not_of_a_share_group() -> None:
    with pytest.raises(UnknownMemberId):
        harness_with(*STREAMS).coordinator.check_offset_fetch(GROUP, MemberClaim("stranger", 3))
    harness_with(*SHARE).coordinator.check_offset_fetch(GROUP, MemberClaim("stranger", 3))


def test_offset_deletion_does_not_apply_to_share_groups():
    with pytest.raises(GroupIdNotFound):
        start(harness_with(*SHARE).coordinator.delete_offsets(GROUP, [PARTITION]), lambda outcomes: None)


@KINDS
@pytest.mark.parametrize("member_id", ["", "m"])
def test_a_share_or_streams_group_rejects_classic_members(records: Sequence[StateRecord], member_id: str) -> None:
    harness = harness_with(*records)
    member = harness.member(member_id=member_id).join()
    assert type(member.joined.error) is InconsistentGroupProtocol
    assert member.joined.member_id == ""
    assert type(member.sync().syncs[-1].error) is UnknownMemberId
    assert type(member.heartbeat()) is UnknownMemberId
    assert type(member.leave()) is UnknownMemberId


@KINDS
def test_a_share_or_streams_group_rejects_consumer_heartbeats(records: Sequence[StateRecord]) -> None:
    harness = ConsumerHarness(harness_with(*records).store)
    responses: list[HeartbeatOutcome | KafkaError] = []
    start(harness.coordinator.consumer_heartbeat(first_heartbeat(GROUP)), responses.append, responses.append)
    assert [type(response) for response in responses] == [GroupIdNotFound]
    for describe in (harness.coordinator.describe_consumer, harness.coordinator.describe_classic):
        with pytest.raises(GroupIdNotFound):
            describe(GROUP)


def test_records_of_an_unknown_type_do_not_change_a_known_group() -> None:
    known = stored(GroupMetadataKey(group=GROUP), GroupMetadataValue(protocol_type="consumer", protocol="", leader=""))
    assert listed(harness_with(of_unknown_type(), known)) == [("classic", "consumer", "Empty")]


@pytest.mark.parametrize("key", [b"\x00\x63", b"\x00\x63\x00\x09g", b"\x00\x63\x00\x01\xff", b"\x00\x63\x00\x00"])
def test_an_unknown_record_without_a_readable_group_id_is_ignored(key: bytes) -> None:
    assert listed(harness_with(StateRecord(key, b"\x00\x00"))) == [("classic", "", "Empty")]


@pytest.mark.parametrize("key", [ShareGroupMetadataKey(group_id=GROUP), StreamsGroupMetadataKey(group_id=GROUP)])
def test_a_deleted_share_or_streams_group_is_not_loaded_again(key: Message) -> None:
    """Also when its commits and their tombstones are still in the log."""
    forgotten = StateRecord(encode_group_record(offset_record(GROUP, PARTITION, CommittedOffset(1))).key, None)
    assert listed(harness_with(forgotten, encode_group_record(tombstone(key)))) == []
