"""`Draft`, in which decisions collect their records, and the decisions that all modern groups make alike."""

from collections.abc import Callable, Iterable
from typing import Any

from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.errors import GroupMaxSizeReached
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.modern.group import NEVER, ModernGroup
from ottla.server.broker.runtime.time_slices import Steps

type Targets = dict[str, frozenset[Any]]
"""The partitions or tasks of a target assignment, by member id."""
type ComputeTargets[GroupT: ModernGroup[Any, Any]] = Callable[[GroupT], Steps[Targets]]


class Draft[GroupT: ModernGroup[Any, Any]]:
    """A copy-on-write view of a group as it will be once `records` are committed."""

    __slots__ = ("_is_copy", "deferred_assignment", "group", "records")

    def __init__(self, group: GroupT, records: Iterable[CoordinatorRecord] = ()) -> None:
        """`group` must already reflect `records`."""
        self.group = group
        self.records: list[CoordinatorRecord] = list(records)
        self.deferred_assignment: ComputeTargets[GroupT] | None = None
        """Starts in the background once the draft is committed; see `targets`."""
        self._is_copy = False

    def apply(self, *records: CoordinatorRecord) -> None:
        if not self._is_copy:
            self.group = self.group.copy()
            self._is_copy = True
        for record in records:
            self.records.append(record)
            self.group.replay(record)


def check_size(group: ModernGroup[Any, Any], member_id: str, max_size: int, instance_id: str | None = None) -> None:
    """Raise `GroupMaxSizeReached` for a new member of a full group. A static member that restarts is not new."""
    is_new = member_id not in group.members and instance_id not in group.static_members
    if is_new and len(group.members) >= max_size:
        raise GroupMaxSizeReached(f"group {group.group_id} has {max_size} members already")


def maybe_raise_epoch[GroupT: ModernGroup[Any, Any]](
    draft: Draft[GroupT], topics: GroupTopics, *, is_due: bool
) -> None:
    """Bump the group epoch if `is_due` or if the subscribed topics' metadata changed."""
    group = draft.group
    if not is_due and group.hashed_version == topics.version:
        return
    metadata_hash = topics.hash(group.subscribed_topics())
    if is_due or metadata_hash != group.metadata_hash:
        draft.apply(group.epoch_record(group.group_epoch + 1, metadata_hash))
    draft.group.hashed_version = topics.version


def decide_after_removal[GroupT: ModernGroup[Any, Any]](draft: Draft[GroupT], topics: GroupTopics) -> None:
    """Bump the group epoch after a removal. An empty group counts as assigned."""
    maybe_raise_epoch(draft, topics, is_due=True)
    group = draft.group
    if group.is_empty:
        draft.apply(group.assignment_epoch_record(group.group_epoch, NEVER))
