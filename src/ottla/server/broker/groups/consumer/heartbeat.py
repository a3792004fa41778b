"""Consumer group decisions for heartbeats and departures. They produce records and change nothing.

A `Draft` replays each record as it is added, so later steps see earlier ones. A heartbeat has five steps:

1. Find and validate the member (`modern.membership`).
2. Update its metadata and subscription.
3. Bump the group epoch if subscriptions or topics changed.
4. Compute a new target assignment if needed, at most once per assignment interval (`modern.targets`).
5. Reconcile the member one step towards its target (`reconciliation`).
"""

from collections.abc import Callable, Iterable, Sequence
from collections.abc import Set as AbstractSet
from dataclasses import dataclass, replace

from ottla.errors import InvalidRegularExpression
from ottla.model import TopicId
from ottla.server.broker.groups.assignors import ASSIGNORS, AssignableMember, TopicIdPartition
from ottla.server.broker.groups.consumer.group import ConsumerGroup
from ottla.server.broker.groups.consumer.member import ConsumerMember
from ottla.server.broker.groups.consumer.reconciliation import ReconcileContext, Target, reconcile
from ottla.server.broker.groups.consumer.requests import Heartbeat
from ottla.server.broker.groups.consumer.topic_patterns import MatchedTopics, check_pattern, match_topics, pattern_key
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.modern.draft import Draft, Targets, check_size, maybe_raise_epoch
from ottla.server.broker.groups.modern.group import UNKNOWN_VERSION
from ottla.server.broker.groups.modern.membership import admit, newer
from ottla.server.broker.groups.modern.targets import decide_targets, is_assignment_due
from ottla.server.broker.groups.shard import tombstone
from ottla.server.broker.runtime.time_slices import Steps


@dataclass(frozen=True, slots=True)
class HeartbeatContext:
    """The inputs of a decision besides the group."""

    topics: GroupTopics
    assignors: Sequence[str]
    """The allowed assignors; the first is the default."""
    assignment_interval_ms: int
    max_size: int
    now_ms: int


# -- heartbeats --------------------------------------------------------------------------------------------------------


def decide_heartbeat(
    draft: Draft[ConsumerGroup], beat: Heartbeat, context: HeartbeatContext
) -> tuple[ConsumerMember, ConsumerMember]:
    """Apply a heartbeat and return the member before and after it. Raises the error for the member."""
    check_size(draft.group, beat.member_id, context.max_size, beat.instance_id)
    admit(draft, beat)
    before = draft.group.member_or_new(beat.member_id)
    updated = replace(
        beat.update(before),
        subscribed_topics=before.subscribed_topics
        if beat.subscribed_topics is None
        else frozenset(beat.subscribed_topics),
        subscribed_pattern=newer(beat.subscribed_pattern, before.subscribed_pattern),
        server_assignor=newer(beat.server_assignor, before.server_assignor),
        classic=None,
    )
    update_member(draft, before, updated, context)
    maybe_assign(draft, context)
    return before, reconcile_member(draft, before, updated, beat.owned, context)


# -- 2. and 3. the subscription and the group epoch --------------------------------------------------------------------


def update_member(
    draft: Draft[ConsumerGroup], before: ConsumerMember, updated: ConsumerMember, context: HeartbeatContext
) -> None:
    """Store a member's updated metadata, and bump the group epoch if the target assignment is now outdated."""
    has_new_names = updated.subscribed_topics != before.subscribed_topics
    has_new_pattern = updated.subscribed_pattern != before.subscribed_pattern
    if has_new_pattern:
        _check_new_pattern(draft.group, updated.subscribed_pattern)
    default = context.assignors[0]
    assignor = draft.group.choose_assignor(default)
    if updated != before or updated.member_id not in draft.group.members:
        draft.apply(updated.subscription_record(draft.group.group_id))
    if has_new_pattern:
        _drop_unused_patterns(draft)
    is_pattern_known = not updated.subscribed_pattern or updated.subscribed_pattern in draft.group.patterns
    has_new_topics = has_new_names or (has_new_pattern and is_pattern_known)
    has_new_assignor = draft.group.choose_assignor(default) != assignor
    maybe_raise_epoch(draft, context.topics, is_due=has_new_topics or has_new_assignor)


