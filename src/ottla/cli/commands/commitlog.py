"""`ottla commitlog`: work with plain commit log files (`ottla.commitlog`), and copy them to and from topics.

`append` and `export` lock the file and truncate an incomplete last record. The other commands do not modify it.
"""

import asyncio
import base64
import os
import sys
from collections.abc import AsyncIterator, Sequence
from itertools import batched
from typing import Final

import click

from ottla.cli.common.escaping import escape_bytes
from ottla.cli.common.options import (
    acks_option,
    bootstrap_option,
    cluster_settings,
    delimiter_option,
    encoding_option,
    examples,
    json_option,
    producer_settings,
    strict_option,
)
from ottla.cli.common.output import (
    DONE,
    FAILED,
    count_text,
    no_topic,
    print_json,
    print_line,
    run,
    run_blocking,
    say,
    say_error,
    say_stopped,
)
from ottla.cli.common.process import drop_output
from ottla.commitlog import DEFAULT_MAX_VALUE_BYTES, CommitLog, LogRecord, TornTail, WrongOffset, check_log, read_log
from ottla.common.inputs.doubts import doubt
from ottla.errors import UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.toolkit.errors import Refused, describe_error
from ottla.toolkit.loading.input_lines import CHUNK_BYTES, read_lines
lazy from ottla.cli.commands.produce.sender import topic_sender
lazy from ottla.cli.common.client_config import client_properties
lazy from ottla.cli.common.open_transactions import check_unblocked, lasting_transactions
lazy from ottla.client.consumer.consumer import Consumer
lazy from ottla.toolkit.loading.input_record import InputRecord, InputRun

BATCH_COUNT: Final = 1000
POLL_MS: Final = 200

from_option = click.option(
    "--from",
    "start_offset",
    type=click.IntRange(min=0),
    metavar="OFFSET",
    default=0,
    show_default=True,
    help="First offset.",
)
partition_option = click.option(
    "-p", "--partition", type=click.IntRange(min=0), metavar="N", default=0, show_default=True, help="Partition."
)


def _check_regular(ctx: click.Context, parameter: click.Parameter, path: str) -> str:
    """Reject pipes and devices, which would look like empty logs."""
    if os.path.exists(path) and not os.path.isfile(path):
        raise click.BadParameter(f"{path!r} is not a regular file")
    return path


@click.group()
def commitlog() -> None:
    """Append to, read and check commit log files: sequences of offset, size and value."""


@commitlog.command(
    epilog=examples("ottla commitlog append values.log one two", "cat orders.txt | ottla commitlog append values.log")
)
@click.argument("file", type=click.Path(dir_okay=False), callback=_check_regular)
@click.argument("values", nargs=-1, metavar="[VALUE]...")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
@delimiter_option
@encoding_option
@strict_option
def append(file: str, values: tuple[str, ...], as_json: bool, delimiter: bytes, encoding: str | None) -> None:
    """Append VALUEs, or lines of standard input, to FILE. Each offset is printed once its record is durable."""

    async def work() -> int:
        with CommitLog(file) as log:
            if values:
                _append(log, [value.encode("utf-8", "surrogateescape") for value in values], as_json=as_json)
                return DONE
            async for lines in read_lines(
                sys.stdin.buffer, "standard input", DEFAULT_MAX_VALUE_BYTES, delimiter=delimiter, encoding=encoding
            ):
                _append(log, lines, as_json=as_json)
        return DONE

    run(work())


def _append(log: CommitLog, values: Sequence[bytes], *, as_json: bool) -> None:
    base_offset = log.append_many(values)
    try:
        for offset in range(base_offset, base_offset + len(values)):
            print_line(f'{{"offset": {offset}}}' if as_json else str(offset))
        sys.stdout.flush()
    except BrokenPipeError:  # the rest of the input must still be appended
        drop_output(sys.stdout)


@commitlog.command(epilog=examples("ottla commitlog read values.log --from 1 --offsets"))
@click.argument("file", type=click.Path(exists=True, dir_okay=False), callback=_check_regular)
@from_option
@click.option("-o", "--offsets", "with_offsets", is_flag=True, help="Print the offset and a tab before each value.")
@click.option("--json", "as_json", is_flag=True, help="Print one JSON object per line.")
@delimiter_option
def read(file: str, start_offset: int, with_offsets: bool, as_json: bool, delimiter: bytes) -> None:
    """Print the values in FILE, one per line. An incomplete last record is reported after the valid ones."""

    def work() -> int:
        out = sys.stdout.buffer
        show = escape_bytes if out.isatty() else bytes
        try:
            for record in read_log(file, start_offset):
                if as_json:
                    print_json(_as_json(record))
                else:
                    out.write((b"%d\t" % record.offset if with_offsets else b"") + show(record.value) + delimiter)
        except TornTail as torn:
            out.flush()
            say_error(f"{file}: {torn}")
            return FAILED
        out.flush()
        return DONE

    run_blocking(work)


def _as_json(record: LogRecord) -> dict[str, object]:
    try:
        return {"offset": record.offset, "value": record.value.decode()}
    except UnicodeDecodeError:
        return {"offset": record.offset, "value_base64": base64.b64encode(record.value).decode("ascii")}


