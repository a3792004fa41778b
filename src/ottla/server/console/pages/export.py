"""Download all matches of a search. They are streamed, so memory does not depend on their number."""

import csv
import io
import json
import logging
import time
from collections.abc import AsyncGenerator, Iterable
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Final
from urllib.parse import quote

from starlette.requests import ClientDisconnect
from starlette.responses import Response
from starlette.types import Receive, Scope, Send

from ottla.client.consumer.open_transactions import Offsets, wait_for_transactions, written_ends
from ottla.client.registry.decoder import RecordDecoder
from ottla.client.registry.decoder import explain as explain_record
from ottla.common.inputs.json_lines import json_lines
from ottla.common.inputs.times import format_time
from ottla.common.records.record import Record
from ottla.model import IsolationLevel, TopicPartition
from ottla.server.console.pages import selection
from ottla.server.console.problems import EXPECTED, Rejected, explain
from ottla.server.console.queries.browsing import Search, examine_all
from ottla.server.console.visit import Visit
from ottla.toolkit.manage.positions import describe_open_transaction
from ottla.toolkit.search.decoding import BoundedDecoder, Decoder
from ottla.toolkit.search.errors import Unexaminable
from ottla.toolkit.search.fetching import Ranges
from ottla.toolkit.search.fields import Fields, spelled
from ottla.toolkit.search.parts import as_text
from ottla.toolkit.search.spreadsheets import without_formulas
from ottla.toolkit.search.unexamined import Unexamined

_log = logging.getLogger("ottla.server.console")

CHUNK_CHARACTERS: Final = 64 * 1024
SILENCE_SECONDS: Final = 30.0
"""After this long without a match, an empty line is sent. nginx gives up after 60 seconds of silence."""
TRANSACTION_WAIT_SECONDS: Final = 2.0
"""A download waits only briefly for open transactions, because a browser cannot show why nothing happens."""
_INCOMPLETE: Final = "The export is incomplete: {}"


class _JsonLines:
    extension, media_type, heading = "jsonl", "application/jsonl", ""

    def __init__(self, decoder: RecordDecoder | None) -> None:
        self._decoder = decoder

    async def line(self, partition: TopicPartition, record: Record, fields: Fields) -> str:
        shown = record if self._decoder is None else await explain_record(self._decoder, record)
        return json_lines(partition, [shown])[0] + "\n"

    def failure(self, text: str) -> str:
        """`ottla produce` refuses this line."""
        return json.dumps({"error": text}) + "\n"


class _Csv:
    extension, media_type = "csv", "text/csv"

    def __init__(self, search: Search, unexamined: Unexamined) -> None:
        self._columns = search.columns
        self._unexamined = unexamined
        names = [column.text for column in search.columns] or ["value", "headers"]
        self.heading = "\ufeff" + csv_line(["partition", "offset", "time", "key", *names])  # Excel needs the BOM

    async def line(self, partition: TopicPartition, record: Record, fields: Fields) -> str:
        """A record whose cells cannot all be filled gets its row, and counts as unexamined."""
        cells, problem = [], ""
        for column in self._columns:
            try:
                cells.append(spelled(column.cell(fields) or ""))
            except Unexaminable as error:
                cells.append("")
                problem = str(error)
        if not cells:
            problem = fields.value.problem
            headers = ", ".join([f"{name}={_as_cell(value)}" for name, value in record.headers])
            cells = [_as_cell(fields.value.data), headers]
        if problem := problem or ("" if fields.key.is_mismatch else fields.key.problem):
            self._unexamined.add(partition, record.offset, problem)
        moment = format_time(record.timestamp) if record.timestamp >= 0 else ""
        return csv_line([str(partition.partition), str(record.offset), moment, _as_cell(fields.key.data), *cells])

    def failure(self, text: str) -> str:
        return csv_line([text])


def csv_line(cells: Iterable[str]) -> str:
    """Return a row in which an apostrophe precedes whatever a spreadsheet could take for a formula."""
    line = io.StringIO()
    csv.writer(line).writerow(map(without_formulas, cells))
    return line.getvalue()


def _as_cell(data: bytes | None) -> str:
    text = "" if data is None else as_text(data, len(data))
    return (data or b"").hex(" ") if text is None else text


