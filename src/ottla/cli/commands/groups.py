"""`ottla groups`: list, describe and delete groups, and show members and lag. `group_offsets` changes offsets."""

import asyncio
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final, NamedTuple

import click

from ottla.cli.commands.group_offsets import forget, reset
from ottla.cli.common.blockages import find_blockages, warn_of_blockages
from ottla.cli.common.options import bootstrap_option, cluster_settings, examples, json_option
from ottla.cli.common.output import (
    UNKNOWN,
    count_text,
    failed_rows,
    print_json,
    print_line,
    print_table,
    report_changes,
    run,
    say,
    warn,
)
from ottla.cli.common.safety import force_option
from ottla.client.admin.admin import Admin
from ottla.client.admin.groups import SHARE, STATES, STREAMS, TYPES, GroupDescription, MemberDescription, PartitionLag
from ottla.client.admin.lag import total_lag, without_position
from ottla.common.clock import SystemClock
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.health.lag import sum_lags
from ottla.common.inputs.wording import some
from ottla.errors import GroupIdNotFound, KafkaError, LeaderNotAvailable
from ottla.model import TopicPartition
from ottla.toolkit.errors import Refused
from ottla.toolkit.manage.lag_causes import Cause, CauseKind, find_causes, find_held_groups
from ottla.toolkit.manage.topic_settings import required_in, topic_settings
from ottla.toolkit.manage.unread import (
    NOT_STARTED,
    GroupProgress,
    certainly_missed,
    describe_partial_count,
    may_be_markers,
    measure_all_groups,
    measure_in_detail,
)
from ottla.toolkit.manage.warning_text import up_to
lazy from ottla.acls import Operation
lazy from ottla.toolkit.manage.impact import impact_of_deleting
lazy from ottla.toolkit.manage.permissions import cluster_denial

HINT_SECONDS: Final = 5.0
REMARKS: Final = ("missed", "blocked")
"""The fields that a group has only where they apply. A table has their columns only if a group needs them."""


def _admin(bootstrap: str) -> Admin:
    return Admin(bootstrap, cluster=cluster_settings())


@click.group()
def groups() -> None:
    """List, describe and delete groups, show lag and members, and reset offsets."""


groups.add_command(reset)
groups.add_command(forget)


# ---- list


@groups.command("list", epilog=examples("ottla groups list --lag", "ottla groups list --state empty --json"))
@click.option(
    "--state",
    "states",
    type=click.Choice(STATES, case_sensitive=False),
    multiple=True,
    help="Only groups in this state.",
)
@click.option(
    "--type", "types", type=click.Choice(TYPES, case_sensitive=False), multiple=True, help="Only groups of this type."
)
@click.option(
    "--lag",
    "with_lag",
    is_flag=True,
    help="Show each group's lag, and in how many partitions of its topics it has no commit.",
)
@json_option
@bootstrap_option
def list_groups(states: tuple[str, ...], types: tuple[str, ...], with_lag: bool, as_json: bool, bootstrap: str) -> None:
    """List groups.

    The lag leaves out the partitions in which a group has no commit. But a queue or a required group reads such a
    partition from the start, so there all its records count. A required group that has never run is listed only with
    --lag, in the state NotStarted.

    Two more columns appear where they apply. "blocked" marks a queue that has stopped behind one job. With --lag,
    "missed" counts the records that were deleted before the group read them. It is "partial" if records were also
    deleted where the group has no commit. With --lag, a note names each open transaction that may hold a group back.
    """

    async def work() -> int:
        async with _admin(bootstrap) as admin:
            found = await admin.groups.list_groups(states=states, types=types)
            rows: dict[str, dict[str, object]] = {
                one.group_id: {
                    "group": one.group_id,
                    "type": one.group_type.lower() or None,
                    "protocol_type": one.protocol_type,
                    "state": one.state or None,
                }
                for one in found
            }
            columns = {"group": "group", "type": "type", "protocol": "protocol_type", "state": "state"}
            errors: dict[str, KafkaError] = {}
            if with_lag:
                columns |= {"lag": "lag", "without commit": "partitions_without_commit"}
                errors = await _add_lags(admin, rows, is_filtered=bool(states or types))
            if await cluster_denial(admin, Operation.DESCRIBE):
                say("without Describe on the cluster, this list has only the groups that you may describe")
            health = await find_blockages(admin, is_needed=any(row["type"] == SHARE for row in rows.values()))
        for name, row in rows.items():
            if blockages := health.blockages(name):
                row["blocked"] = True
                warn_of_blockages(blockages)
        if as_json:
            print_json(list(rows.values()))
        else:
            columns |= {field: field for field in REMARKS if any(field in row for row in rows.values())}
            shown = map(_list_cells, rows.values())
            print_table(list(columns), [[row[field] for field in columns.values()] for row in shown])
        return failed_rows(errors.items())

    run(work())


