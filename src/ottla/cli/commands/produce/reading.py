"""Turn the input files of `ottla produce` into records."""

from __future__ import annotations

import asyncio
import codecs
import os
import re
import stat
import sys
from collections.abc import AsyncIterator, Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, nullcontext, suppress
from dataclasses import dataclass, field, replace
from typing import BinaryIO, Final, TypeVar

from ottla.cli.commands.produce.csv_input import CsvOptions, CsvRow, read_rows
from ottla.cli.commands.produce.input_record import InputRecord
from ottla.cli.commands.produce.json_arrays import ArrayWatch
from ottla.cli.commands.produce.json_input import DecodedRecord, JsonParser
from ottla.cli.commands.produce.json_objects import doubting_split_object
from ottla.cli.commands.produce.values import Conversion
from ottla.cli.common.input_lines import read_lines, read_text_lines, read_whole
from ottla.cli.common.options import BINARY
from ottla.cli.common.output import Refused, count_text
from ottla.errors import MessageTooLarge
from ottla.inputs.doubts import Doubt, doubt
from ottla.records.record import Headers

_JSON_BYTES_PER_BYTE: Final = len(r"\u0000")
_JSON_ENVELOPE_BYTES: Final = 4096
_STANDARD_INPUT: Final = "standard input"
_RECORDS_AHEAD: Final = 100
_JSON_LINE: Final = re.compile(rb'\{"topic":"[^"]+","partition":\d+,"offset":\d+,"timestamp_ms":')

