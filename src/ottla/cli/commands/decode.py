"""`ottla decode`: show the records that a consumer would read from a log file, without a broker.

The input is a `.log` segment or the records field of a Fetch response. Corruption is reported on stderr after the
records that precede it, with exit code 1.
"""

import json
import sys
from collections.abc import Iterator
from contextlib import nullcontext
from itertools import chain, islice
from typing import BinaryIO, Final

import click

from ottla.cli.common.options import examples, format_time, json_option
from ottla.cli.common.output import DONE, FAILED, print_line, print_table, run_blocking, say_error, warn
from ottla.common.records.batch import BATCH_LENGTH_AT, LOG_OVERHEAD_BYTES, RecordBatch
from ottla.common.records.reading import NO_LIMIT, Aborted, Damage, ReadProblem, RecordReader, split_readable
from ottla.common.records.record import Record
from ottla.common.system.pipes import read_fully
from ottla.errors import CorruptMessage
from ottla.toolkit.errors import Refused

MAX_BATCH_BYTES: Final = 128 * 1024 * 1024
_SKIP_BYTES: Final = 1024 * 1024


@click.command(
    epilog=examples(
        "ottla decode ottla-data/orders-0/00000000000000000000.log",
        "ottla decode ottla-data/orders-0/00000000000000000000.log --from 1 --high-watermark 2 --json",
    )
)
@click.argument("file", type=click.Path(exists=True, dir_okay=False, allow_dash=True))
@click.option(
    "--from",
    "fetch_offset",
    type=click.IntRange(min=0),
    metavar="OFFSET",
    default=0,
    show_default=True,
    help="Fetch offset.",
)
@click.option(
    "--high-watermark",
    type=click.IntRange(min=0),
    metavar="OFFSET",
    help="Hide records at or above this offset.",
)
@click.option("--read-committed", is_flag=True, help="Skip records of aborted and open transactions.")
@click.option(
    "--last-stable-offset",
    type=click.IntRange(min=0),
    metavar="OFFSET",
    help="First offset of the earliest open transaction.",
)
@click.option(
    "--aborted",
    multiple=True,
    metavar="PRODUCER:OFFSET",
    help="An aborted transaction by producer id and first offset, as in a Fetch response.",
)
@json_option
def decode(
    file: str,
    fetch_offset: int,
    high_watermark: int | None,
    read_committed: bool,
    last_stable_offset: int | None,
    aborted: tuple[str, ...],
    as_json: bool,
) -> None:
    """Show the records that a consumer would read from FILE (- for standard input).

    FILE may have any size. A single batch is limited to 128 MiB.
    """
    transactions = [_parse_aborted(text) for text in aborted]
    limit = NO_LIMIT if high_watermark is None else high_watermark
    if read_committed and last_stable_offset is not None:
        limit = min(limit, last_stable_offset)

    def work() -> int:
        decoder = _StreamDecoder(fetch_offset, limit, Aborted(transactions) if read_committed else None)
        remaining = decoder.read(file)
        records = chain(list(islice(remaining, 1)), remaining)  # an unreadable file fails before any output
        (_print_json if as_json else _print_text)(records, decoder, has_lag=high_watermark is not None)
        if decoder.problem is None:
            return DONE
        say_error(f"{decoder.problem.error} [{decoder.problem.name}]")
        return FAILED

    run_blocking(work)


