"""`Draft`, in which decisions collect their records, and the decisions that all modern groups make alike."""

from __future__ import annotations

from collections.abc import Iterable, Mapping
from itertools import starmap
from typing import Any, Generic, TypeVar

from ottla.broker.groups.group_topics import GroupTopics
from ottla.broker.groups.modern.group import NEVER, ModernGroup
from ottla.errors import GroupMaxSizeReached
from ottla.protocol.internal.framing import CoordinatorRecord

GroupT = TypeVar("GroupT", bound=ModernGroup[Any, Any])


class Draft(Generic[GroupT]):
    """A copy-on-write view of a group as it will be once `records` are committed."""

    __slots__ = ("_is_copy", "group", "records")

    def __init__(self, group: GroupT, records: Iterable[CoordinatorRecord] = ()) -> None:
        """`group` must already reflect `records`."""
        self.group = group
        self.records: list[CoordinatorRecord] = list(records)
        self._is_copy = False

    def apply(self, *records: CoordinatorRecord) -> None:
        if not self._is_copy:
            self.group = self.group.copy()
            self._is_copy = True
        for record in records:
            self.records.append(record)
            self.group.replay(record)


def check_size(group: ModernGroup[Any, Any], member_id: str, max_size: int) -> None:
    """Raise `GroupMaxSizeReached` for a new member of a full group."""
    if len(group.members) >= max_size and member_id not in group.members:
        raise GroupMaxSizeReached(f"group {group.group_id} has {max_size} members already")


def maybe_raise_epoch(draft: Draft[GroupT], topics: GroupTopics, *, is_due: bool) -> None:
    """Bump the group epoch if `is_due` or if the subscribed topics' metadata changed."""
    group = draft.group
    if not is_due and group.hashed_version == topics.version:
        return
    metadata_hash = topics.hash(group.subscribed_topics())
    if is_due or metadata_hash != group.metadata_hash:
        draft.apply(group.epoch_record(group.group_epoch + 1, metadata_hash))
    draft.group.hashed_version = topics.version


def decide_after_removal(draft: Draft[GroupT], topics: GroupTopics) -> None:
    """Bump the group epoch after a removal. An empty group counts as assigned."""
    maybe_raise_epoch(draft, topics, is_due=True)
    group = draft.group
    if group.is_empty:
        draft.apply(group.assignment_epoch_record(group.group_epoch, NEVER))


def is_assignment_due(group: ModernGroup[Any, Any], interval_ms: int, now_ms: int) -> bool:
    """Return whether the target assignment is outdated and old enough to be replaced."""
    age_ms = now_ms - group.assignment_timestamp_ms  # negative if the clock was set back
    return group.group_epoch != group.assignment_epoch and not 0 <= age_ms < interval_ms


def set_targets(draft: Draft[GroupT], targets: Mapping[str, object], now_ms: int) -> None:
    """Store the target assignment of the current group epoch."""
    group = draft.group
    changed = {member_id: target for member_id, target in targets.items() if target != group.targets.get(member_id)}
    draft.records += starmap(group.target_record, changed.items())
    draft.apply(group.assignment_epoch_record(group.group_epoch, now_ms))
    draft.group.targets.update(changed)  # on the copy; replaying a large group's records would take much longer
