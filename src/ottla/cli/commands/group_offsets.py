"""`ottla groups reset` and `forget`: change or delete a group's committed offsets.

As in Kafka's tool, an out-of-range offset is clamped to the log, with a warning.
"""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

import click

from ottla.cli.common.options import bootstrap_option, cluster_settings, examples, json_option, parse_time
from ottla.cli.common.output import Refused, count_text, failed_rows, print_json, print_table, report_changes, run, say
from ottla.client.admin.admin import Admin
from ottla.client.admin.groups import SHARE, GroupDescription, PartitionLag
from ottla.client.group.offsets import OffsetAndMetadata
from ottla.client.list_offsets import OffsetAndTimestamp
from ottla.clock import SystemClock
from ottla.errors import GroupIdNotFound, KafkaError
from ottla.model import TopicPartition

EMPTY: Final = "Empty"

topic_option = click.option(
    "-t", "--topic", "topics", multiple=True, help="Only this topic, even if the group has no offsets for it."
)
partition_option = click.option(
    "-p", "--partition", "partitions", type=click.IntRange(min=0), multiple=True, help="Only this partition."
)
dry_run_option = click.option("-n", "--dry-run", is_flag=True, help="Show the changes without applying them.")


# ---- reset targets


@dataclass(frozen=True, slots=True)
class ResetTarget:
    """A reset target: start, end, an offset, a relative shift or a time."""

    text: str
    timestamp_ms: int | None = None

    @classmethod
    def parse(cls, text: str) -> ResetTarget:
        """Raises `click.BadParameter`."""
        if text.startswith("@"):
            return cls(text, parse_time(text[1:], SystemClock().wall_ms()))
        number = text[1:] if text[:1] in ("+", "-") else text
        if text not in ("start", "end") and not number.isdecimal():
            raise click.BadParameter(f"expected start, end, OFFSET, +N, -N or @TIME, got {text!r}", param_hint="--to")
        return cls(text)

    def in_partition(self, row: PartitionLag, at_time: int | None) -> Change:
        """Resolve the target for one partition. `at_time` is the offset found for the timestamp, if any.

        Raises `Refused` for a relative shift without a committed offset.
        """
        beginning, end = row.beginning or 0, row.high_watermark or 0
        if self.text in ("start", "end"):
            return Change(row, beginning if self.text == "start" else end)
        if self.timestamp_ms is not None:
            return _clamp(row, end, "has no record at or after that time") if at_time is None else _clamp(row, at_time)
        if self.text[0] not in "+-":
            return _clamp(row, int(self.text))
        if row.committed is None:
            raise Refused(f"the group has no offset in {row.partition} to shift from; specify an absolute offset")
        return _clamp(row, row.committed + int(self.text))


class Change(NamedTuple):
    """A partition's new offset, with a remark if it differs from the requested one."""

    row: PartitionLag
    offset: int
    remark: str | None = None


def _clamp(row: PartitionLag, offset: int, remark: str | None = None) -> Change:
    """Clamp an offset to the log's range."""
    beginning, end = row.beginning or 0, row.high_watermark or 0
    if offset < beginning:
        return Change(row, beginning, f"begins at {beginning}, and {offset} is before that")
    if offset > end:
        return Change(row, end, f"ends at {end}, and {offset} is after that")
    return Change(row, offset, remark)


# ---- reset


