"""`ottla mirror`: copy another cluster with identical offsets, show the copy's progress, and make it writable."""

import asyncio
import sys
from collections.abc import AsyncIterator, Awaitable, Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, aclosing, asynccontextmanager, closing, contextmanager
from itertools import groupby
from typing import Final

import click

from ottla.cli.commands.mirror_grant import grant
from ottla.cli.commands.mirror_options import SourceOptions, selection_options, source_options
from ottla.cli.common.options import Amount, bootstrap_option, cluster_settings, examples, json_option
from ottla.cli.common.output import (
    DONE,
    FAILED,
    UNREACHABLE,
    count_text,
    print_json,
    print_line,
    print_table,
    run,
    say,
    say_error,
    warn,
)
from ottla.cli.common.progress import Progress, progress_bar
from ottla.common.config.mirror_mark import COPYING
from ottla.common.inputs.wording import some
from ottla.errors import KafkaError
from ottla.model import TopicPartition
from ottla.toolkit.mirror.comparison import describe
from ottla.toolkit.mirror.model import Messages, MirrorError, Selection, SourceUnreachable
from ottla.toolkit.mirror.promotion import QUIET_SECONDS, Incomplete, Promoted, Promotion
from ottla.toolkit.mirror.side import Side
from ottla.toolkit.mirror.status import (
    IDLE,
    UNVERIFIED,
    PartitionStatus,
    check_status,
    longest_lag_seconds,
    read_status,
    selected_mirrors,
)
from ottla.toolkit.mirror.survey import Mirror, reach_source
from ottla.toolkit.mirror.users import missing_users_warning
lazy from ottla.toolkit.mirror.copier import Copier, Summary
lazy from ottla.toolkit.mirror.losses import possible_losses, why_lost
lazy from ottla.toolkit.mirror.preview import Preview, preview

LOST_SOURCE_SECONDS: Final = 5.0
"""How long `status` and `promote --force` wait for a source that may be lost."""


@click.group()
def mirror() -> None:
    """Copy a Kafka or Ottla cluster into Ottla with identical offsets.

    -b, -X, --config and --profile apply to the target. The source has options of its own.
    """


mirror.add_command(grant)


def _run(work: Awaitable[int]) -> None:
    async def reporting() -> int:
        try:
            return await work
        except MirrorError as error:
            for reason in error.reasons if isinstance(error, Incomplete) else ():
                say_error(reason)
            say_error(str(error))
            return UNREACHABLE if isinstance(error, SourceUnreachable) else FAILED

    run(reporting())


