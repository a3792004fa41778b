"""Replace a group's target assignment: within the heartbeat if the group is small, and otherwise in the background.

Assigning a large group and encoding the result would stall all clients. That work therefore runs in steps, on a copy of
the group, while heartbeats keep the old target. The result gets the group epoch of the copy. If the group has changed
meanwhile, another assignment is then due, so a group that never stops changing still makes progress.
"""

import logging
from collections.abc import Collection
from itertools import starmap
from typing import Any, Final

from ottla.common.clock import Clock
from ottla.errors import KafkaError
from ottla.server.broker.groups.modern.draft import ComputeTargets, Draft, Targets
from ottla.server.broker.groups.modern.group import FIRST_EPOCH, ModernGroup
from ottla.server.broker.groups.shard import GroupShard, encode_group_record
from ottla.server.broker.runtime.time_slices import Steps, run_to_completion
from ottla.server.storage_interface import StateRecord

MAX_INLINE_SIZE: Final = 3_000
"""The largest group that is assigned within a heartbeat, as its partitions plus its members times its topics."""
START_DELAY_MS: Final = 0
"""Background work starts in the next event-loop iteration. The simulation waits longer, so that groups change."""

_log = logging.getLogger(__name__)


def is_assignment_due(group: ModernGroup[Any, Any], interval_ms: int, now_ms: int) -> bool:
    """Return whether the target assignment is outdated, old enough to be replaced, and not being replaced already."""
    age_ms = now_ms - group.assignment_timestamp_ms  # negative if the clock was set back
    return group.group_epoch != group.assignment_epoch and not 0 <= age_ms < interval_ms and not group.is_being_assigned


def decide_targets[GroupT: ModernGroup[Any, Any]](
    draft: Draft[GroupT], compute: ComputeTargets[GroupT], partition_counts: Collection[int], now_ms: int
) -> None:
    """Add the target assignment of the current group epoch to the draft, or defer it until the draft is committed."""
    group = draft.group
    is_large = sum(partition_counts) + len(group.members) * len(partition_counts) > MAX_INLINE_SIZE
    has_epoch = group.assignment_epoch >= FIRST_EPOCH  # a classic group that is upgraded in generation 0 has none
    if is_large and has_epoch:
        draft.deferred_assignment = compute
        return
    targets = run_to_completion(compute(group))
    changed = {member_id: target for member_id, target in targets.items() if target != group.targets.get(member_id)}
    draft.records += starmap(group.target_record, changed.items())
    draft.apply(group.assignment_epoch_record(group.group_epoch, now_ms))
    draft.group.targets.update(changed)  # on the copy; replaying the records would take much longer


def assign_in_background[GroupT: ModernGroup[Any, Any]](
    shard: GroupShard, group: GroupT, compute: ComputeTargets[GroupT], clock: Clock
) -> Steps[None]:
    """Compute and store a target assignment. If that fails or the result is obsolete, a later heartbeat starts over."""
    before = group.copy()
    group.is_being_assigned = True
    try:
        yield from shard.log.sleep(START_DELAY_MS)
        targets = yield from compute(before)
        encoded: dict[tuple[str, frozenset[Any]], StateRecord] = {}
        for member_id, target in targets.items():
            if target == before.targets.get(member_id):
                targets[member_id] = before.targets[member_id]  # so that the last step can compare by identity
            else:
                encoded[member_id, target] = encode_group_record(before.target_record(member_id, target))
            yield
        current: object = shard.groups.get(group.group_id)
        if current is not group or (changed := _changed_targets(group, before, targets)) is None:
            return
        records = [encoded.get(item) or encode_group_record(group.target_record(*item)) for item in changed.items()]
        epoch_record = group.assignment_epoch_record(before.group_epoch, clock.wall_ms())
        shard.log.append([*records, encode_group_record(epoch_record)])
        group.targets.update(changed)  # equal to a replay of `records`, which would be too long for one step
        group.replay(epoch_record)
    except KafkaError as error:
        if shard.log.is_open:
            _log.warning("failed to store a target assignment", extra={"group": group.group_id, "error": error})
    finally:
        group.is_being_assigned = False


def _changed_targets[GroupT: ModernGroup[Any, Any]](group: GroupT, before: GroupT, targets: Targets) -> Targets | None:
    """Return the new targets of the current members, given those computed for `before`. None if they are obsolete."""
    if group.assignment_epoch != before.assignment_epoch:  # the group has been empty
        return None
    changed: Targets = {}
    unclaimed = dict(targets)
    for member_id, member in group.members.items():
        # A static member that restarts gets a new member id, without a new group epoch.
        former_id = member_id if member_id in targets else before.static_members.get(member.instance_id, member_id)
        target = unclaimed.pop(former_id, frozenset())
        if target is not group.targets.get(member_id):
            changed[member_id] = target
    is_final = group.group_epoch == before.group_epoch  # no later assignment would hand out the unclaimed targets
    return None if unclaimed and is_final else changed