@click.command(
    epilog=examples(
        "ottla groups reset billing --to start --dry-run",
        "ottla groups reset billing --to -100",
        "ottla groups reset billing --to @-2h --topic orders --partition 0 --json",
    )
)
@click.argument("name", metavar="GROUP")
@click.option(
    "--to",
    "where",
    required=True,
    metavar="WHERE",
    help="start, end, an offset, +N or -N from the committed offset, or @TIME (@-1h, @2026-05-04T12:00).",
)
@topic_option
@partition_option
@dry_run_option
@json_option
@bootstrap_option
def reset(
    name: str,
    where: str,
    topics: tuple[str, ...],
    partitions: tuple[int, ...],
    dry_run: bool,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Reset a group's offsets. The group must have no members.

    An offset outside the log is replaced by the nearest valid one, with a warning.
    """
    to = ResetTarget.parse(where)

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            group = await _find_group(admin, name)
            _check_is_idle(group)
            rows = await _rows_of(admin, name, topics, partitions)
            times = await _offsets_at_time(admin, to.timestamp_ms, rows)
            changes = [to.in_partition(row, times.get(row.partition)) for row in rows]
            results: Mapping[TopicPartition, KafkaError | None] = {}
            if not dry_run and group is not None and group.group_type == SHARE:
                results = await admin.share_groups.alter_offsets(name, {it.row.partition: it.offset for it in changes})
            elif not dry_run:
                offsets = {change.row.partition: OffsetAndMetadata(change.offset) for change in changes}
                results = await admin.groups.commit(name, offsets)
        _print_changes(changes, results, as_json=as_json)
        for change in changes:
            if change.remark is not None:
                say(f"{change.row.partition} {change.remark}: using {change.offset}")
        if dry_run:
            say("nothing was changed; omit --dry-run to apply")
        return failed_rows((str(partition), error) for partition, error in results.items())

    run(work())


async def _find_group(admin: Admin, name: str) -> GroupDescription | None:
    found = (await admin.groups.describe([name]))[name]
    if isinstance(found, KafkaError) and not isinstance(found, GroupIdNotFound):
        raise found
    return found if isinstance(found, GroupDescription) else None


def _check_is_idle(group: GroupDescription | None) -> None:
    if group is not None and group.state != EMPTY:
        raise Refused(
            f"group {group.group_id!r} is {group.state} with {count_text(len(group.members), 'member')}; "
            "stop them first"
        )


async def _rows_of(admin: Admin, name: str, topics: Sequence[str], partitions: Sequence[int]) -> Sequence[PartitionLag]:
    """Return the partitions to reset: the selected ones, or all with a committed offset.

    Raises `Refused` for an unknown partition or an empty selection.
    """
    wanted: list[TopicPartition] = []
    for topic in topics:
        info = await admin.describe_topic(topic)
        wanted += [TopicPartition(topic, row.partition) for row in info.partitions]
    rows = [
        row
        for row in await admin.groups.lag(name, wanted)
        if row.high_watermark is not None and (not topics or row.partition.topic in topics)
    ]
    if not rows:
        raise Refused(f"group {name!r} has no committed offsets; specify a topic with --topic")
    missing = set(partitions) - {row.partition.partition for row in rows}
    if missing:
        raise Refused(
            f"there is no partition {min(missing)} in {' or '.join(sorted({r.partition.topic for r in rows}))}"
        )
    return [row for row in rows if not partitions or row.partition.partition in partitions]


async def _offsets_at_time(
    admin: Admin, timestamp_ms: int | None, rows: Sequence[PartitionLag]
) -> dict[TopicPartition, int]:
    if timestamp_ms is None:
        return {}
    results = await admin.list_offsets(dict.fromkeys((row.partition for row in rows), timestamp_ms))
    for result in results.values():
        if isinstance(result, KafkaError):  # treating it as "no such record" would skip to the end
            raise result
    return {
        partition: result.offset
        for partition, result in results.items()
        if isinstance(result, OffsetAndTimestamp) and result.offset >= 0
    }


def _print_changes(
    changes: Sequence[Change], results: Mapping[TopicPartition, KafkaError | None], *, as_json: bool
) -> None:
    if as_json:
        print_json(
            [
                {
                    "topic": row.partition.topic,
                    "partition": row.partition.partition,
                    "committed_offset": row.committed,
                    "new_offset": offset,
                    "error": None if (error := results.get(row.partition)) is None else error.name,
                }
                for row, offset, _ in changes
            ]
        )
        return
    print_table(
        ["topic", "partition", "committed", "new"],
        [(row.partition.topic, row.partition.partition, row.committed, offset) for row, offset, _ in changes],
    )


# ---- forget


@click.command(
    epilog=examples(
        "ottla groups forget billing --topic orders --dry-run",
        "ottla groups forget billing --topic orders --json",
    )
)
@click.argument("name", metavar="GROUP")
@topic_option
@partition_option
@dry_run_option
@json_option
@bootstrap_option
def forget(
    name: str, topics: tuple[str, ...], partitions: tuple[int, ...], dry_run: bool, as_json: bool, bootstrap: str
) -> None:
    """Delete a group's committed offsets, for all topics or the given ones.

    The group may have members, as long as none subscribes to those topics. A share group must be empty.
    """

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            group = (await admin.groups.describe([name]))[name]
            is_share = isinstance(group, GroupDescription) and group.group_type == SHARE
            if is_share and partitions:
                raise Refused("a share group's offsets can be deleted only for whole topics; omit --partition")
            committed = sorted(
                await admin.share_groups.offsets(name) if is_share else await admin.groups.committed(name)
            )
            chosen = [
                one
                for one in committed
                if (not topics or one.topic in topics) and (not partitions or one.partition in partitions)
            ]
            if not chosen:
                raise Refused(f"group {name!r} has no committed offsets{' for these partitions' if committed else ''}")
            results: Mapping[TopicPartition, KafkaError | None] = dict.fromkeys(chosen)
            if not dry_run and is_share:
                by_topic = await admin.share_groups.delete_offsets(name, (one.topic for one in chosen))
                results = {one: by_topic[one.topic] for one in chosen}
            elif not dry_run:
                results = await admin.groups.delete_offsets(name, chosen)
        by_name = {str(partition): error for partition, error in results.items()}
        code = report_changes(by_name, "would be forgotten" if dry_run else "forgotten", as_json=as_json)
        if dry_run:
            say("nothing was changed; omit --dry-run to apply")
        return code

    run(work())
