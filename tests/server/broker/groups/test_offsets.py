"""Committed offsets: who may commit, what is kept, how long, and what becomes of it in transactions."""

from collections.abc import Callable
from functools import partial
from itertools import count, islice

import pytest

from ottla.common.system.pauses import Pause
from ottla.errors import (
    GroupIdNotFound,
    GroupSubscribedToTopic,
    IllegalGeneration,
    InvalidCommitOffsetSize,
    InvalidGroupId,
    KafkaError,
    KafkaStorageError,
    NonEmptyGroup,
    NotCoordinator,
    OffsetMetadataTooLarge,
    RebalanceInProgress,
    RecordListTooLarge,
    UnknownMemberId,
)
from ottla.model import TopicPartition
from ottla.server.broker.groups.classic.rebalance import GroupServices
from ottla.server.broker.groups.group import MemberClaim
from ottla.server.broker.groups.offset_commits import GROUPS_PER_STEP
from ottla.server.broker.groups.offsets import (
    CommittedOffset,
    CommittedOffsets,
    OffsetToCommit,
    offset_record,
    offset_tombstone,
)
from ottla.server.broker.runtime.background import BackgroundWork
from tests.server.broker.groups.harness import TOPIC_ID, GroupHarness, subscription
from tests.support.turns import finish, start

MINUTE = 60.0
CHECK = 600.0
"""offsets.retention.check.interval.ms"""
RETENTION_MINUTES = "30"


@pytest.fixture
def harness() -> GroupHarness:
    return GroupHarness()


def raised(action: Callable[[], object]) -> type[KafkaError] | None:
    try:
        action()
    except KafkaError as error:
        return type(error)
    return None


# -- commits ----------------------------------------------------------------------------------------------------------


def test_a_committed_offset_is_read_back_with_all_its_fields(harness: GroupHarness) -> None:
    assert harness.commit(("t", 0, 5), ("t", 3, 7), ("u", 0, -1), metadata="note") == [None, None, None]

    assert harness.committed() == {("t", 0): 5, ("t", 3): 7, ("u", 0): -1}
    found = harness.coordinator.committed_offset("g", TopicPartition("t", 3))
    assert found is not None
    assert (found.metadata, found.leader_epoch, found.topic_id) == ("note", -1, TOPIC_ID)
    assert found.commit_timestamp_ms == harness.clock.wall_ms()
    assert harness.coordinator.committed_offset("g", TopicPartition("t", 1)) is None
    assert harness.coordinator.committed_offset("nobody", TopicPartition("t", 0)) is None


def test_the_latest_commit_wins_even_if_its_offset_is_lower(harness: GroupHarness) -> None:
    harness.commit(("t", 0, 9))
    harness.commit(("t", 0, 4), ("t", 0, 3))
    assert harness.committed() == {("t", 0): 3}


def test_commits_outlive_a_restart(harness: GroupHarness) -> None:
    for number in range(20):
        harness.commit(("t", number % 3, number), group_id=f"g{number % 4}", metadata=str(number))
    restarted = harness.restart()
    for group_id in ("g0", "g1", "g2", "g3"):
        assert restarted.coordinator.committed_offsets(group_id) == harness.coordinator.committed_offsets(group_id)
    assert restarted.states() == harness.states()


def test_a_commit_without_a_member_creates_an_empty_group(harness: GroupHarness) -> None:
    harness.commit(("t", 0, 1))
    group = harness.group()
    assert (group.state_name, group.protocol_type) == ("Empty", "")


def test_the_empty_group_id_can_commit_offsets(harness: GroupHarness) -> None:
    """KAFKA-6773: old clients commit so."""
    assert harness.commit(("t", 0, 1), group_id="") == [None]
    assert harness.committed("") == {("t", 0): 1}


