"""The options and reports of `ottla perf`. `workloads` is imported lazily to keep `--help` fast."""

from collections.abc import Callable

import click

from ottla.cli.common.options import (
    MAX_PER_SECOND,
    Amount,
    bootstrap_option,
    examples,
    json_option,
    producer_options,
    producer_settings,
)
from ottla.cli.common.output import DONE, count_text, print_json, print_line, run, say
from ottla.toolkit.errors import Refused
lazy from ottla.cli.commands.perf.latencies import figures_line
lazy from ottla.cli.commands.perf.workloads import consume_load, measure_latency, produce_load


@click.group()
def perf() -> None:
    """Measure throughput and latency with a bounded load.

    The topic must exist. Use a dedicated one, because test records are written to it.
    """


@perf.command(
    "produce",
    epilog=examples(
        "ottla topics create load --if-not-exists",
        "ottla perf produce load --records 10000",
        "ottla perf produce load -n 100 -r 1000 --json",
    ),
)
@click.argument("topic")
@click.option(
    "-n",
    "--records",
    "--num-records",
    type=click.IntRange(1, 1_000_000_000),
    metavar="N",
    default=1_000_000,
    show_default=True,
    help="Number of records.",
)
@click.option(
    "-s",
    "--size",
    "size_bytes",
    type=click.IntRange(0, 100_000_000),
    metavar="BYTES",
    default=100,
    show_default=True,
    help="Size of each value.",
)
@click.option(
    "-r",
    "--rate",
    type=Amount(MAX_PER_SECOND, above_zero=True),
    metavar="N",
    help="Records per second (default: unlimited).",
)
@producer_options
@json_option
@bootstrap_option
def perf_produce(
    topic: str,
    records: int,
    size_bytes: int,
    rate: float | None,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Send records of random capital letters, at full speed or at a fixed rate.

    Latency is measured from send to acknowledgement, in ms. Runs of 2,000 records or more are sampled. Progress is
    printed on standard error every 5 seconds.
    """
    settings = producer_settings(max_request_size=max(1_048_576, size_bytes + 1024))

    async def work() -> int:
        seconds, latencies = await produce_load(
            bootstrap, topic, records, size_bytes, rate, settings, _progress_reporter(as_json=as_json)
        )
        figures = latencies.figures()
        if as_json:
            facts = {"records": records, "size_bytes": size_bytes}
            print_json({**facts, **_rates(records, records * size_bytes, seconds), "latency_ms": figures})
        else:
            print_line(_rates_line(records, records * size_bytes, seconds))
            print_line(figures_line("latency", figures))
        return DONE

    run(work())


@perf.command(
    "consume",
    epilog=examples(
        "ottla topics create load --if-not-exists",
        "ottla perf produce load -n 1000",
        "ottla perf consume load",
        "ottla perf consume load -n 100 --json",
    ),
)
@click.argument("topic")
@click.option(
    "-n",
    "--records",
    "--num-records",
    type=click.IntRange(1, 1_000_000_000),
    metavar="N",
    help="Stop after N records (default: at the end).",
)
@json_option
@bootstrap_option
def perf_consume(topic: str, records: int | None, as_json: bool, bootstrap: str) -> None:
    """Read a topic from its beginning to its current end, counting the bytes of keys and values.

    --records is exact, whereas kafka-consumer-perf-test finishes its last poll and may count up to 499 more. Progress
    is printed on standard error every 5 seconds.
    """

    async def work() -> int:
        count, size_bytes, seconds = await consume_load(bootstrap, topic, records, _progress_reporter(as_json=as_json))
        if not count:
            raise Refused(f"topic {topic!r} has no records")
        if records is not None and count < records:
            say(f"topic {topic!r} has only {count_text(count, 'record')} to read")
        if as_json:
            print_json({"records": count, **_rates(count, size_bytes, seconds)})
        else:
            print_line(_rates_line(count, size_bytes, seconds))
        return DONE

    run(work())


def _progress_reporter(*, as_json: bool) -> Callable[[str], None]:
    """Return the receiver of progress lines, which --json suppresses."""
    return (lambda line: None) if as_json else say


def _rates(count: int, size_bytes: int, seconds: float) -> dict[str, object]:
    return {
        "seconds": round(seconds, 6),
        "records_per_second": round(count / seconds),
        "mb_per_second": round(size_bytes / seconds / 1e6, 3),
    }


def _rates_line(count: int, size_bytes: int, seconds: float) -> str:
    rate, megabytes = count / seconds, size_bytes / seconds / 1e6
    return f"{count_text(count, 'record')} in {seconds:.2f} s: {rate:,.0f} records/s, {megabytes:.1f} MB/s"


@perf.command(
    epilog=examples(
        "ottla topics create load --if-not-exists",
        "ottla perf latency load --records 100 --rate 1000",
        "ottla perf latency load -n 100 --json",
    )
)
@click.argument("topic")
@click.option(
    "-n",
    "--records",
    "--num-records",
    type=click.IntRange(10, 10_000_000),
    metavar="N",
    default=1000,
    show_default=True,
    help="Number of records.",
)
@click.option(
    "-s",
    "--size",
    "size_bytes",
    type=click.IntRange(0, 1_000_000),
    metavar="BYTES",
    default=100,
    show_default=True,
    help="Size of each value.",
)
@click.option(
    "-r",
    "--rate",
    type=Amount(MAX_PER_SECOND, above_zero=True),
    metavar="N",
    default=400.0,
    show_default=True,
    help="Records per second.",
)
@click.option(
    "--acks", type=click.Choice(["1", "all"]), default="all", show_default=True, help="Acknowledgements to wait for."
)
@json_option
@bootstrap_option
def latency(topic: str, records: int, size_bytes: int, rate: float, acks: str, as_json: bool, bootstrap: str) -> None:
    """Measure the latency from send to acknowledgement and from send to consumption.

    Unlike kafka-e2e-latency, this sends at a fixed rate without waiting for the previous record, so a broker stall
    shows in the latency of every record that it delays.
    """

    async def work() -> int:
        acknowledged, received = await measure_latency(bootstrap, topic, records, size_bytes, rate, acks)
        rows = {"acknowledged": acknowledged.figures(), "received": received.figures()}
        if as_json:
            print_json({"records": records, "rate": rate, "unit": "ms", **rows})
        else:
            for name, row in rows.items():
                print_line(figures_line(name, row))
        return DONE

    run(work())
