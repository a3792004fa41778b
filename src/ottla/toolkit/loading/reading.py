"""Turn the input files of `ottla produce` into records."""

import asyncio
import codecs
import os
import stat
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext
from dataclasses import dataclass, field
from itertools import islice
from typing import BinaryIO, Final

from ottla.common.inputs.doubts import Doubt, doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.common.inputs.wording import count_text
from ottla.common.records.record import Headers
from ottla.errors import MessageTooLarge
from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.input_lines import read_lines, read_whole, with_start
from ottla.toolkit.loading.input_record import InputRecord, InputRun, runs_of
from ottla.toolkit.loading.json_documents import JsonStart
from ottla.toolkit.loading.options import BINARY, CsvOptions
from ottla.toolkit.loading.values import Conversion
from ottla.toolkit.reporting import Reporter
lazy from ottla.toolkit.loading.csv_input import CsvRows, read_rows
lazy from ottla.toolkit.loading.json_input import DecodedRecord, JsonParser
lazy from ottla.toolkit.loading.parquet_input import ParquetInput

_JSON_BYTES_PER_BYTE: Final = len(r"\u0000")
_JSON_ENVELOPE_BYTES: Final = 4096
_STANDARD_INPUT: Final = "standard input"
_RECORDS_AHEAD: Final = 100


@dataclass(frozen=True, slots=True)
class InputReader:
    """The command's input options. `form` is "lines", "json", "csv", "parquet" or "whole"."""

    form: str
    key: bytes | None
    key_separator: bytes | None
    headers: Headers
    null: bytes | None
    partition: int | None
    keep_partition: bool
    delimiter: bytes
    encoding: str | None
    reporter: Reporter
    csv: CsvOptions = field(default_factory=CsvOptions)
    conversion: Conversion | None = None
    skip_records: int = 0

    def max_input_bytes(self, max_record_bytes: int, max_request_bytes: int) -> int:
        """Return the limit on the input for one record. JSON may be much longer than the record that it describes."""
        if self.form == "json" or (self.conversion is not None and self.conversion.encoded):
            return min(max_record_bytes * _JSON_BYTES_PER_BYTE + _JSON_ENVELOPE_BYTES, 2 * max_request_bytes)
        return max_record_bytes

    async def preview(
        self, files: Sequence[str], max_bytes: int, advance: Callable[[int], None]
    ) -> AsyncIterator[Iterable[InputRun]]:
        """Like `read`, but only for the regular files, which can be read again. `advance` counts the bytes read."""
        skipper = _Skipper(self.skip_records)
        for file in filter(_is_regular, files):
            with _opened(file) as (stream, source), _rewinding(stream):
                reported = 0
                async for records in self._read_stream(stream, source, max_bytes, is_checked=False):
                    yield skipper.rest_of(records)
                    position = stream.tell()
                    advance(position - reported)
                    reported = position

    async def read(
        self, files: Sequence[str], max_bytes: int, *, is_previewed: bool
    ) -> AsyncIterator[Iterable[InputRun]]:
        """Yield the records. Raises `Refused` or `MessageTooLarge` after the last valid one."""
        skipper = _Skipper(self.skip_records)
        for file in files:
            with _opened(file) as (stream, source):
                is_checked = is_previewed and _is_regular(file)
                async for records in self._read_stream(stream, source, max_bytes, is_checked=is_checked):
                    yield skipper.rest_of(records)
        if skipper.remaining:
            found = count_text(self.skip_records - skipper.remaining, "record")
            raise Refused(f"--skip-records is {self.skip_records}, but the input has only {found}")

    @property
    def _parses_lines(self) -> bool:
        """Whether the values are read as JSON, instead of being sent as they are."""
        return self.form == "json" or (self.conversion is not None and self.conversion.reads_values)

    async def _read_stream(
        self, stream: BinaryIO, source: str, max_bytes: int, *, is_checked: bool
    ) -> AsyncIterator[Iterable[InputRun]]:
        common = InputRecord(source, self.key, None, self.headers, self.partition)
        conversion = self.conversion or Conversion()
        if self.form == "whole":
            value = await read_whole(stream, source, max_bytes, self.encoding)
            common.value = value.removeprefix(codecs.BOM_UTF8) if conversion.reads_values else value
            yield runs_of(self._converted([common]))
        elif self.form == "csv":
            rows = read_rows(stream, source, max_bytes, self.encoding, self.csv, self.reporter, is_checked=is_checked)
            async for runs in rows:
                yield self._converted_rows(runs, common, conversion)
        elif self.form == "parquet":
            file = ParquetInput(common, conversion, self.csv.dropped, keep_partition=self.keep_partition)
            for records in file.read(stream):
                yield runs_of(records)
                await asyncio.sleep(0)  # reading never waits, and a signal must be handled
        else:
            async for lines in self._read_lines(stream, common, max_bytes, conversion):
                yield lines

    async def _read_lines(
        self, stream: BinaryIO, common: InputRecord, max_bytes: int, conversion: Conversion
    ) -> AsyncIterator[Iterable[InputRun]]:
        source = common.where
        parser = self._json_parser(conversion) if self.form == "json" else None
        start = JsonStart(None if source == _STANDARD_INPUT else source)
        chunks = read_lines(
            stream,
            source,
            max_bytes,
            delimiter=self.delimiter,
            encoding=self.encoding,
            expects_nul=b"\0" in (self.key_separator or b""),
            on_first_line=start.see_first,
        )
        is_text = self.key_separator is None and self.delimiter == b"\n" and self.encoding != BINARY
        checks_start = is_text and not self._parses_lines
        number = 1
        try:
            async for lines, is_whole in with_start(
                chunks, source, lambda held: checks_start and start.needs_more(held), self.reporter.warn
            ):
                if number == 1 and checks_start:
                    start.check(lines, is_whole)
                advice = start.array_advice if number == 1 and start.may_be_array else None
                if parser is not None:
                    parsed = _advising(_parse_lazily(parser.parse, lines, source, number), advice)
                    async for records in _replayed(parsed, conversion):
                        yield runs_of(records)
                elif self.key_separator is None and self.conversion is None:
                    yield [self._plain_run(lines, common, number)]
                else:
                    unconverted = _parse_lazily(self._parse_line, lines, source, number)
                    yield runs_of(_advising(self._converted(unconverted), advice))
                number += len(lines)
        except MessageTooLarge as error:
            if number == 1 and start.may_be_array:
                raise MessageTooLarge(f"{error} ({start.array_advice})") from None
            raise

    def _json_parser(self, conversion: Conversion) -> JsonParser:
        return JsonParser(
            self.key,
            self.headers,
            self.partition,
            keep_partition=self.keep_partition,
            encoded=conversion.encoded,
            local=conversion.local,
            replays=conversion.replayer is not None,
        )

    def _plain_run(self, lines: list[bytes], common: InputRecord, first_number: int) -> InputRun:
        values: list[bytes | None] = [*lines]
        if self.null is not None:
            values = [None if line == self.null else line for line in lines]
        return InputRun.like(common, values, lambda index: f"{common.where}, line {first_number + index}")

    def _converted(self, records: Iterable[InputRecord]) -> Iterable[InputRecord]:
        return records if self.conversion is None else map(self.conversion.apply, records)

    def _converted_rows(
        self, runs: Iterable[CsvRows], common: InputRecord, conversion: Conversion
    ) -> Iterator[InputRun]:
        null = None if self.null is None else self.null.decode(errors="replace")
        for rows in runs:
            yield from conversion.apply_rows(rows, common, null, self.csv.dropped)

    def _parse_line(self, line: bytes, where: str) -> InputRecord | None:
        if self.conversion is not None and self.conversion.reads_values and not line.strip():
            return None
        key, value = self.key, line
        if self.key_separator is not None:
            key, separator, value = line.partition(self.key_separator)
            if not separator:
                if not line.strip():
                    return None
                raise Refused(f"{where}: no key separator {self.key_separator.decode(errors='replace')!r} found")
            if key.count(b"{") > key.count(b"}") and key.lstrip(b"[{ ").startswith(b'"'):
                doubt(
                    f"{where}: the key separator cuts a JSON object in two; see --key-field",
                    "key separator",
                    name=Mistake.WRONG_FORMAT,
                )
        return InputRecord(where, key, None if value == self.null else value, self.headers, self.partition)


