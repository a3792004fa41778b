"""Plan and apply a reset of a group's offsets. As in Kafka's tool, an out-of-range offset is clamped to the log."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource, ConfigSource
from ottla.client.admin.groups import SHARE, GroupDescription, PartitionLag
from ottla.client.admin.share_groups import ShareOffset
from ottla.client.admin.unread import share_offsets
from ottla.client.requests.positions import RESET, Anchor, Position, check_one_offset, resolve
from ottla.client.requests.results import or_raise
from ottla.errors import GroupIdNotFound, KafkaError
from ottla.inputs.doubts import doubt, only_warning
from ottla.model import TopicPartition

EMPTY: Final = "Empty"
STOP_MEMBERS: Final = "stop them first (a member that was killed leaves when its session times out, usually after 45 s)"


class ResetRefused(Exception):
    """The group has members, a partition is unavailable, or the target does not apply to it."""


class TopicRequired(ResetRefused):
    """The group has no offsets, so the reset must name a topic."""


class PlannedOffset(NamedTuple):
    """A partition's new offset, with a remark if it differs from the requested one."""

    row: PartitionLag
    offset: int
    remark: str | None = None


class ResetPlan(NamedTuple):
    """The new offsets. Applying them creates the group if it `is_new`."""

    changes: list[PlannedOffset]
    is_new: bool


async def plan_reset(
    admin: Admin,
    name: str,
    to: Position,
    topics: Sequence[str],
    partitions: Sequence[int],
    *,
    is_share: bool = False,
    inform: Callable[[str], None] = doubt,
) -> ResetPlan:
    """Plan a reset without changing anything, and doubt one that skips records by mistake or repeats jobs.

    Empty `topics` or `partitions` select all. `is_share` requires a share group, or asks for one if the group is new.
    A reset to the start is meant to repeat jobs, so their number goes to `inform`.
    Raises `ResetRefused` or `KafkaError`.
    """
    _check_is_idle(group := await _find_group(admin, name))
    if is_share and group is not None and group.group_type != SHARE:
        raise ResetRefused(f"group {name!r} is not a share group; if it was created by mistake, delete it first")
    if not is_share and group is None and await _has_share_settings(admin, name):
        with only_warning():  # released scripts may reset such a group
            doubt(
                f"group {name!r} has the settings of a share group, but a reset creates it as a consumer group, which "
                "share consumers cannot join",
                option="use --share",
            )
    progress = await share_offsets(admin, group)  # before the ends, so that new jobs cannot hide finished ones
    rows = {row.partition: row for row in await _rows_of(admin, name, topics, partitions)}
    logs = {key: range(row.beginning or 0, row.high_watermark or 0) for key, row in rows.items()}
    committed = {key: row.committed for key, row in rows.items() if row.committed is not None}
    if to.kind is Anchor.SHIFT and (lacking := rows.keys() - committed):
        raise ResetRefused(f"the group has no offset in {min(lacking)} to shift from; specify an absolute offset")
    resolved = await resolve(to, logs, admin.list_offsets, committed)
    changes = [PlannedOffset(rows[key], *one) for key, one in resolved.items()]

    _doubt_offsets_beyond_the_end(to, changes)
    skipped = {change.row.partition: _skipped_by(change) for change in changes}
    check_one_offset(to, skipped, names_topics=bool(topics), names_partitions=bool(partitions))
    _warn_of_skips_to_a_time(to, changes)
    _report_repeated_jobs(changes, progress, inform if to.kind is Anchor.START else doubt)
    return ResetPlan(changes, is_new=group is None)


def _skipped_by(change: PlannedOffset) -> range:
    """Return the offsets from the group's first unread record to its new offset. A move backward skips none."""
    first_unread = max(change.row.committed or 0, change.row.beginning or 0)
    return range(first_unread, change.offset)


def _doubt_offsets_beyond_the_end(to: Position, changes: Sequence[PlannedOffset]) -> None:
    """Doubt an offset or a shift that was clamped to the end of a log, if that skips records."""
    for change in changes:
        is_clamped_to_end = change.remark is not None and change.offset == (change.row.high_watermark or 0)
        if to.kind is not Anchor.TIME and is_clamped_to_end and _skipped_by(change):
            doubt(f"{change.row.partition} {change.remark}, so {RESET.harm}", RESET.harm, option=RESET.option)