def _list_cells(row: Mapping[str, object]) -> dict[str, object]:
    return {
        **row,
        "protocol_type": row["protocol_type"] or None,
        "missed": f"{row['missed']} (partial)" if "deleted_before_start" in row else row.get("missed"),
        "blocked": "blocked" if "blocked" in row else None,
    }


async def _add_lags(admin: Admin, rows: dict[str, dict[str, object]], *, is_filtered: bool) -> dict[str, KafkaError]:
    """Add the lag to the row of each group, and a row for each required group that never ran. Return the errors."""
    for row in rows.values():
        row.update(lag=None, partitions_without_commit=None)
    errors = {}
    measured = await measure_all_groups(admin)
    held = await find_held_groups(admin, measured, SystemClock().wall_ms())
    for group, progress in measured:
        name = group.group_id
        if group.state == NOT_STARTED and not is_filtered:
            rows[name] = {"group": name, "type": group.group_type, "protocol_type": "", "state": group.state}
            rows[name].update(lag=None, partitions_without_commit=len(progress.awaited))
        if name not in rows:
            continue
        _report_causes(name, held[name])
        row = rows[name]
        row["lag"] = progress.unread
        if group.partitions:
            row["partitions_without_commit"] = len(without_position(admin.cluster, group.partitions))
        if (missed := certainly_missed(progress.missed)) or progress.deleted_before_start:
            row["missed"] = missed
        if progress.deleted_before_start:
            row["deleted_before_start"] = progress.deleted_before_start
        if error := group.error or _unavailable_among([*group.partitions, *progress.awaited.values()]):
            errors[name] = error
    return errors


def _unavailable_among(rows: Sequence[PartitionLag]) -> KafkaError | None:
    """Return an error if a lag is unknown, so that a script does not take it for none."""
    if unavailable := [row.partition for row in rows if not row.is_available]:
        return LeaderNotAvailable(
            f"the lag is unknown in unavailable partitions: {some(unavailable)}; see `ottla cluster`"
        )
    return None


# ---- describe


class _Described(NamedTuple):
    group: GroupDescription
    rows: Sequence[PartitionLag]
    progress: GroupProgress
    causes: Sequence[Cause]

    @property
    def lag(self) -> int | None:
        """A queue's lag is its number of waiting jobs, wherever they are."""
        return self.progress.unread if self.group.group_type == SHARE else total_lag(self.rows)

    @property
    def is_blocked(self) -> bool:
        return any(cause.kind is CauseKind.BLOCKED for cause in self.causes)


@groups.command(epilog=examples("ottla groups describe billing", "ottla groups describe billing --json"))
@click.argument("names", nargs=-1, required=True, metavar="GROUP...")
@json_option
@bootstrap_option
def describe(names: tuple[str, ...], as_json: bool, bootstrap: str) -> None:
    """Show a group's state, its lag in every partition of its topics, and the known causes of that lag.

    A partition without a commit has no lag, so its row says how many records it holds. A queue's lag includes those
    records. If a topic requires the group, "unread" adds them to the lag, as `ottla groups list --lag` does. Records
    that were deleted before the group read them are reported as missed, until it moves past them.
    """

    async def work() -> int:
        async with _admin(bootstrap) as admin:
            found = await admin.groups.describe(names)
            known = [group for group in found.values() if isinstance(group, GroupDescription)]
            measured = await measure_in_detail(admin, known)
            health = await find_blockages(admin, is_needed=any(group.group_type == SHARE for group in known))
            if absent := [name for name, group in found.items() if isinstance(group, GroupIdNotFound)]:
                await _report_required(admin, absent)
            described = []
            for group in known:
                rows, progress = measured[group.group_id]
                if group.group_type == SHARE:
                    rows = [progress.awaited.get(row.partition, row) for row in rows]
                causes = await find_causes(admin, group, rows, health, SystemClock().wall_ms())
                described.append(_Described(group, rows, progress, causes))
        if as_json:
            print_json([_described_json(one) for one in described])
        else:
            for one in described:
                _print_described(one)
        for one in described:
            _report_missed(one.group.group_id, one.progress.missed)
            if deleted := one.progress.deleted_before_start:
                say(f"group {one.group.group_id!r}: {describe_partial_count(deleted)}")
            _report_causes(one.group.group_id, one.causes)
        unknown = [(one.group.group_id, error) for one in described if (error := _unavailable_among(one.rows))]
        return failed_rows([*found.items(), *unknown])

    run(work())