@dataclass(slots=True)
class _Skipper:
    """Leaves out the first records of the input, which may span several chunks and files."""

    remaining: int

    def rest_of(self, runs: Iterable[InputRun]) -> Iterator[InputRun]:
        for run in runs:
            skipped = min(self.remaining, len(run))
            self.remaining -= skipped
            if skipped < len(run):
                yield InputRun.of(list(run)[skipped:]) if skipped else run


@contextmanager
def _opened(file: str) -> Iterator[tuple[BinaryIO, str]]:
    """Provide the stream, and its name in messages."""
    source = _STANDARD_INPUT if file == "-" else file
    try:
        with nullcontext(sys.stdin.buffer) if file == "-" else open(file, "rb") as stream:
            yield stream, source
    except OSError as error:
        raise Refused(f"{source}: {error.strerror or error}") from None


def regular_size(file: str) -> int | None:
    """Return the size of a regular file, or None. Standard input is one if it is redirected from a file."""
    try:
        status = os.stat(sys.stdin.fileno() if file == "-" else file)
    except OSError:
        return None
    return status.st_size if stat.S_ISREG(status.st_mode) else None


def _is_regular(file: str) -> bool:
    """Return whether the input can be read twice."""
    return regular_size(file) is not None


@contextmanager
def _rewinding(stream: BinaryIO) -> Iterator[None]:
    """Return to the present position, which standard input may have inherited."""
    position = stream.tell()
    try:
        yield
    finally:
        stream.seek(position)


async def _replayed(records: Iterable[DecodedRecord], conversion: Conversion) -> AsyncIterator[list[InputRecord]]:
    """Convert ahead of sending, since a record may need a request to the registry."""
    ready: list[InputRecord] = []
    try:
        for record in records:
            ready.append(await conversion.replay(record))
            if len(ready) == _RECORDS_AHEAD:
                yield ready
                ready = []
    except Refused, Doubt:
        yield ready
        raise
    yield ready


def _advising[R: InputRecord](records: Iterable[R], advice: str | None) -> Iterator[R]:
    """Add the advice, if there is one, to a refusal of the first record."""
    iterator = iter(records)
    try:
        yield from islice(iterator, 1)
    except Refused as error:
        if advice is None:
            raise
        raise Refused(f"{error}; {advice}") from None
    yield from iterator


def _parse_lazily[R: InputRecord](
    parse: Callable[[bytes, str], R | None], lines: list[bytes], source: str, first_number: int
) -> Iterator[R]:
    """Parse on demand, so that the lines before an invalid one are sent."""
    for number, line in enumerate(lines, first_number):
        if (record := parse(line, f"{source}, line {number}")) is not None:
            yield record