def test_a_commit_is_validated_against_member_and_generation(harness: GroupHarness) -> None:
    (member,) = harness.stable_group(1)
    generation_id = member.joined.generation_id
    claims = {
        MemberClaim(member.member_id, generation_id): None,
        MemberClaim(member.member_id, generation_id + 1): IllegalGeneration,
        MemberClaim("nobody", generation_id): UnknownMemberId,
        MemberClaim(): UnknownMemberId,
    }
    for claim, error in claims.items():
        assert raised(lambda claim=claim: harness.commit(("t", 0, 1), claim=claim)) is error, claim  # type: ignore[misc]
    assert raised(lambda: harness.commit(("t", 0, 1), group_id="new", claim=MemberClaim("m", 0))) is GroupIdNotFound
    assert harness.commit(("t", 0, 1), group_id="new", claim=MemberClaim("m", -1)) == [None]


def test_members_may_commit_while_others_rejoin_but_not_before_they_are_assigned(harness: GroupHarness) -> None:
    (member,) = harness.stable_group(1)
    claim = member.claim
    harness.member().join()
    assert harness.commit(("t", 0, 1), claim=claim) == [None]
    member.join()
    assert raised(lambda: harness.commit(("t", 0, 2), claim=member.claim)) is RebalanceInProgress


def test_oversized_metadata_gets_offset_metadata_too_large(harness: GroupHarness) -> None:
    harness = GroupHarness(offset_metadata_max_bytes="10")
    assert harness.commit(("t", 0, 1), metadata="x" * 10) == [None]
    (error,) = harness.commit(("t", 0, 2), metadata="x" * 11)
    assert isinstance(error, OffsetMetadataTooLarge)
    assert harness.committed() == {("t", 0): 1}


def test_a_commit_response_waits_until_the_offsets_are_durable(harness: GroupHarness) -> None:
    harness.store.is_slow = True
    responses = harness.commit(("t", 0, 1))
    durable: list[KafkaError | None] = []
    start(harness.coordinator.wait_durable("g"), durable.append, durable.append)
    assert (responses, durable) == ([], [])
    assert harness.committed() == {("t", 0): 1}  # decisions see it at once, readers wait

    harness.store.settle()

    assert durable == [None]


def test_a_failed_flush_of_a_commit_gives_not_coordinator(harness: GroupHarness) -> None:
    harness.store.is_slow = True
    durable: list[KafkaError | None] = []
    offset = OffsetToCommit(TopicPartition("t", 0), 1, -1, "", TOPIC_ID)
    start(harness.coordinator.commit_offsets("g", MemberClaim(), [offset]), durable.append, durable.append)
    start(harness.coordinator.wait_durable("g"), durable.append, durable.append)
    harness.store.settle(KafkaStorageError())
    assert [type(error) for error in durable] == [NotCoordinator] * 2


def test_a_commit_that_cannot_be_written_changes_nothing(harness: GroupHarness) -> None:
    harness.store.failure = KafkaStorageError()
    assert raised(lambda: harness.commit(("t", 0, 1))) is NotCoordinator
    assert (harness.committed(), harness.states()) == ({}, {})


# -- deletion ---------------------------------------------------------------------------------------------------------


def delete(harness: GroupHarness, *partitions: tuple[str, int], group_id: str = "g") -> list[KafkaError | None]:
    responses: list[KafkaError | None] = []
    requested = [TopicPartition(*partition) for partition in partitions]
    start(harness.coordinator.delete_offsets(group_id, requested), responses.extend)
    return responses


def test_deleted_offsets_are_gone_for_good(harness: GroupHarness) -> None:
    harness.commit(("t", 0, 1), ("t", 1, 1))
    assert delete(harness, ("t", 0), ("t", 7)) == [None, None]
    assert harness.committed() == {("t", 1): 1}
    assert harness.restart().committed() == {("t", 1): 1}


def test_offsets_of_topics_that_members_read_are_not_deleted(harness: GroupHarness) -> None:
    (member,) = harness.stable_group(1, protocols=[("range", subscription("t"))])
    harness.commit(("t", 0, 1), ("u", 0, 1), claim=member.claim)
    assert [type(response) for response in delete(harness, ("t", 0), ("u", 0))] == [GroupSubscribedToTopic, type(None)]
    assert harness.committed() == {("t", 0): 1}
    member.leave()
    assert delete(harness, ("t", 0)) == [None]