def _warn_of_skips_to_a_time(to: Position, changes: Sequence[PlannedOffset]) -> None:
    """Warn if a reset to a time, which is usually meant to go back, moves a committed offset forward."""
    skipping = [one.row.partition for one in changes if one.row.committed is not None and _skipped_by(one)]
    if to.kind is Anchor.TIME and skipping:
        with only_warning():  # released scripts may skip to a time on purpose
            doubt(
                f"the group has not reached that time in {', '.join(map(str, skipping))}, so the reset moves it "
                "forward there and skips unread records",
                RESET.harm,
            )


def count_repeated_jobs(progress: ShareOffset, new_offset: int, end_offset: int) -> int:
    """Return at most how many finished jobs a share group runs again after a reset to `new_offset`.

    A reset forgets the jobs that were finished beyond the start offset. The coordinator reports how many there are,
    but not which. If it reports no lag, any of them may be finished.
    """
    if progress.start_offset is None:
        return 0
    finished_beyond_start = max(0, end_offset - progress.start_offset - (progress.lag or 0))
    rewound = max(0, progress.start_offset - new_offset)
    return min(rewound + finished_beyond_start, end_offset - new_offset)


def _report_repeated_jobs(
    changes: Sequence[PlannedOffset], progress: Mapping[TopicPartition, ShareOffset], report: Callable[[str], None]
) -> None:
    counts = {
        row.partition: count_repeated_jobs(progress[row.partition], offset, row.high_watermark or 0)
        for row, offset, _ in changes
        if row.partition in progress
    }
    if total := sum(counts.values()):
        jobs = "1 finished job" if total == 1 else f"{total:,} finished jobs"
        topics = ", ".join(sorted({key.topic for key, count in counts.items() if count}))
        with only_warning():  # released scripts may repeat jobs on purpose
            report(
                f"the reset makes up to {jobs} of {topics} run again, because a share group then gets every job from "
                "its new offset on"
            )


async def apply_reset(
    admin: Admin, name: str, offsets: Mapping[TopicPartition, int], *, is_share: bool = False
) -> Mapping[TopicPartition, KafkaError | None]:
    """Set the offsets of a group of any type, and return each partition's error. Raises like `plan_reset`."""
    group = await _find_group(admin, name)
    _check_is_idle(group)
    if is_share or (group is not None and group.group_type == SHARE):
        return await admin.share_groups.alter_offsets(name, offsets, return_errors=True)
    return await admin.groups.commit(name, offsets, return_errors=True)


async def _find_group(admin: Admin, name: str) -> GroupDescription | None:
    found = (await admin.groups.describe([name]))[name]
    if isinstance(found, KafkaError) and not isinstance(found, GroupIdNotFound):
        raise found
    return found if isinstance(found, GroupDescription) else None


async def _has_share_settings(admin: Admin, name: str) -> bool:
    """False also if the settings cannot be read, as on a Kafka before 4.0."""
    resource = ConfigResource.group(name)
    with suppress(KafkaError):
        entries = or_raise((await admin.describe_configs([resource]))[resource]).values()
        return any(one.source is ConfigSource.GROUP and one.name.startswith("share.") for one in entries)
    return False


def _check_is_idle(group: GroupDescription | None) -> None:
    if group is not None and group.state != EMPTY:
        members = "1 member" if len(group.members) == 1 else f"{len(group.members):,} members"
        raise ResetRefused(f"group {group.group_id!r} is {group.state} with {members}; {STOP_MEMBERS}")


async def _rows_of(admin: Admin, name: str, topics: Sequence[str], partitions: Sequence[int]) -> Sequence[PartitionLag]:
    """Return the partitions to reset: the selected ones, or all with a committed offset.

    Raises `ResetRefused` for an unknown or unavailable partition, or an empty selection.
    """
    wanted: list[TopicPartition] = []
    for topic in topics:
        info = await admin.describe_topic(topic)
        wanted += [TopicPartition(topic, row.partition) for row in info.partitions]
    rows = [row for row in await admin.groups.lag(name, wanted) if not topics or row.partition.topic in topics]
    if not rows:
        raise TopicRequired(f"group {name!r} has no committed offsets; specify a topic")
    missing = set(partitions) - {row.partition.partition for row in rows}
    if missing:
        raise ResetRefused(
            f"there is no partition {min(missing)} in {' or '.join(sorted({r.partition.topic for r in rows}))}"
        )
    rows = [row for row in rows if not partitions or row.partition.partition in partitions]
    if unavailable := [str(row.partition) for row in rows if not row.is_available]:
        raise ResetRefused(
            f"unavailable partitions: {', '.join(unavailable)}; nothing was reset, so retry or select the others"
        )
    return rows