@mirror.command(
    "run",
    epilog=examples(
        "ottla mirror run --source kafka:9092 --dry-run",
        "ottla mirror run --source-profile production --topic 'orders*'",
        "ottla mirror run --source primary:9092 --until end",
    ),
)
@source_options
@selection_options
@click.option("--until", type=click.Choice(["end"]), help="Stop at the offsets that the source has now.")
@click.option("--dry-run", is_flag=True, help="List what would be copied, and exit with 1 if a run would fail.")
@click.option(
    "--accept-compaction", is_flag=True, help="Continue compacted topics that may have missed tombstones and markers."
)
@json_option
@bootstrap_option
def run_mirror(
    *,
    source: SourceOptions,
    selection: Selection,
    until: str | None,
    dry_run: bool,
    accept_compaction: bool,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Copy topics, their settings, group offsets, ACLs and quotas, and keep following the source.

    The source is only read. The copies can be consumed, but refuse writes until `ottla mirror promote`. The command can
    be stopped at any time, and continues where it was.
    """
    if source.address is None:
        raise click.UsageError("give the source's address with --source, or in its profile or properties")

    async def work() -> int:
        async with aclosing(source.side()) as original, aclosing(Side(bootstrap, cluster_settings())) as target:
            if dry_run:
                found = await preview(
                    original, target, selection, stops_at_end=until is not None, accepts_compaction=accept_compaction
                )
                _print_preview(found, as_json=as_json)
                return FAILED if found.failures else DONE
            with _progress() as on_progress:
                copier = Copier(
                    original,
                    target,
                    selection,
                    Messages(say, warn),
                    stops_at_end=until is not None,
                    accepts_compaction=accept_compaction,
                    on_progress=on_progress,
                )
                summary = await copier.run()
        for problem in summary.problems:
            say_error(problem)
        if as_json:
            print_json({**summary._asdict(), "preview": None})
        elif summary.is_promoted:
            print_line("the target was promoted, so there is nothing left to copy")
        else:
            where = f"{count_text(summary.partitions, 'partition')} of {count_text(summary.topics, 'topic')}"
            print_line(f"copied {count_text(summary.copied_bytes, 'byte')} to {where}")
        return FAILED if summary.problems else DONE

    _run(work())


@contextmanager
def _progress() -> Iterator[Callable[[int, int], None]]:
    """Yield a function that takes the offsets copied and their total, and shows a bar on a terminal until they meet."""
    bar: Progress | None = None
    shown = 0

    def show(done: int, total: int) -> None:
        nonlocal bar, shown
        if done >= total:
            bars.close()
        elif sys.stderr.isatty():
            bar = bar or bars.enter_context(closing(progress_bar(total)))
            bar.advance(done - shown)
            shown = done

    with ExitStack() as bars:
        yield show


def _print_preview(found: Preview, *, as_json: bool) -> None:
    problems = [f"{one.name} ({one.kind}): {one.reason}" for one in found.failures]
    for problem in problems:
        say_error(problem)
    if as_json:
        topics, omissions = [one._asdict() for one in found.topics], [one._asdict() for one in found.not_copied]
        work = {
            "topics": topics,
            "groups": found.groups,
            "acls": found.acls,
            "quotas": found.quotas,
            "not_copied": omissions,
        }
        print_json({**Summary(0, 0, 0, is_promoted=False, problems=problems)._asdict(), "preview": work})
        return
    rows = [(one.topic, "create" if one.is_new else "continue", one.partitions, one.offsets) for one in found.topics]
    print_table(["topic", "action", "partitions", "offsets to copy"], rows)
    groups = count_text(len(found.groups), "group") + (f" ({some(found.groups)})" if found.groups else "")
    print_line(f"also: offsets of {groups}, {count_text(found.acls, 'ACL')}, {count_text(found.quotas, 'quota')}")
    if found.not_copied:
        print_table(["not copied", "name", "reason"], found.not_copied)


@mirror.command(epilog=examples("ottla mirror status", "ottla mirror status --topic orders --partitions"))
@source_options
@selection_options
@click.option("--partitions", "by_partition", is_flag=True, help="Show each partition.")
@json_option
@bootstrap_option
def status(*, source: SourceOptions, selection: Selection, by_partition: bool, as_json: bool, bootstrap: str) -> None:
    """Show how far each mirror is behind its source. Exits with 1 unless the copy is complete.

    It compares both clusters, so give it the options of `ottla mirror run`, and it reads the whole copy. A running
    copier has five seconds to deliver what the source had. By default the source is looked for where the last copier
    found it. If it does not respond, the exit code is 3, and the lag that of the last report.
    """

    async def work() -> int:
        async with aclosing(Side(bootstrap, cluster_settings())) as target:
            mirrors = await selected_mirrors(target, selection)
            rows, code = await _check_status(source, target, selection, mirrors)
        if as_json:
            print_json([row._asdict() for row in rows])
        elif rows:
            _print_status(rows, by_partition=by_partition)
        if not rows:
            say_error("the target has no mirrors, so there is no copy; `ottla mirror run` makes one")
            return code or FAILED
        problems = describe({TopicPartition(row.topic, row.partition): row.problem for row in rows if row.problem})
        for problem in problems:
            say_error(problem)
        if not problems and any(row.state == IDLE for row in rows):
            say("no copier has found these mirrors complete lately; is `ottla mirror run` running?")
        return code or (FAILED if problems else DONE)

    _run(work())


async def _check_status(
    options: SourceOptions, target: Side, selection: Selection, mirrors: Mapping[str, Mirror]
) -> tuple[list[PartitionStatus], int]:
    """Return the rows, and the exit code of the problems that no row shows."""
    try:
        async with _source_of(options, mirrors) as source:
            if source is None and not mirrors:
                return [], DONE
            if source is None:
                raise MirrorError("the source's address is unknown; name it with --source")
            async with asyncio.timeout(LOST_SOURCE_SECONDS):
                await reach_source(source)
            rows, problems = await check_status(source, target, selection, Messages(say, warn))
            await _warn_of_missing_users(source, target)
        for problem in problems:
            say_error(problem)
        return rows, FAILED if problems else DONE
    except (KafkaError, MirrorError, TimeoutError) as error:
        cause = str(error) or "the source does not respond"
        say_error(f"the copy cannot be verified, and the lag is that of the copier's last report: {cause}")
        rows = await read_status(target, mirrors.values(), {})
        await _warn_of_missing_users(None, target)
        code = UNREACHABLE if isinstance(error, SourceUnreachable | TimeoutError) else FAILED
        return [row._replace(state=UNVERIFIED) if row.state == COPYING else row for row in rows], code


async def _warn_of_missing_users(source: Side | None, target: Side) -> None:
    if warning := await missing_users_warning(source, target):
        warn(warning)


@asynccontextmanager
async def _source_of(options: SourceOptions, mirrors: Mapping[str, Mirror]) -> AsyncIterator[Side | None]:
    """Yield the source that the options name, or else the marks. It is None without an address."""
    address = options.address or next((one.mark.address for one in mirrors.values()), None)
    if not address:
        yield None
        return
    async with aclosing(options.side(address)) as source:
        yield source


def _print_status(rows: Sequence[PartitionStatus], *, by_partition: bool) -> None:
    if by_partition:
        columns = ["topic", "partition", "state", "end offset", "source end offset", "lag", "lag seconds"]
        print_table(columns, [(*row[:6], _seconds([row])) for row in rows])
        return
    table = []
    for topic, group in groupby(rows, lambda row: row.topic):
        partitions = list(group)
        state = max(partitions, key=lambda row: (row.state not in (COPYING, IDLE), row.state != COPYING)).state
        lags = [row.lag for row in partitions if row.lag is not None]
        table.append(
            (topic, state, len(partitions), sum(lags) if len(lags) == len(partitions) else None, _seconds(partitions))
        )
    print_table(["topic", "state", "partitions", "lag", "lag seconds"], table)


def _seconds(rows: Sequence[PartitionStatus]) -> str | None:
    seconds = longest_lag_seconds(rows)
    return None if seconds is None else f"{seconds:.1f}"


@mirror.command(epilog=examples("ottla mirror promote", "ottla mirror promote --force"))
@source_options
@selection_options
@click.option("--force", is_flag=True, help="Promote a copy that is incomplete, or whose source is lost.")
@click.option(
    "--quiet-seconds",
    type=Amount(3600),
    default=QUIET_SECONDS,
    show_default=True,
    metavar="SECONDS",
    help="How long the source must receive no records.",
)
@json_option
@bootstrap_option
def promote(
    *, source: SourceOptions, selection: Selection, force: bool, quiet_seconds: float, as_json: bool, bootstrap: str
) -> None:
    """Check that the copy is complete, copy the final group offsets, and make the mirrors writable.

    Stop the source's producers and consumers first. Every selected topic of the source needs a mirror, so give it the
    options of `ottla mirror run`. By default the source is looked for where the last copier found it.
    A promotion cannot be undone. If it is interrupted, run it again.
    """

    async def work() -> int:
        async with aclosing(Side(bootstrap, cluster_settings())) as target:
            mirrors = await selected_mirrors(target, selection)
            result, lost = Promoted([], [], [], []), None
            async with _source_of(source, mirrors) as original:
                if mirrors or (original is not None and not force):  # it may have topics that were never copied
                    lost = await why_lost(original, is_forced=force, wait_seconds=LOST_SOURCE_SECONDS)
                    await _warn_of_missing_users(None if lost else original, target)
                    promotion = Promotion(
                        None if lost else original, target, selection, Messages(say, warn), is_forced=force
                    )
                    result = await promotion.run(mirrors, quiet_seconds)
        problems = [*result.problems, *possible_losses(result, lost)] if force else result.problems
        for problem in problems:
            (warn if force else say_error)(problem)
        if as_json:
            partitions, aborted = result.partitions, result.aborted_transactions
            print_json(
                {
                    "topics": result.topics,
                    "partitions": [one._asdict() for one in partitions],
                    "aborted_transactions": [one._asdict() for one in aborted],
                    "problems": problems,
                }
            )
        elif not result.topics:
            say("there are no mirrors, so there is nothing to promote")
        for topic in () if as_json else result.topics:
            print_line(f"{topic} promoted")
        return FAILED if problems and not force else DONE

    _run(work())