def test_a_subscription_is_read_without_the_later_fields_of_its_version(harness: GroupHarness) -> None:
    without_owned_partitions = subscription("t")[:-4]
    (member,) = harness.stable_group(1, protocols=[("range", without_owned_partitions)])
    harness.commit(("t", 0, 1), ("u", 0, 1), claim=member.claim)
    assert [type(response) for response in delete(harness, ("t", 0), ("u", 0))] == [GroupSubscribedToTopic, type(None)]


def test_offsets_of_a_live_group_of_another_protocol_type_are_not_deleted(harness: GroupHarness) -> None:
    harness.stable_group(1, protocol_type="connect")
    assert raised(lambda: delete(harness, ("t", 0))) is NonEmptyGroup
    assert raised(lambda: delete(harness, ("t", 0), group_id="nobody")) is GroupIdNotFound
    assert raised(lambda: delete(harness, ("t", 0), group_id="")) is InvalidGroupId


def test_deleting_a_topic_deletes_its_offsets_in_every_group(harness: GroupHarness) -> None:
    (member,) = harness.stable_group(1, group_id="live")
    harness.commit(("t", 0, 1), ("u", 0, 2), group_id="live", claim=member.claim)
    harness.commit(("t", 0, 1), ("t", 1, 1), group_id="simple")
    harness.coordinator.forget_topics(["t", "never heard of"])
    for coordinator in (harness, harness.restart()):
        assert coordinator.committed("live") == {("u", 0): 2}
        assert coordinator.committed("simple") == {}


def test_tombstones_that_are_written_late_spare_a_newer_commit(harness: GroupHarness) -> None:
    for group_id in ("g", "idle"):
        harness.commit(("t", 0, 1), ("t", 1, 1), group_id=group_id)
    harness.store.failure = KafkaStorageError()
    harness.coordinator.forget_topics(["t"])
    assert harness.committed() == harness.committed("idle") == {}
    harness.store.failure = None
    harness.commit(("t", 0, 2))
    harness.advance(MINUTE)
    assert (harness.restart().committed(), harness.restart().committed("idle")) == ({("t", 0): 2}, {})


@pytest.mark.parametrize("commits", [False, True])
def test_a_shard_forgets_a_topic_in_the_background_or_before_its_next_request(commits, monkeypatch) -> None:
    harness, tasks, removals = GroupHarness(), [], []
    harness.commit(("t", 0, 1), ("t", 1, 1))
    remove_topics = CommittedOffsets.remove_topics
    monkeypatch.setattr(CommittedOffsets, "remove_topics", lambda *call: removals.append(call) or remove_topics(*call))
    with monkeypatch.context() as busy:
        busy.setattr(BackgroundWork, "add", lambda _, task: tasks.append(task))
        harness.coordinator.forget_topics(["t"])
        harness.coordinator.forget_topics(["u"])
    assert not removals
    if commits:
        harness.commit(("t", 0, 2))
    for task in tasks:
        list(task)
    assert len(removals) == len(tasks)  # one scan for each shard
    assert harness.committed() == harness.restart().committed() == ({("t", 0): 2} if commits else {})


@pytest.mark.parametrize("cause", ["topic deletion", "expiry"])
def test_the_offsets_of_many_groups_are_deleted_in_small_batches(cause: str) -> None:
    harness = GroupHarness(offsets_retention_minutes=RETENTION_MINUTES)
    for number in range(200):
        harness.commit(*(("t", partition, 1) for partition in range(20)), group_id=f"g{number}")
    if cause == "expiry":
        harness.advance(60 * MINUTE)
    else:
        harness.coordinator.forget_topics(["t"])
    assert max(len(batch.records) for batches in harness.store.batches.values() for batch in batches) < 400
    restarted = harness.restart()
    assert not any(restarted.committed(f"g{number}") for number in range(200))


# -- expiry -----------------------------------------------------------------------------------------------------------


def test_a_commit_that_is_too_large_for_the_log_is_refused_and_changes_nothing(harness: GroupHarness) -> None:
    harness.commit(("t", 0, 1))
    harness.store.failure = RecordListTooLarge()
    with pytest.raises(InvalidCommitOffsetSize):
        harness.commit(("t", 0, 2), ("t", 1, 2))
    assert harness.committed() == {("t", 0): 1}


