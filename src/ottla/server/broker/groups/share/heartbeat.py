"""The decision for a share group heartbeat. A member takes its target assignment at once."""

from collections.abc import Collection
from dataclasses import replace
from typing import NamedTuple

from ottla.errors import FencedMemberEpoch, InvalidRequest
from ottla.server.broker.groups.assignors import NO_PARTITIONS, AssignableMember
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.modern.draft import Draft, Targets, maybe_raise_epoch
from ottla.server.broker.groups.modern.member import JOIN_EPOCH, LEAVE_EPOCH
from ottla.server.broker.groups.modern.targets import decide_targets, is_assignment_due
from ottla.server.broker.groups.share.assignor import assign
from ottla.server.broker.groups.share.group import ShareGroup, ShareMember, partitions_of
from ottla.server.broker.runtime.time_slices import Steps


class ShareHeartbeat(NamedTuple):
    """None means unchanged."""

    group_id: str
    member_id: str
    member_epoch: int
    rack_id: str | None
    subscribed_topics: Collection[str] | None
    client_id: str
    client_host: str

    def check(self) -> None:
        """Validate it without its group. Raises `InvalidRequest`."""
        if any(text is not None and not text.strip() for text in (self.group_id, self.member_id, self.rack_id)):
            raise InvalidRequest("the group id, member id and rack id must not be empty")
        if self.member_epoch < LEAVE_EPOCH:
            raise InvalidRequest(f"invalid member epoch {self.member_epoch}")
        if self.member_epoch == JOIN_EPOCH and not self.subscribed_topics:
            raise InvalidRequest("a joining member must subscribe to topics")


def find_member(group: ShareGroup, beat: ShareHeartbeat) -> ShareMember:
    """Raises `UnknownMemberId` or `FencedMemberEpoch`. The previous epoch is accepted, as a response may be lost."""
    if beat.member_epoch == JOIN_EPOCH:
        return group.members.get(beat.member_id) or group.new_member(beat.member_id)
    member = group.get_member(beat.member_id)
    if beat.member_epoch not in (member.member_epoch, member.previous_member_epoch):
        raise FencedMemberEpoch(f"member {beat.member_id} is in epoch {member.member_epoch}, not {beat.member_epoch}")
    return member


def decide_heartbeat(
    draft: Draft[ShareGroup],
    before: ShareMember,
    beat: ShareHeartbeat,
    topics: GroupTopics,
    *,
    interval_ms: int,
    now_ms: int,
) -> ShareMember:
    """Return the member as it is after the heartbeat."""
    names = before.subscribed_topics if beat.subscribed_topics is None else frozenset(beat.subscribed_topics)
    member = replace(
        before,
        rack_id=beat.rack_id or before.rack_id,
        client_id=beat.client_id,
        client_host=beat.client_host,
        subscribed_topics=names,
    )
    if member != before:
        draft.apply(member.subscription_record(beat.group_id))
    has_new_topics = names != before.subscribed_topics
    old_group_epoch = draft.group.group_epoch
    maybe_raise_epoch(draft, topics, is_due=has_new_topics or _has_unassigned_partitions(draft.group, topics))
    if is_assignment_due(draft.group, interval_ms, now_ms):
        _assign(draft, topics, now_ms)
    epoch = draft.group.assignment_epoch
    if member.member_epoch != epoch:
        member = replace(member, member_epoch=epoch, previous_member_epoch=member.member_epoch)
    elif draft.group.group_epoch == old_group_epoch:
        return member
    # The target may predate a change of the subscription, or the deletion of a topic.
    subscribed = {topic.topic_id for topic in topics.find(names)}
    target = draft.group.targets.get(member.member_id, NO_PARTITIONS)
    member = replace(member, assigned=frozenset(one for one in target if one.topic_id in subscribed))
    draft.records.append(member.assignment_record(beat.group_id))
    return member


def _has_unassigned_partitions(group: ShareGroup, topics: GroupTopics) -> bool:
    """Return whether partitions were initialized after the target assignment was computed."""
    if group.group_epoch == group.complete_epoch or group.assignment_epoch < group.group_epoch:
        return False
    unassigned = partitions_of(group.subscribed_topics(), topics, without=NO_PARTITIONS.union(*group.targets.values()))
    if not unassigned:
        group.complete_epoch = group.group_epoch
    return not unassigned.isdisjoint(group.partitions.initialized)


def _assign(draft: Draft[ShareGroup], topics: GroupTopics, now_ms: int) -> None:
    names = draft.group.subscribed_topics()
    ids_of = topics.id_lookup(names)

    def compute(group: ShareGroup) -> Steps[Targets]:
        members = {}
        for key, one in sorted(group.members.items()):
            members[key] = AssignableMember(None, ids_of(one.subscribed_topics), group.targets.get(key, NO_PARTITIONS))
            yield
        return (yield from assign(members, group.partitions.initialized))

    decide_targets(draft, compute, [len(topic.partitions) for topic in topics.find(names)], now_ms)
