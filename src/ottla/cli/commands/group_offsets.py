"""`ottla groups reset` and `forget`: change or delete a group's committed offsets.

As in Kafka's tool, an out-of-range offset is clamped to the log.
"""

from collections.abc import Collection, Mapping, Sequence

import click

from ottla.cli.common.options import (
    bootstrap_option,
    cluster_settings,
    examples,
    json_option,
    partition_option,
    position_of,
)
from ottla.cli.common.output import count_text, failed_rows, print_json, print_table, report_changes, run, say
from ottla.cli.common.safety import force_option
from ottla.client.admin.admin import Admin
from ottla.client.admin.groups import SHARE, GroupDescription
from ottla.common.inputs.doubts import doubt
from ottla.common.protocol.apis import ApiKey
from ottla.errors import GroupSubscribedToTopic, KafkaError, NonEmptyGroup
from ottla.model import TopicPartition
from ottla.toolkit.errors import Refused
lazy from ottla.acls import Operation
lazy from ottla.cli.common.dry_runs import end_dry_run
lazy from ottla.toolkit.manage.impact import Impact, impact_of_forgetting
lazy from ottla.toolkit.manage.offset_reset import (
    STOP_MEMBERS,
    PlannedOffset,
    PlanOutdated,
    ResetRefused,
    TopicRequired,
    apply_reset,
    name_kind,
    plan_reset,
)
lazy from ottla.toolkit.manage.permissions import group_denial, require_api, topic_denials
lazy from ottla.toolkit.manage.positions import RESET

topic_option = click.option(
    "-t", "--topic", "topics", multiple=True, help="Only this topic, even if the group has no offsets for it."
)
dry_run_option = click.option("-n", "--dry-run", is_flag=True, help="Show the changes without applying them.")


async def _predict(
    admin: Admin, name: str, partitions: Collection[TopicPartition], on_group: Operation
) -> dict[TopicPartition, KafkaError | None]:
    """Return or raise the errors that missing permissions would cause in a change to these offsets."""
    if denial := await group_denial(admin, name, on_group):
        raise denial
    denials = await topic_denials(admin, {one.topic for one in partitions}, Operation.READ)
    return {one: denials.get(one.topic) for one in partitions}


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
@click.option("--share", "is_share", is_flag=True, help="If the group does not exist, create it as a share group.")
@dry_run_option
@json_option
@bootstrap_option
def reset(
    name: str,
    where: str,
    topics: tuple[str, ...],
    partitions: tuple[int, ...],
    is_share: bool,
    dry_run: bool,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Reset a group's offsets. The group must have no members.

    The reset covers every partition of the group's topics, unless you select some. An offset outside the log is
    replaced by the nearest valid one. Skipping unread records is a likely mistake if WHERE is a time, is past the end,
    or is one offset or +N for several partitions.
    """
    to = position_of(where, RESET, "--to")

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            try:
                plan = await plan_reset(admin, name, to, topics, partitions, is_share=is_share)
                if not dry_run:
                    plan.impact.check()
                offsets = {change.row.partition: change.offset for change in plan.changes}
                results = await (
                    _predict(admin, name, offsets, Operation.READ)
                    if dry_run
                    else apply_reset(admin, name, offsets, plan.positions, is_share=is_share)
                )
            except PlanOutdated as error:
                raise Refused(f"{error}; run the command again") from None
            except ResetRefused as error:
                raise Refused(f"{error} with --topic" if isinstance(error, TopicRequired) else str(error)) from None
        _print_changes(plan.changes, results, as_json=as_json)
        for change in plan.changes:
            if change.remark is not None:
                say(f"{change.row.partition} {change.remark}: using {change.offset}")
        for note in plan.notes:
            say(note)
        if plan.is_new and None in results.values():
            _report_creation(name, is_share=plan.is_share, dry_run=dry_run)
        if dry_run:
            if skipped := sum(change.skipped for change in plan.changes):
                effect, noun = ("discard", "waiting job") if plan.is_share else ("skip", "unread record")
                say(f"the reset would {effect} up to {count_text(skipped, noun)}")
            end_dry_run(plan.impact)
        return failed_rows((str(partition), error) for partition, error in results.items())

    run(work())


def _report_creation(name: str, *, is_share: bool, dry_run: bool) -> None:
    text = f"group {name!r} did not exist and {'would be' if dry_run else 'was'} created"
    text += f" as {name_kind(is_share=is_share)}"
    if not is_share:
        text += "; for a queue, add --share" if dry_run else "; for a queue, delete it and reset it with --share"
    say(text)


def _print_changes(
    changes: Sequence[PlannedOffset], results: Mapping[TopicPartition, KafkaError | None], *, as_json: bool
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
@force_option
@json_option
@bootstrap_option
def forget(
    name: str,
    topics: tuple[str, ...],
    partitions: tuple[int, ...],
    dry_run: bool,
    force: bool,
    as_json: bool,
    bootstrap: str,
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
            for topic in set(topics) - {one.topic for one in chosen}:
                doubt(f"group {name!r} has no offsets to forget in {topic!r}; see `ottla groups describe`")
            impact = Impact() if force else await impact_of_forgetting(admin, name, chosen)
            results: Mapping[TopicPartition, KafkaError | None]
            if dry_run:
                await require_api(admin, ApiKey.DELETE_SHARE_GROUP_OFFSETS if is_share else ApiKey.OFFSET_DELETE)
                results = await _predict(admin, name, chosen, Operation.DELETE)
                in_use = _topics_in_use(group) if isinstance(group, GroupDescription) else set()
                results = {
                    one: error or (GroupSubscribedToTopic() if one.topic in in_use else None)
                    for one, error in results.items()
                }
            else:
                impact.check()
                results = await _delete_offsets(admin, name, chosen, is_share=is_share)
        by_name = {str(partition): error for partition, error in results.items()}
        code = report_changes(by_name, "would be forgotten" if dry_run else "forgotten", as_json=as_json)
        if dry_run:
            end_dry_run(impact)
        return code

    run(work())


async def _delete_offsets(
    admin: Admin, name: str, partitions: Sequence[TopicPartition], *, is_share: bool
) -> Mapping[TopicPartition, KafkaError | None]:
    if not is_share:
        return await admin.groups.delete_offsets(name, partitions, return_errors=True)
    by_topic = await admin.share_groups.delete_offsets(name, (one.topic for one in partitions), return_errors=True)
    return {one: by_topic[one.topic] for one in partitions}


def _topics_in_use(group: GroupDescription) -> set[str]:
    """Return the topics that members read. Raises `NonEmptyGroup` if any member prevents deleting offsets."""
    if group.members and (group.group_type == SHARE or group.protocol_type not in ("consumer", "streams")):
        raise NonEmptyGroup(f"group {group.group_id!r} has members; {STOP_MEMBERS}")
    return {partition.topic for partition in group.assigned}