async def _report_required(admin: Admin, absent: Sequence[str]) -> None:
    """Name the topics that keep records for groups that do not exist. This is only a hint, so failures are ignored."""
    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(HINT_SECONDS):
            settings = await topic_settings(admin, [one.name for one in await admin.list_topics()], [REQUIRED_GROUPS])
        for name in absent:
            if topics := sorted(topic for topic, entries in settings.items() if name in required_in(entries)):
                say(
                    f"group {name!r} has no offsets yet, but is required by {', '.join(topics)}; "
                    f"for its unread records, see `ottla topics describe {shlex.quote(topics[0])}`"
                )


def _report_missed(name: str, missed: Mapping[TopicPartition, int]) -> None:
    if not (total := sum(missed.values())):
        return
    topics = ", ".join(sorted({partition.topic for partition, count in missed.items() if count}))
    if may_be_markers(missed):
        say(
            f"group {name!r} has not passed {count_text(total, 'deleted offset')} of {topics}; "
            "each held a transaction marker or an unread record"
        )
    else:
        warn(
            f"group {name!r} has missed {up_to(total, 'record')} of {topics}, deleted before it read them; "
            "the count includes any transaction markers"
        )


def _report_causes(name: str, causes: Sequence[Cause]) -> None:
    for cause in causes:
        if cause.kind is CauseKind.BLOCKED:
            warn(cause.text)
        else:
            say(f"group {name!r}: {cause.text}" + (f"; to abort it, run: {cause.remedy}" if cause.remedy else ""))


def _owners(group: GroupDescription) -> Mapping[TopicPartition, MemberDescription]:
    if group.group_type == SHARE:  # its partitions have no single owner
        return {}
    return {partition: member for member in group.members for partition in member.assignment or ()}


def _described_json(found: _Described) -> dict[str, object]:
    group, rows, progress, causes = found
    missed = progress.missed
    owners = _owners(group)
    described = _group_json(group)
    described["members"] = len(group.members)
    described["lag"] = found.lag
    described["missed"] = sum_lags(missed.get(row.partition) for row in rows if row.committed is not None)
    if progress.deleted_before_start:
        described["deleted_before_start"] = progress.deleted_before_start
    if progress.awaited:
        described["unread"] = progress.unread
    if found.is_blocked:
        described["blocked"] = True
    described["causes"] = [
        {
            "kind": cause.kind.value,
            "message": cause.text,
            "transactional_id": cause.transaction and cause.transaction.transactional_id,
            "start_time_ms": cause.transaction and cause.transaction.start_time_ms,
        }
        for cause in causes
    ]
    described["partitions"] = [
        {
            "topic": row.partition.topic,
            "partition": row.partition.partition,
            "committed_offset": row.committed,
            "beginning_offset": row.beginning,
            "high_watermark": row.high_watermark,
            "lag": row.lag,
            "missed": missed.get(row.partition),
            "metadata": row.metadata,
            "member_id": owner.member_id if (owner := owners.get(row.partition)) is not None else None,
        }
        for row in rows
    ]
    return described


def _group_json(group: GroupDescription) -> dict[str, object]:
    return {
        "group": group.group_id,
        "type": group.group_type,
        "protocol_type": group.protocol_type,
        "state": group.state,
        "assignor": group.assignor or None,
        "group_epoch": group.group_epoch,
        "assignment_epoch": group.assignment_epoch,
    }


def _print_described(found: _Described) -> None:
    group, rows, progress, _ = found
    owners = _owners(group)
    heading = [group.group_id, group.group_type, group.state, count_text(len(group.members), "member")]
    heading.append(f"lag {UNKNOWN if found.lag is None else found.lag}")
    if progress.unread != found.lag:
        heading.append(f"unread {UNKNOWN if progress.unread is None else progress.unread}")
    if missed := certainly_missed(progress.missed):
        heading.append(f"missed {missed} (partial)" if progress.deleted_before_start else f"missed {missed}")
    if found.is_blocked:
        heading.append("blocked")
    print_line("  ".join(heading))
    has_notes = any(row.committed is None for row in rows)
    print_table(
        ["topic", "partition", "committed", "beginning", "end", "lag", "member", "host", *["note"] * has_notes],
        [
            (
                row.partition.topic,
                row.partition.partition,
                row.committed,
                row.beginning,
                row.high_watermark,
                row.lag,
                owner.member_id if (owner := owners.get(row.partition)) is not None else None,
                owner.client_host if owner is not None else None,
                *[_note_on(row)] * has_notes,
            )
            for row in rows
        ],
    )