@commitlog.command(epilog=examples("ottla commitlog verify values.log --json"))
@click.argument("file", type=click.Path(exists=True, dir_okay=False), callback=_check_regular)
@json_option
def verify(file: str, as_json: bool) -> None:
    """Check that the records in FILE are complete and numbered consecutively from 0. Does not modify FILE."""

    def work() -> int:
        result = check_log(file)
        problem = None if result.problem is None else str(result.problem)
        if as_json:
            print_json(
                {
                    "records": result.count,
                    "valid_bytes": result.valid_bytes,
                    "size_bytes": result.size_bytes,
                    "problem": problem,
                }
            )
        else:
            print_line(f"{result.count:,} records in {result.valid_bytes:,} of {result.size_bytes:,} bytes")
        if problem is None:
            return DONE
        say_error(f"{file}: {problem}")
        return FAILED

    run_blocking(work)


@commitlog.command("import", epilog=examples("ottla commitlog import values.log orders --partition 0"))
@click.argument("file", type=click.Path(exists=True, dir_okay=False), callback=_check_regular)
@click.argument("topic")
@partition_option
@from_option
@acks_option
@json_option
@bootstrap_option
def import_(file: str, topic: str, partition: int, start_offset: int, acks: str, as_json: bool, bootstrap: str) -> None:
    """Send the values in FILE to a partition of TOPIC, in order."""

    async def input_records() -> AsyncIterator[list[InputRun]]:
        records: list[InputRecord] = []
        size = 0
        try:
            for offset, value in read_log(file, start_offset):
                records.append(InputRecord(f"{file}, offset {offset}", None, value, partition=partition))
                size += len(value)
                if len(records) >= BATCH_COUNT or size >= CHUNK_BYTES:
                    yield [InputRun.of(records)]
                    records, size = [], 0
        except TornTail as torn:
            yield [InputRun.of(records)]
            raise Refused(f"{file}: {describe_error(torn)}") from None
        yield [InputRun.of(records)]

    async def work() -> int:
        if isinstance(wrong := check_log(file).problem, WrongOffset):
            doubt(f"{file}: {wrong}; from there on, its records may be corrupt")
        async with topic_sender(bootstrap, topic, producer_settings(acks=acks)) as sender:
            try:
                problem = await sender.send_all(input_records())
            finally:
                count = sender.producer.delivered_count
                if as_json:
                    print_json({"topic": topic, "partition": partition, "records": count})
                else:
                    say(f"{count_text(count, 'record')} sent to {TopicPartition(topic, partition)}")
        if problem is not None:
            raise problem
        return DONE

    run(work())


@commitlog.command(epilog=examples("ottla commitlog export orders copy.log --partition 0"))
@click.argument("topic")
@click.argument("file", type=click.Path(dir_okay=False), callback=_check_regular)
@partition_option
@from_option
@json_option
@bootstrap_option
def export(topic: str, file: str, partition: int, start_offset: int, as_json: bool, bootstrap: str) -> None:
    """Append the values of a partition of TOPIC to FILE, up to the current end offset.

    A commit log holds only values: keys, headers and timestamps are dropped, null values become empty, and offsets
    continue from the end of FILE.
    """

    async def work() -> int:
        fetch = client_properties().fetch_settings()
        consumer = Consumer(bootstrap, settings=fetch, auto_offset_reset="none", cluster=cluster_settings())
        async with consumer:
            try:
                await consumer.partitions_of(topic)
            except UnknownTopicOrPartition:
                raise no_topic(topic) from None
            with CommitLog(file) as log:
                count = await _export(consumer, TopicPartition(topic, partition), start_offset, log)
        if as_json:
            print_json({"file": file, "records": count})
        else:
            say(f"{count_text(count, 'record')} written to {file}")
        return DONE

    run(work())


async def _export(consumer: Consumer, partition: TopicPartition, start_offset: int, log: CommitLog) -> int:
    await consumer.assign([partition])
    check_unblocked(await lasting_transactions(consumer))  # first, because a second run would append duplicates
    beginning = (await consumer.beginning_offsets([partition]))[partition]
    end = (await consumer.end_offsets([partition]))[partition]
    if start_offset and not beginning <= start_offset <= end:
        doubt(f"{partition} has offsets {beginning} to {end}, so reading cannot begin at {start_offset}")
    position = max(start_offset, beginning)
    consumer.seek(partition, position)
    count = 0
    while position < end:
        try:
            await asyncio.sleep(0)  # buffered batches would otherwise delay a stop signal
            batch = await consumer.next_batch(timeout_ms=POLL_MS)  # only transaction markers may remain
        except asyncio.CancelledError:
            say_stopped(count, f"{partition} at {position}")
            raise
        if batch is not None:
            values = [record.value or b"" for record in batch.records if record.offset < end]
            for some in batched(values, BATCH_COUNT):
                log.append_many(some)
            count += len(values)
        position = max(position, consumer.known_position(partition) or 0)
    return count