def test_offsets_of_a_simple_group_expire_by_their_commit_time() -> None:
    harness = GroupHarness(offsets_retention_minutes=RETENTION_MINUTES)
    harness.commit(("t", 0, 1))
    harness.advance(10 * MINUTE)
    harness.commit(("t", 1, 1))
    harness.advance(10 * MINUTE)
    assert len(harness.committed()) == 2
    harness.advance(10 * MINUTE)
    assert harness.committed() == {("t", 1): 1}
    harness.advance(10 * MINUTE)
    assert (harness.committed(), harness.states()) == ({}, {})
    assert harness.restart().states() == {}


def test_offsets_do_not_age_between_a_backup_and_its_restore(monkeypatch) -> None:
    pauses: list[Pause] = []
    monkeypatch.setattr("tests.server.broker.groups.harness.GroupServices", partial(GroupServices, pauses=pauses))
    harness = GroupHarness(offsets_retention_minutes=RETENTION_MINUTES)
    harness.commit(("t", 0, 1))
    backup_ms = harness.clock.wall_ms()
    harness.clock.advance(1000 * MINUTE)
    pauses.append(Pause(backup_ms, harness.clock.wall_ms()))
    harness.advance(20 * MINUTE)
    assert harness.committed() == {("t", 0): 1}
    harness.advance(10 * MINUTE)
    assert harness.committed() == {}


@pytest.mark.parametrize("change", ["commit", "join"])
def test_a_group_that_returns_between_two_steps_of_the_expiry_keeps_its_offset(change: str) -> None:
    harness = GroupHarness(offsets_retention_minutes=RETENTION_MINUTES)
    shard_of = harness.coordinator.shards.for_key
    neighbours = (name for name in map(str, count()) if shard_of(name) is shard_of("g"))
    for group_id in (*islice(neighbours, GROUPS_PER_STEP), "g"):
        harness.commit(("t", 0, 1), group_id=group_id)
    harness.clock.advance(60 * MINUTE)  # the harness runs no timer, so no check begins by itself

    expiring = shard_of("g").offset_commits._expire_groups(list(shard_of("g").shard.groups))
    next(expiring)
    assert list(harness.states()) == ["g"]
    if change == "commit":
        harness.commit(("t", 0, 1))
    else:
        harness.member().join()
    finish(expiring)
    assert harness.committed() == {("t", 0): 1}


def test_offsets_of_a_group_expire_after_its_last_member_left() -> None:
    harness = GroupHarness(offsets_retention_minutes=RETENTION_MINUTES)
    (member,) = harness.stable_group(1, session_timeout_ms=1_000_000)
    harness.commit(("t", 0, 1), claim=member.claim)
    for _ in range(12):
        harness.advance(5 * MINUTE)
        member.heartbeat()
    member.leave()
    harness.advance(20 * MINUTE)
    assert harness.committed() == {("t", 0): 1}
    harness.advance(10 * MINUTE)
    assert (harness.committed(), harness.states()) == ({}, {})


def test_offsets_of_topics_that_a_live_group_reads_no_more_expire() -> None:
    harness = GroupHarness(offsets_retention_minutes=RETENTION_MINUTES)
    (member,) = harness.stable_group(1, session_timeout_ms=1_000_000, protocols=[("range", subscription("t"))])
    harness.commit(("t", 0, 1), ("old", 0, 1), claim=member.claim)
    for _ in range(7):
        harness.advance(5 * MINUTE)
        member.heartbeat()
    assert harness.committed() == {("t", 0): 1}
    assert harness.states() == {"g": "Stable"}