async def download(visit: Visit) -> Response:
    topic = await visit.admin.describe_topic(visit.text("topic"))
    search = await selection.whole_search_of(visit, topic)
    search = replace(search, isolation=IsolationLevel.READ_COMMITTED)  # a file has no "aborted" mark
    unexamined = Unexamined()
    output = _output(visit, search, unexamined)
    partitions = selection.chosen_partitions(visit, topic)
    ends = await written_ends(visit.admin.cluster, partitions, None)
    blocked = await wait_for_transactions(visit.admin.cluster, ends, TRANSACTION_WAIT_SECONDS)
    ranges = await selection.selected_ranges(visit, partitions, search.isolation)
    chunks = _chunks(visit, ranges, search, output, unexamined, blocked)
    first = await anext(chunks)  # up to here, a failure such as a missing ACL still gets its page
    return _RecordDownload(visit, f"{topic.name}.{output.extension}", output, first, chunks)


def _output(visit: Visit, search: Search, unexamined: Unexamined) -> _JsonLines | _Csv:
    name = visit.text("format", "jsonl")
    if name == "decoded":
        if (registry := selection.registry_of(visit)) is None:
            raise Rejected("Decoding needs a schema registry. The Schemas page says how to get one.")
        return _JsonLines(BoundedDecoder(registry))
    if name not in ("jsonl", "csv"):
        raise Rejected(f"format: expected jsonl, decoded or csv, got {name[:40]!r}")
    return _Csv(search, unexamined) if name == "csv" else _JsonLines(None)


async def _chunks(
    visit: Visit,
    ranges: Ranges,
    search: Search,
    output: _JsonLines | _Csv,
    unexamined: Unexamined,
    blocked: Offsets,
) -> AsyncGenerator[str]:
    """Yield a first chunk as soon as one record has been read.

    The last lines report unexamined records, and the partitions that open transactions have `blocked`. The download
    fails only if the registry was down, because a browser discards a failed one.
    """
    needs_fields = search.filter or isinstance(output, _Csv)
    decoder = selection.decoder_of(visit) if needs_fields else Decoder()
    lines, size, due, is_first = [output.heading], 0, 0.0, True
    async for run, record, fields in examine_all(visit.admin.cluster, ranges, search, decoder, unexamined):
        await visit.session.allow_work()
        if fields is not None:
            lines.append(await output.line(run.partition, record, fields))
            size += len(lines[-1])
        if size >= CHUNK_CHARACTERS or time.monotonic() >= due:
            yield "".join(lines) or ("" if is_first else "\n")
            lines, size, due, is_first = [], 0, time.monotonic() + SILENCE_SECONDS, False
    yield "".join(lines)
    if unexamined and decoder.outage:
        raise Rejected(f"{unexamined}. Some records could not be decoded: {decoder.outage}")
    if unexamined:
        yield output.failure(_INCOMPLETE.format(unexamined))
    if blocked:
        yield output.failure(_INCOMPLETE.format(describe_open_transaction(*min(blocked.items()))))


class _RecordDownload(Response):
    """After a failure, the file ends with a line that says so, and the response is broken off.

    Either alone is not enough: nginx speaks HTTP/1.0 to us by default, where a broken response looks complete.
    """

    def __init__(
        self, visit: Visit, name: str, output: _JsonLines | _Csv, first: str, rest: AsyncGenerator[str]
    ) -> None:
        headers = {"Content-Disposition": f'attachment; filename="{quote(name)}"', "X-Accel-Buffering": "no"}
        super().__init__(headers=headers, media_type=output.media_type)
        del self.headers["content-length"]
        self._visit, self._name, self._output, self._first, self._rest = visit, name, output, first, rest

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        with suppress(ClientDisconnect):
            await self._visit.while_connected(self._stream(send))

    async def _stream(self, send: Send) -> None:
        async def write(text: str, *, is_last: bool = False) -> None:
            body = text.encode(errors="backslashreplace")
            await send({"type": "http.response.body", "body": body, "more_body": not is_last})

        async with aclosing(self._rest):
            await send({"type": "http.response.start", "status": 200, "headers": self.raw_headers})
            await write(self._first)
            try:
                async for chunk in self._rest:
                    await write(chunk)
            except EXPECTED as error:
                text = _INCOMPLETE.format(explain(error).detail)
                _log.warning("%s: %s", self._name, text)
                await write(self._output.failure(text))
            else:
                await write("", is_last=True)
