"""Plan and apply a reset of a group's offsets. As in Kafka's tool, an out-of-range offset is clamped to the log."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.groups import SHARE, GroupDescription, PartitionLag
from ottla.client.group.offsets import OffsetAndMetadata
from ottla.client.results import all_or_raise
from ottla.errors import GroupIdNotFound, KafkaError
from ottla.model import TopicPartition

EMPTY: Final = "Empty"


class ResetRefused(Exception):
    """The group has members, a partition is unavailable, or the target does not apply to it."""


class TopicRequired(ResetRefused):
    """The group has no offsets, so the reset must name a topic."""


@dataclass(frozen=True, slots=True)
class ResetTarget:
    """A reset target: start, end, an offset, a relative shift or a time."""

    text: str
    timestamp_ms: int | None = None

    def in_partition(self, row: PartitionLag, at_time: int | None) -> PlannedOffset:
        """Resolve the target for one partition. `at_time` is the offset found for the timestamp, if any.

        Raises `ResetRefused` for a relative shift without a committed offset.
        """
        beginning, end = row.beginning or 0, row.high_watermark or 0
        if self.text in ("start", "end"):
            return PlannedOffset(row, beginning if self.text == "start" else end)
        if self.timestamp_ms is not None:
            return _clamp(row, end, "has no record at or after that time") if at_time is None else _clamp(row, at_time)
        if self.text[0] not in "+-":
            return _clamp(row, int(self.text))
        if row.committed is None:
            raise ResetRefused(f"the group has no offset in {row.partition} to shift from; specify an absolute offset")
        return _clamp(row, row.committed + int(self.text))


class PlannedOffset(NamedTuple):
    """A partition's new offset, with a remark if it differs from the requested one."""

    row: PartitionLag
    offset: int
    remark: str | None = None


def _clamp(row: PartitionLag, offset: int, remark: str | None = None) -> PlannedOffset:
    """Clamp an offset to the log's range."""
    beginning, end = row.beginning or 0, row.high_watermark or 0
    if offset < beginning:
        return PlannedOffset(row, beginning, f"begins at {beginning}, and {offset} is before that")
    if offset > end:
        return PlannedOffset(row, end, f"ends at {end}, and {offset} is after that")
    return PlannedOffset(row, offset, remark)


async def plan_reset(
    admin: Admin, name: str, to: ResetTarget, topics: Sequence[str], partitions: Sequence[int]
) -> list[PlannedOffset]:
    """Return a group's new offsets without changing any. Empty `topics` or `partitions` select all.

    Raises `ResetRefused` or `KafkaError`.
    """
    _check_is_idle(await _find_group(admin, name))
    rows = await _rows_of(admin, name, topics, partitions)
    times = await _offsets_at_time(admin, to.timestamp_ms, rows)
    return [to.in_partition(row, times.get(row.partition)) for row in rows]


async def apply_reset(
    admin: Admin, name: str, offsets: Mapping[TopicPartition, int]
) -> Mapping[TopicPartition, KafkaError | None]:
    """Set the offsets of a group of any type, and return each partition's error. Raises like `plan_reset`."""
    group = await _find_group(admin, name)
    _check_is_idle(group)
    if group is not None and group.group_type == SHARE:
        return await admin.share_groups.alter_offsets(name, offsets)
    return await admin.groups.commit(name, {key: OffsetAndMetadata(offset) for key, offset in offsets.items()})


async def _find_group(admin: Admin, name: str) -> GroupDescription | None:
    found = (await admin.groups.describe([name]))[name]
    if isinstance(found, KafkaError) and not isinstance(found, GroupIdNotFound):
        raise found
    return found if isinstance(found, GroupDescription) else None


def _check_is_idle(group: GroupDescription | None) -> None:
    if group is not None and group.state != EMPTY:
        members = "1 member" if len(group.members) == 1 else f"{len(group.members):,} members"
        raise ResetRefused(f"group {group.group_id!r} is {group.state} with {members}; stop them first")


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


async def _offsets_at_time(
    admin: Admin, timestamp_ms: int | None, rows: Sequence[PartitionLag]
) -> dict[TopicPartition, int]:
    if timestamp_ms is None:
        return {}
    results = await admin.list_offsets(dict.fromkeys((row.partition for row in rows), timestamp_ms))
    found = all_or_raise(results)  # treating an error as "no such record" would skip to the end
    return {partition: result.offset for partition, result in found.items() if result.offset >= 0}