def test_nothing_expires_while_a_group_rebalances() -> None:
    """KAFKA-13636: whose members all rejoin is not empty."""
    harness = GroupHarness(offsets_retention_minutes=RETENTION_MINUTES)
    (member,) = harness.stable_group(1, session_timeout_ms=1_800_000, rebalance_timeout_ms=3_600_000)
    harness.commit(("t", 0, 1), ("old", 0, 1), claim=member.claim)
    harness.advance(25 * MINUTE)
    member.heartbeat()
    harness.member(session_timeout_ms=1_800_000, must_know_member_id=True).join().join()
    harness.advance(5 * MINUTE)
    assert harness.states() == {"g": "PreparingRebalance"}
    assert len(harness.committed()) == 2


def test_nothing_expires_early_because_of_a_restart() -> None:
    harness = GroupHarness(offsets_retention_minutes=RETENTION_MINUTES)
    (member,) = harness.stable_group(1)
    harness.commit(("t", 0, 1), claim=member.claim)
    harness.advance(5)
    member.leave()
    harness.advance(25 * MINUTE)
    restarted = harness.restart(offsets_retention_minutes=RETENTION_MINUTES)
    restarted.advance(4 * MINUTE)
    assert restarted.committed() == {("t", 0): 1}
    restarted.advance(6 * MINUTE)
    assert restarted.committed() == {}


def test_an_explicit_expire_timestamp_overrides_the_retention() -> None:
    """OffsetCommit v2 to v4 could; such a record has the one version that holds it."""
    harness = GroupHarness()
    now_ms = harness.clock.wall_ms()
    harness.commit(("t", 0, 1), expire_timestamp_ms=now_ms + 1000)
    harness.commit(("t", 1, 1))
    restarted = harness.restart()
    restarted.advance(CHECK)
    assert restarted.committed() == {("t", 1): 1}


def test_empty_groups_without_offsets_are_cleared_away() -> None:
    harness = GroupHarness()
    (member,) = harness.stable_group(1)
    member.leave()
    harness.advance(CHECK)
    assert (harness.states(), harness.restart().states()) == ({}, {})


# -- transactions -----------------------------------------------------------------------------------------------------

PARTITION = TopicPartition("t", 0)


def replay(offsets: CommittedOffsets, offset: int, record_offset: int, producer_id: int = -1) -> None:
    offsets.replay(
        offset_record("g", PARTITION, CommittedOffset(offset)), record_offset=record_offset, producer_id=producer_id
    )


def found(offsets: CommittedOffsets) -> int | None:
    committed = offsets.find("g", *PARTITION)
    return None if committed is None else committed.offset


def test_a_transactional_offset_is_pending_until_the_transaction_commits() -> None:
    offsets = CommittedOffsets()
    replay(offsets, 5, 0, producer_id=1)
    assert (found(offsets), offsets.is_pending("g", *PARTITION)) == (None, True)
    assert offsets.replay_end_of_transaction(1, is_commit=True) == ["g"]
    assert (found(offsets), offsets.is_pending("g", *PARTITION)) == (5, False)


def test_an_aborted_transactional_offset_is_discarded() -> None:
    offsets = CommittedOffsets()
    replay(offsets, 3, 0)
    replay(offsets, 5, 1, producer_id=1)
    offsets.replay_end_of_transaction(1, is_commit=False)
    assert (found(offsets), offsets.is_pending("g", *PARTITION)) == (3, False)


def test_the_later_record_wins_between_plain_and_transactional_commits() -> None:
    """As compaction will see it, which knows records and not when a transaction ended."""
    offsets = CommittedOffsets()
    replay(offsets, 5, 0, producer_id=1)
    replay(offsets, 7, 1)
    offsets.replay_end_of_transaction(1, is_commit=True)
    assert found(offsets) == 7


def test_a_tombstone_also_deletes_pending_transactional_offsets() -> None:
    offsets = CommittedOffsets()
    replay(offsets, 5, 0, producer_id=1)
    offsets.replay(offset_tombstone("g", PARTITION))
    offsets.replay_end_of_transaction(1, is_commit=True)
    assert found(offsets) is None


def test_offsets_that_wait_for_a_transaction_do_not_expire() -> None:
    offsets = CommittedOffsets()
    replay(offsets, 3, 0)
    replay(offsets, 5, 1, producer_id=1)
    assert list(offsets.expirable("g")) == []
    assert offsets.partitions_of("g") == [PARTITION]
