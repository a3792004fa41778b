"""`ottla transactions`: list, describe and abort transactions."""

import asyncio
from contextlib import suppress
from typing import Final

import click

from ottla.cli.common.options import bootstrap_option, cluster_settings, examples, format_time, json_option
from ottla.cli.common.output import DONE, failed_rows, print_json, print_table, report_changes, run, say
from ottla.client.admin.admin import Admin
from ottla.client.admin.transactions import HangingTransaction, TransactionDescription
from ottla.errors import KafkaError, UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.toolkit.manage.rules import abort_transaction

STATES: Final = (
    "Empty",
    "Ongoing",
    "PrepareCommit",
    "PrepareAbort",
    "CompleteCommit",
    "CompleteAbort",
    "PrepareEpochFence",
)
HANGING_CHECK_SECONDS: Final = 2.0
_INT64: Final = click.IntRange(0, 2**63 - 1)


@click.group()
def transactions() -> None:
    """List, describe and abort transactions."""


@transactions.command(
    "list",
    epilog=examples("ottla transactions list", "ottla transactions list --state ongoing --min-duration-ms 60000"),
)
@click.option(
    "--state", "states", type=click.Choice(STATES, case_sensitive=False), multiple=True, help="Only this state."
)
@click.option("--min-duration-ms", type=_INT64, metavar="MS", help="Only transactions that started longer ago.")
@click.option("--pattern", metavar="REGEX", help="Only transactional ids that match this RE2 expression.")
@json_option
@bootstrap_option
def list_transactions(
    states: tuple[str, ...], min_duration_ms: int | None, pattern: str | None, as_json: bool, bootstrap: str
) -> None:
    """List transactional ids and their states. Without filters, also warns of hanging transactions."""

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            found = await admin.transactions.list_transactions(
                states=states, min_duration_ms=min_duration_ms, pattern=pattern
            )
            if not states and min_duration_ms is None and pattern is None:
                await _warn_of_hanging(admin)
        if as_json:
            print_json([listing._asdict() for listing in found])
        else:
            print_table(["id", "state", "producer", "coordinator"], found)
        return DONE

    run(work())


async def _warn_of_hanging(admin: Admin) -> None:
    with suppress(KafkaError, TimeoutError):  # listing needs neither access to the partitions nor their leaders
        async with asyncio.timeout(HANGING_CHECK_SECONDS):
            hanging = await _find_hanging(admin, ())
        for one in hanging:
            say(
                f"a hanging transaction of producer {one.producer_id} blocks {one.topic}-{one.partition} at offset "
                f"{one.start_offset}; see `ottla transactions find-hanging --help`"
            )


@transactions.command("find-hanging", epilog=examples("ottla transactions find-hanging"))
@click.option("--topic", "topics", metavar="TOPIC", multiple=True, help="Only this topic.")
@json_option
@bootstrap_option
def find_hanging(topics: tuple[str, ...], as_json: bool, bootstrap: str) -> None:
    """List transactions that are open in a partition, but that no coordinator tracks.

    They block read_committed consumers and compaction until `ottla transactions abort` ends them. Needs permission to
    describe all transactional ids; a transaction of a hidden id would seem to hang.
    """

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            found = await _find_hanging(admin, topics)
        if as_json:
            print_json([one._asdict() for one in found])
        else:
            print_table(["topic", "partition", "start offset", "producer", "epoch"], found)
        return DONE

    run(work())


async def _find_hanging(admin: Admin, names: tuple[str, ...]) -> list[HangingTransaction]:
    topics = [topic for topic in await admin.list_topics(include_internal=True) if not names or topic.name in names]
    if unknown := set(names) - {topic.name for topic in topics}:
        raise UnknownTopicOrPartition(f"there is no topic {min(unknown)}")
    partitions = [TopicPartition(topic.name, one.partition) for topic in topics for one in topic.partitions]
    return await admin.transactions.find_hanging(partitions)


@transactions.command(epilog=examples("ottla transactions describe loader"))
@click.argument("names", nargs=-1, required=True, metavar="ID...")
@json_option
@bootstrap_option
def describe(names: tuple[str, ...], as_json: bool, bootstrap: str) -> None:
    """Show the current or latest transaction of each transactional ID."""

    async def work() -> int:
        results: dict[str, TransactionDescription | KafkaError] = {}
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            for name in names:
                try:
                    results[name] = await admin.transactions.describe(name)
                except KafkaError as error:
                    results[name] = error
        found = [result for result in results.values() if not isinstance(result, KafkaError)]
        if as_json:
            print_json([{**one._asdict(), "partitions": [row._asdict() for row in one.partitions]} for one in found])
        elif found:
            print_table(["id", "state", "producer", "epoch", "timeout_ms", "started", "partitions"], map(_row, found))
        return failed_rows(results.items())

    run(work())


def _row(found: TransactionDescription) -> tuple[object, ...]:
    return (
        found.transactional_id,
        found.state,
        found.producer_id,
        found.producer_epoch,
        found.timeout_ms,
        None if found.start_time_ms is None else format_time(found.start_time_ms),
        ",".join(map(str, found.partitions)) or None,
    )


@transactions.command(epilog=examples("ottla transactions abort loader --force"))
@click.argument("name", required=False, metavar="[ID]")
@click.option("--force", is_flag=True, help="Fence the producer even if ID has no open transaction.")
@click.option("--topic", metavar="TOPIC", help="The topic of a hanging transaction.")
@click.option("-p", "--partition", type=click.IntRange(0, 2**31 - 1), metavar="N", help="Its partition.")
@click.option("--start-offset", type=_INT64, metavar="OFFSET", help="Its first offset in that partition.")
@json_option
@bootstrap_option
def abort(
    name: str | None,
    force: bool,
    topic: str | None,
    partition: int | None,
    start_offset: int | None,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Abort the open transaction of a transactional ID and fence its producer.

    For a hanging transaction that no coordinator tracks, give --topic, --partition and --start-offset instead of ID.
    That aborts it in this partition only.
    """
    given = sum(value is not None for value in (topic, partition, start_offset))
    if given != (3 if name is None else 0):
        raise click.UsageError("give either ID, or all of --topic, --partition and --start-offset")

    async def work() -> int:
        failure: KafkaError | None = None
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            try:
                if name is not None:
                    await abort_transaction(admin, name, force=force)
                elif topic is not None and partition is not None and start_offset is not None:
                    await admin.transactions.abort(TopicPartition(topic, partition), start_offset)
            except KafkaError as error:
                failure = error
        subject = f"{topic}-{partition}" if name is None else name
        return report_changes({subject: failure}, "fenced" if name and force else "aborted", as_json=as_json)

    run(work())