def _note_on(row: PartitionLag) -> str | None:
    if row.committed is not None:
        return None
    return "no commit" if row.stored is None else f"no commit; holds {up_to(len(row.stored), 'record')}"


# ---- members


@groups.command(
    epilog=examples(
        "ottla groups members billing",
        "ottla groups members billing --json",
        "ottla groups members billing --remove-all --reason 'new assignor'",
    )
)
@click.argument("name", metavar="GROUP")
@click.option("--remove", "removed", multiple=True, metavar="MEMBER", help="Remove a member by instance or member id.")
@click.option("--remove-all", is_flag=True, help="Remove all members.")
@click.option("--reason", default="", metavar="TEXT", help="Reason for the removal, for the broker's log.")
@json_option
@bootstrap_option
def members(name: str, removed: tuple[str, ...], remove_all: bool, reason: str, as_json: bool, bootstrap: str) -> None:
    """Show a group's members and their assignments, optionally after removing some.

    A removed member's partitions are reassigned. A running client rejoins, so use this for clients that have stopped,
    such as static members with a long session timeout.
    """

    async def work() -> int:
        async with _admin(bootstrap) as admin:
            group = await _get(admin, name)
            results: Mapping[str, KafkaError | None] = {}
            if removed or remove_all:
                leaving = group.members if remove_all else _find_members(group, removed)
                results = await admin.groups.remove_members(name, leaving, reason=reason, return_errors=True)
                group = await _get(admin, name)
        for one, error in results.items():
            if error is None:
                say(f"{one} removed")
        if as_json:
            print_json({**_group_json(group), "members": [_member_json(member, group) for member in group.members]})
        else:
            _print_members(group)
        return failed_rows(results.items())

    run(work())


def _find_members(group: GroupDescription, names: Sequence[str]) -> list[MemberDescription]:
    """Return the members with these instance ids or member ids. Raises `Refused` for an unknown one."""
    found = []
    for name in dict.fromkeys(names):
        member = next((one for one in group.members if name in (one.instance_id, one.member_id)), None)
        if member is None:
            raise Refused(f"group {group.group_id!r} has no member {name!r}; see `ottla groups members`")
        found.append(member)
    return found


def _print_members(group: GroupDescription) -> None:
    task_columns = ["active tasks", "standby tasks"] if group.group_type == STREAMS else []
    print_table(
        ["member", "instance", "client", "host", "epoch", "assignment", *task_columns],
        [
            (
                member.member_id,
                member.instance_id,
                member.client_id,
                member.client_host,
                member.member_epoch,
                None if member.assignment is None else " ".join(map(str, sorted(member.assignment))),
                *(" ".join(tasks) for tasks in (member.active_tasks, member.standby_tasks) if tasks is not None),
            )
            for member in group.members
        ],
    )


def _member_json(member: MemberDescription, group: GroupDescription) -> dict[str, object]:
    return {
        "member_id": member.member_id,
        "instance_id": member.instance_id,
        "client_id": member.client_id,
        "host": member.client_host,
        "member_epoch": member.member_epoch,
        "protocol": "classic" if member.speaks_classic else group.group_type,
        "assignment": _partitions_json(member.assignment),
        "target": _partitions_json(member.target),
        "active_tasks": list(member.active_tasks or ()),
        "standby_tasks": list(member.standby_tasks or ()),
    }


def _partitions_json(partitions: Sequence[TopicPartition] | None) -> list[dict[str, object]] | None:
    if partitions is None:
        return None
    return [{"topic": one.topic, "partition": one.partition} for one in sorted(partitions)]


async def _get(admin: Admin, name: str) -> GroupDescription:
    found = (await admin.groups.describe([name]))[name]
    if isinstance(found, GroupIdNotFound):
        raise Refused(f"group {name!r} does not exist; see `ottla groups list`")
    if isinstance(found, KafkaError):
        raise found
    return found


# ---- delete


@groups.command(epilog=examples("ottla groups delete billing"))
@click.argument("names", nargs=-1, required=True, metavar="GROUP...")
@force_option
@json_option
@bootstrap_option
def delete(names: tuple[str, ...], force: bool, as_json: bool, bootstrap: str) -> None:
    """Delete empty groups and their offsets."""

    async def work() -> int:
        async with _admin(bootstrap) as admin:
            if not force:
                (await impact_of_deleting(admin, names)).check()
            results = await admin.groups.delete(names, return_errors=True)
        return report_changes(results, "deleted", as_json=as_json)

    run(work())