class _StreamDecoder:
    """Applies the rules of `ottla.decode` to one batch at a time. The attributes are final once `read` has ended."""

    def __init__(self, fetch_offset: int, limit: int, aborted: Aborted | None) -> None:
        self.position = self.next_fetch_offset = fetch_offset
        self.problem: ReadProblem | None = None
        self._limit = limit
        self._aborted = aborted

    @property
    def lag(self) -> int:
        return max(0, self._limit - self.position)

    def read(self, file: str) -> Iterator[Record]:
        try:
            with nullcontext(sys.stdin.buffer) if file == "-" else open(file, "rb") as stream:
                yield from self._records(stream)
        except OSError as error:
            raise Refused(f"{file}: {error.strerror or error}") from None

    def _records(self, stream: BinaryIO) -> Iterator[Record]:
        while self.problem is None and (data := self._next_batch(stream)):
            batches, end = split_readable(data, with_legacy=False)
            if any(isinstance(batch, RecordBatch) and batch.base_offset >= self._limit for batch in batches):
                return
            reader = RecordReader(batches, self.next_fetch_offset, end=end, limit=self._limit, aborted=self._aborted)
            while records := reader.next_records():
                self.position = reader.position
                yield from records
            self.next_fetch_offset, self.problem = reader.next_fetch_offset, reader.problem

    def _next_batch(self, stream: BinaryIO) -> bytes:
        prefix = read_fully(stream, LOG_OVERHEAD_BYTES)
        length = int.from_bytes(prefix[BATCH_LENGTH_AT:], "big", signed=True)
        if length > MAX_BATCH_BYTES:
            reason = f"a batch of {length:,} bytes exceeds the limit of {MAX_BATCH_BYTES:,}; is this a log segment?"
            if all(read_fully(stream, _SKIP_BYTES) for _ in range(MAX_BATCH_BYTES // _SKIP_BYTES + 1)):
                self.problem = ReadProblem(Damage.BATCH, CorruptMessage(reason))
            else:  # the input ends first, and a truncated last batch is not an error
                warn(reason)
            return b""
        return prefix + read_fully(stream, length)


def _parse_aborted(text: str) -> tuple[int, int]:
    producer_id, colon, first_offset = text.partition(":")
    if not colon or not producer_id.isdecimal() or not first_offset.isdecimal():
        raise click.BadParameter(f"expected PRODUCER:OFFSET, got {text!r}")
    return int(producer_id), int(first_offset)


def _print_json(records: Iterator[Record], decoder: _StreamDecoder, *, has_lag: bool) -> None:
    """Stream one JSON document, with a line per record on a terminal."""
    separator = ",\n" if sys.stdout.isatty() else ", "
    sys.stdout.write('{"records": [')
    for index, record in enumerate(records):
        sys.stdout.write((separator if index else "") + json.dumps(_record_json(record)))
    summary: dict[str, object] = {
        "position": decoder.position,
        "lag": decoder.lag if has_lag else None,
        "next_fetch_offset": decoder.next_fetch_offset,
    }
    if decoder.problem is not None:
        summary["error"] = decoder.problem.name
    sys.stdout.write("]" + separator + json.dumps(summary).removeprefix("{") + "\n")


def _record_json(record: Record) -> dict[str, object]:
    """Return a record with its key and values in hex, which suits any content."""
    return {
        "offset": record.offset,
        "timestamp": record.timestamp,
        "key": _hex(record.key),
        "value": _hex(record.value),
        "headers": [[name, _hex(value)] for name, value in record.headers],
    }


def _hex(data: bytes | None) -> str | None:
    return None if data is None else data.hex()


def _print_text(records: Iterator[Record], decoder: _StreamDecoder, *, has_lag: bool) -> None:
    print_table(
        ["offset", "time", "key", "value", "headers"],
        (
            (
                record.offset,
                format_time(record.timestamp),
                _text(record.key),
                _text(record.value),
                ", ".join(f"{name}={_text(value) or '-'}" for name, value in record.headers),
            )
            for record in records
        ),
    )
    lag = f", lag {decoder.lag}" if has_lag else ""
    print_line(f"position {decoder.position}{lag}, next fetch offset {decoder.next_fetch_offset}")


def _text(data: bytes | None) -> str | None:
    """Return bytes as one line of text, with unprintable characters escaped."""
    if data is None:
        return None
    text = data.decode("utf-8", "backslashreplace")
    if text.isprintable():
        return text
    return "".join(c if c.isprintable() else c.encode("unicode_escape").decode("ascii") for c in text)