R = TypeVar("R", bound=InputRecord)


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
    ) -> AsyncIterator[Iterable[InputRecord]]:
        """Like `read`, but only for the regular files, which can be read again. `advance` counts the bytes read."""
        quiet = replace(self, csv=replace(self.csv, reports_repeated_header=False))
        skipper = _Skipper(self.skip_records)
        for file in filter(_is_regular, files):
            with _opened(file) as (stream, source), _rewinding(stream):
                reported = 0
                async for records in quiet._read_stream(stream, source, max_bytes):
                    yield skipper.rest_of(records)
                    position = stream.tell()
                    advance(position - reported)
                    reported = position

    async def read(self, files: Sequence[str], max_bytes: int) -> AsyncIterator[Iterable[InputRecord]]:
        """Yield records in chunks. Raises `Refused` or `MessageTooLarge` after the last valid record."""
        for file in filter(_is_regular, files):
            with _opened(file) as (stream, source), _rewinding(stream), suppress(MessageTooLarge):
                await self._check_encoding(stream, source, max_bytes)
        skipper = _Skipper(self.skip_records)
        for file in files:
            with _opened(file) as (stream, source):
                async for records in self._read_stream(stream, source, max_bytes):
                    yield skipper.rest_of(records)
        if skipper.remaining:
            found = count_text(self.skip_records - skipper.remaining, "record")
            raise Refused(f"--skip-records is {self.skip_records}, but the input has only {found}")

    async def _check_encoding(self, stream: BinaryIO, source: str, max_bytes: int) -> None:
        """Read a file in advance. After a refusal half way, a run with --encoding would send the first rows twice."""
        if self.form == "csv":
            async for _ in read_text_lines(stream, source, max_bytes, self.encoding):
                pass
        elif self.form == "whole" and self.encoding is not None:
            await read_whole(stream, source, max_bytes, self.encoding)
        elif self.form in ("lines", "json"):
            number = 1
            async for lines in self._lines(stream, source, max_bytes):
                if self._parses_lines:
                    self._check_utf8(lines, source, number)
                elif self.encoding in (None, BINARY):
                    return  # any bytes will do, unless the first line shows UTF-16
                number += len(lines)

    @property
    def _parses_lines(self) -> bool:
        """Whether the values are read as JSON, instead of being sent as they are."""
        return self.form == "json" or (self.conversion is not None and self.conversion.reads_values)

    def _check_utf8(self, lines: list[bytes], source: str, first_number: int) -> None:
        for number, line in enumerate(lines, first_number):
            value = line if self.key_separator is None else line.partition(self.key_separator)[2]
            try:
                value.decode()
            except UnicodeDecodeError:
                raise Refused(f"{source}, line {number}: not UTF-8; set --encoding") from None

    def _lines(
        self, stream: BinaryIO, source: str, max_bytes: int, on_first_line: Callable[[bytes], None] | None = None
    ) -> AsyncIterator[list[bytes]]:
        return read_lines(
            stream,
            source,
            max_bytes,
            delimiter=self.delimiter,
            encoding=self.encoding,
            expects_nul=b"\0" in (self.key_separator or b""),
            on_first_line=on_first_line,
        )

    async def _read_stream(self, stream: BinaryIO, source: str, max_bytes: int) -> AsyncIterator[Iterable[InputRecord]]:
        if self.form == "whole":
            value = await read_whole(stream, source, max_bytes, self.encoding)
            record = InputRecord(source, self.key, value, self.headers, self.partition)
            if self.conversion is not None and self.conversion.reads_values:
                record.value = value.removeprefix(codecs.BOM_UTF8)
            yield self._converted([record])
            return
        if self.form == "csv":
            async for rows in read_rows(stream, source, max_bytes, self.encoding, self.csv):
                yield map(self._parse_row, rows)
            return
        conversion = self.conversion or Conversion()
        if self.form == "parquet":
            from ottla.cli.commands.produce.parquet_input import ParquetInput

            common = InputRecord(source, self.key, None, self.headers, self.partition)
            for run in ParquetInput(common, conversion, self.csv.dropped, keep_partition=self.keep_partition).read(
                stream
            ):
                yield run
                await asyncio.sleep(0)  # reading never waits, and a signal must be handled
            return
        async for records in self._read_lines(stream, source, max_bytes, conversion):
            yield records

    async def _read_lines(
        self, stream: BinaryIO, source: str, max_bytes: int, conversion: Conversion
    ) -> AsyncIterator[Iterable[InputRecord]]:
        parser = JsonParser(
            self.key,
            self.headers,
            self.partition,
            keep_partition=self.keep_partition,
            encoded=conversion.encoded,
            local=conversion.local,
            replays=conversion.replayer is not None,
        )
        sends_text = not self._parses_lines and self.key_separator is None and self.delimiter == b"\n"
        array = ArrayWatch(None if source == _STANDARD_INPUT else source, sends_text=sends_text)
        chunks = self._lines(stream, source, max_bytes, array.see_first)
        if sends_text and self.encoding != BINARY:
            chunks = doubting_split_object(chunks, source)
        number = 1
        try:
            async for lines in chunks:
                array.add(lines)
                if self.form == "json":
                    parsed = array.explaining(_parse_lazily(parser.parse, lines, source, number))
                    async for records in _replayed(parsed, conversion):
                        yield records
                else:
                    yield array.explaining(self._converted(_parse_lazily(self._parse_line, lines, source, number)))
                number += len(lines)
        except MessageTooLarge as error:
            if number == 1 and array.may_be_array:
                raise MessageTooLarge(f"{error} ({array.advice})") from None
            raise
        array.finish()

    def _converted(self, records: Iterable[InputRecord]) -> Iterable[InputRecord]:
        return records if self.conversion is None else map(self.conversion.apply, records)

    def _parse_row(self, row: CsvRow) -> InputRecord:
        record = InputRecord(row.where, self.key, None, self.headers, self.partition)
        null = None if self.null is None else self.null.decode(errors="replace")
        return (self.conversion or Conversion()).apply_row(row, record, null)

    def _parse_line(self, line: bytes, where: str) -> InputRecord | None:
        if self.conversion is not None and self.conversion.reads_values and not line.strip():
            return None
        if line.startswith(b'{"topic":') and _JSON_LINE.match(line):
            doubt(f"{where}: a whole line of `consume --json` is sent as the value; see --input json", "JSON lines")
        key, value = self.key, line
        if self.key_separator is not None:
            key, separator, value = line.partition(self.key_separator)
            if not separator:
                if not line.strip():
                    return None
                raise Refused(f"{where}: no key separator {self.key_separator.decode(errors='replace')!r} found")
            if key.count(b"{") > key.count(b"}") and key.lstrip(b"[{ ").startswith(b'"'):
                doubt(f"{where}: the key separator cuts a JSON object in two; see --key-field", "key separator")
        return InputRecord(where, key, None if value == self.null else value, self.headers, self.partition)


@dataclass(slots=True)
class _Skipper:
    """Leaves out the first records of the input, which may span several chunks and files."""

    remaining: int

    def rest_of(self, records: Iterable[InputRecord]) -> Iterator[InputRecord]:
        rest = iter(records)
        while self.remaining and next(rest, None) is not None:
            self.remaining -= 1
        return rest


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
    except (Refused, Doubt):
        yield ready
        raise
    yield ready


def _parse_lazily(
    parse: Callable[[bytes, str], R | None], lines: list[bytes], source: str, first_number: int
) -> Iterator[R]:
    """Parse on demand, so that the lines before an invalid one are sent."""
    for number, line in enumerate(lines, first_number):
        if (record := parse(line, f"{source}, line {number}")) is not None:
            yield record
