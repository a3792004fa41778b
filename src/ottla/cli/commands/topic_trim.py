"""`ottla topics trim`: delete the oldest records of a topic with DeleteRecords."""

from collections.abc import Mapping

import click

from ottla.cli.common.options import (
    bootstrap_option,
    cluster_settings,
    examples,
    json_option,
    partition_option,
    position_of,
)
from ottla.cli.common.output import failed_rows, print_json, print_table, run
from ottla.cli.common.safety import force_option
from ottla.client.admin.admin import Admin
from ottla.client.network.metadata import TopicInfo
from ottla.common.protocol.apis import ApiKey
from ottla.errors import KafkaError
from ottla.model import IsolationLevel, TopicPartition
from ottla.toolkit.errors import Refused
lazy from ottla.acls import Operation
lazy from ottla.cli.common.dry_runs import end_dry_run
lazy from ottla.toolkit.manage.impact import Impact, impact_of_trim
lazy from ottla.toolkit.manage.permissions import require_api, topic_denials
lazy from ottla.toolkit.manage.positions import TRIM, Anchor, check_one_offset, resolve
lazy from ottla.toolkit.manage.rules import trim_refusal
lazy from ottla.toolkit.search.fetching import log_ranges
lazy from ottla.toolkit.search.letters import impact_on_letters


@click.command(
    epilog=examples(
        "ottla topics trim orders --before @-7d", "ottla topics trim orders --before end --partition 0 --dry-run"
    )
)
@click.argument("name")
@click.option(
    "-o",
    "--before",
    "--offset",
    "before",
    required=True,
    metavar="WHERE",
    help="The first record to keep: an offset, @TIME (@-7d, @2026-05-04), or end to delete all.",
)
@partition_option
@click.option("-n", "--dry-run", is_flag=True, help="Show the new beginning offsets without deleting anything.")
@force_option
@json_option
@bootstrap_option
def trim(
    name: str, before: str, partitions: tuple[int, ...], dry_run: bool, force: bool, as_json: bool, bootstrap: str
) -> None:
    """Permanently delete the records before an offset or a time.

    Nothing is deleted if the offset is past the end of any selected partition. A time in the future
    is a likely mistake, and so is deleting unfinished dead letters, or records that a required group
    has not read.
    """
    position = position_of(before, TRIM, "--before")

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            topic = await admin.describe_topic(name)
            count = len(topic.partitions)
            if partitions and max(partitions) >= count:
                raise Refused(f"topic {name!r} has partitions 0 to {count - 1}, not {max(partitions)}")
            selected = [TopicPartition(name, number) for number in sorted(set(partitions or range(count)))]
            logs = await log_ranges(admin, selected, IsolationLevel.READ_UNCOMMITTED)
            for key, log in logs.items():
                if position.kind is Anchor.OFFSET and position.number > log.stop:
                    raise Refused(f"offset {before} is past the end of {key} ({log.stop}); nothing was deleted")
            targets = {key: one.offset for key, one in (await resolve(position, logs, admin.list_offsets)).items()}
            moves = {key: range(logs[key].start, offset) for key, offset in targets.items()}
            check_one_offset(position, moves, names_topics=True, names_partitions=bool(partitions))
            impact = Impact()
            if not force and any(moves.values()):
                impact = await impact_of_trim(admin, name, targets)
                impact = impact.plus(await impact_on_letters(admin, [topic], targets))
            if not dry_run:
                impact.check()
            results = await _trim(admin, topic, targets, dry_run=dry_run)
        rows = [
            (
                name,
                partition.partition,
                logs[partition].start,
                *((None, result.name) if isinstance(result, KafkaError) else (result, None)),
            )
            for partition, result in sorted(results.items())
        ]
        if as_json:
            keys = ("topic", "partition", "previous_beginning_offset", "beginning_offset", "error")
            print_json([dict(zip(keys, row, strict=True)) for row in rows])
        else:
            print_table(["topic", "partition", "previous beginning", "beginning"], [row[:-1] for row in rows])
        if dry_run:
            end_dry_run(impact)
        return failed_rows((str(partition), result) for partition, result in results.items())

    run(work())


async def _trim(
    admin: Admin, topic: TopicInfo, targets: Mapping[TopicPartition, int], *, dry_run: bool
) -> Mapping[TopicPartition, int | KafkaError]:
    """Return the new beginnings or the errors. A DeleteRecords response has no messages, so they are added here."""
    if dry_run:
        await require_api(admin, ApiKey.DELETE_RECORDS)
    results = targets if dry_run else await admin.delete_records(targets, return_errors=True)
    has_failed = any(isinstance(result, KafkaError) for result in results.values())
    if (dry_run or has_failed) and (refusal := await _refusal(admin, topic)):
        return {key: refusal if dry_run or isinstance(one, type(refusal)) else one for key, one in results.items()}
    return results


async def _refusal(admin: Admin, topic: TopicInfo) -> KafkaError | None:
    """Return the error with which the broker is known to refuse deleting records of this topic."""
    if denial := (await topic_denials(admin, [topic.name], Operation.DELETE)).get(topic.name):
        return denial
    return await trim_refusal(admin, topic)