def _check_new_pattern(group: ConsumerGroup, pattern: str) -> None:
    if pattern and not group.pattern_subscribers(pattern):
        check_pattern(pattern)


def _drop_unused_patterns(draft: Draft[ConsumerGroup]) -> None:
    unused = draft.group.patterns.keys() - draft.group.subscribed_patterns()
    for pattern in sorted(unused):
        draft.apply(tombstone(pattern_key(draft.group.group_id, pattern)))


def decide_patterns(
    draft: Draft[ConsumerGroup],
    topics: GroupTopics,
    matched_version: int,
    now_ms: int,
    may_describe: Callable[[str], bool],
) -> None:
    """Match all patterns again, and bump the group epoch if the matches changed."""
    is_due = False
    names = list(filter(may_describe, topics.names()))
    for pattern in sorted(draft.group.subscribed_patterns()):
        known = draft.group.patterns.get(pattern)
        previous = frozenset() if known is None else known.topics
        try:
            matched = match_topics(pattern, names)
        except InvalidRegularExpression:  # stored by a broker with higher limits
            matched = previous
        found = MatchedTopics(matched, matched_version, now_ms)
        is_due = is_due or matched != previous
        draft.apply(found.record(draft.group.group_id, pattern))
    draft.group.hashed_version = UNKNOWN_VERSION  # a dropped pattern may have changed the subscribed topics
    maybe_raise_epoch(draft, topics, is_due=is_due)


# -- 4. the target ----------------------------------------------------------------------------------------------------


def maybe_assign(draft: Draft[ConsumerGroup], context: HeartbeatContext) -> None:
    """Replace an outdated target assignment, if the assignment interval has passed."""
    if not is_assignment_due(draft.group, context.assignment_interval_ms, context.now_ms):
        return
    names = draft.group.subscribed_topics()
    ids_of = context.topics.id_lookup(names)
    counts = {topic.topic_id: len(topic.partitions) for topic in context.topics.find(names)}

    def compute(group: ConsumerGroup) -> Steps[Targets]:
        members = {}
        for key, member in sorted(group.members.items()):
            members[key] = AssignableMember(member.instance_id, ids_of(group.topics_of(member)), group.target_of(key))
            yield
        return (yield from ASSIGNORS[group.choose_assignor(context.assignors[0])](members, counts))

    decide_targets(draft, compute, counts.values(), context.now_ms)


def _subscribed_ids(group: ConsumerGroup, member: ConsumerMember, topics: GroupTopics) -> frozenset[TopicId]:
    return frozenset(topic.topic_id for topic in topics.find(group.topics_of(member)))


# -- 5. the member's next step ----------------------------------------------------------------------------------------


def reconcile_member(
    draft: Draft[ConsumerGroup],
    before: ConsumerMember,
    updated: ConsumerMember,
    owned: AbstractSet[TopicIdPartition] | None,
    context: HeartbeatContext,
) -> ConsumerMember:
    """Move the updated member one step towards its target, and return the result."""
    group = draft.group
    has_new_names = updated.subscribed_topics != before.subscribed_topics
    is_changed = has_new_names or updated.subscribed_pattern != before.subscribed_pattern
    if updated.is_reconciled_to(group.assignment_epoch) and not is_changed:
        return updated
    following = reconcile(
        updated,
        Target(group.assignment_epoch, group.target_of(updated.member_id)),
        ReconcileContext(
            owned=owned,
            is_held=group.holders.__contains__,
            wanted=_subscribed_ids(group, updated, context.topics),
            has_new_subscription=is_changed,
        ),
    )
    if following != updated:
        draft.records.append(following.assignment_record(group.group_id))
    return following


# -- departures --------------------------------------------------------------------------------------------------------


def remove_members(draft: Draft[ConsumerGroup], member_ids: Iterable[str]) -> None:
    """Remove members; the caller then downgrades the group or calls `decide_after_removal`."""
    for member_id in member_ids:
        draft.apply(*draft.group.member_tombstones(member_id))
    _drop_unused_patterns(draft)
