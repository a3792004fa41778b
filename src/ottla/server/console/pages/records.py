"""Records: browsing, the live tail, and one record."""

import re
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from itertools import islice
from operator import attrgetter
from typing import Final

from starlette.responses import Response

from ottla.client.network.metadata import TopicInfo
from ottla.client.worker.replay_letters import Stored
from ottla.client.worker.replay_marks import is_mark
from ottla.common.inputs.json_lines import json_lines
from ottla.common.inputs.times import InvalidTime
from ottla.common.records.record import Headers, Record
from ottla.common.schemas.model import SchemaType
from ottla.errors import CorruptMessage, InvalidRecord, TopicAuthorizationFailed, UnknownTopicOrPartition
from ottla.model import IsolationLevel, TopicPartition
from ottla.server.console.cursors import CursorExpired
from ottla.server.console.dead_letters import failure_of, has_evidence, is_another_record
from ottla.server.console.formats import TEXT_BYTES, VIEWS, content
from ottla.server.console.pages import selection
from ottla.server.console.pages.topics import render_topic
from ottla.server.console.problems import Rejected, explain
from ottla.server.console.queries.browsing import Found, RecordRow, Search, browse, write_of
from ottla.server.console.queries.letters import Letters, is_receipt, read_letters, state_of
from ottla.server.console.queries.outcomes import Outcome, Outcomes, Write, find_outcomes
from ottla.server.console.queries.writing import stored_schema
from ottla.server.console.tables import PAGE_ROWS
from ottla.server.console.visit import Visit, url
from ottla.toolkit.search.decoding import Decoder, may_name_schema
from ottla.toolkit.search.errors import SearchError
from ottla.toolkit.search.fetching import Ranges, RecordRun, count, log_ranges
from ottla.toolkit.search.fields import MAX_COLUMNS, Fields, field_names
from ottla.toolkit.search.parts import Part, as_integer, schema_format
from ottla.toolkit.search.unexamined import Unexamined

MAX_COPIED_BYTES: Final = 64 * 1024
MAX_HEADERS: Final = 200
TAIL_ROWS: Final = 200
MAX_UNDECIDED: Final = 500
MAX_OFFERED_COLUMNS: Final = 40
PROGRESS_SECONDS: Final = 1.0
"""How long one request of a search runs, and so how often its progress is shown."""
RAW_VIEWS: Final = ("text", "hex")


async def index(visit: Visit) -> Response:
    topic = await visit.admin.describe_topic(visit.text("topic"))
    partitions: Sequence[object] = topic.partitions
    ranges: Ranges = {}
    decoder, search = selection.decoder_of(visit), Search(PAGE_ROWS)
    letters = None
    try:
        search = selection.search_of(visit)
        if search.filter:
            search = replace(search, seconds=PROGRESS_SECONDS)
        if visit.text("unfinished"):
            letters = await read_letters(visit.admin, topic, is_patient=True)
            search = replace(search, only=letters.unfinished)
        partitions = shown = selection.shown_partitions(visit, topic)
        ranges = await _unread(visit, topic, shown, search)
        found, problem = await visit.while_connected(browse(visit.admin.cluster, ranges, search, decoder)), None
    except (Rejected, SearchError, InvalidTime, TopicAuthorizationFailed, CorruptMessage, InvalidRecord) as error:
        found, problem = Found([], {}, False, Unexamined()), explain(error)  # keep the tabs and the search form
    cursor = {key: rest.stop if search.is_newest_first else rest.start for key, rest in found.rest.items()}
    await visit.offers.ask_about_origins(row.failure for row in found.rows)
    return await render_topic(
        visit,
        topic,
        "records.html",
        200 if problem is None else problem.status,
        found=found,
        search=search,
        outcomes=await _outcomes(visit, [row.write for row in found.rows]),
        marks_raw=await _marks_raw(visit, found.rows),
        letters=letters or await _letters(visit, topic, found.rows, counts_all=not visit.is_refresh),
        can_resend=not visit.is_refresh and await visit.offers.can_resend(topic.name),
        offered_columns=await _offered_columns(visit, found.rows, search, decoder),
        problem=problem,
        searched=count(ranges) - count(found.rest),
        left=count(found.rest),
        omitted=_omitted(visit, topic, partitions),
        next_page=visit.link(cursor=selection.format_cursor(visit, cursor)) if cursor else None,
    )


async def _unread(visit: Visit, topic: TopicInfo, partitions: Iterable[TopicPartition], search: Search) -> Ranges:
    if not visit.text("cursor"):
        return await selection.selected_ranges(visit, partitions, search.isolation)
    logs = await log_ranges(visit.admin, partitions, search.isolation)
    return selection.narrow(logs, selection.parse_cursor(visit, topic), is_newest_first=search.is_newest_first)


async def tail(visit: Visit) -> Response:
    """Show the newest records since the cursor. The browser polls, so a slow one makes nothing queue up here."""
    topic = await visit.admin.describe_topic(visit.text("topic"))
    search = replace(selection.search_of(visit), limit=TAIL_ROWS, is_newest_first=True, seconds=1.0)
    partitions = selection.shown_partitions(visit, topic)
    logs = await log_ranges(visit.admin, partitions, search.isolation)
    ends = {key: log.stop for key, log in logs.items()}
    try:
        seen, has_gap = selection.parse_cursor(visit, topic) or ends, False
    except CursorExpired:
        seen, has_gap = ends, True
    undecided = _parse_writes(visit)
    if visit.text("topic_id", topic.topic_id.hex()) != topic.topic_id.hex():  # deleted and created again
        seen, undecided = {}, []
    fresh = {key: range(max(seen.get(key, 0), log.start), log.stop) for key, log in logs.items()}
    expired = sum(max(0, log.start - seen.get(key, log.start)) for key, log in logs.items())
    found = await visit.while_connected(browse(visit.admin.cluster, fresh, search, selection.decoder_of(visit)))
    cursor = selection.format_cursor(visit, seen | ends)
    await visit.offers.ask_about_origins(row.failure for row in found.rows)
    return await render_topic(
        visit,
        topic,
        "tail.html",
        found=found,
        search=search,
        outcomes=await _outcomes(visit, [*undecided, *(row.write for row in found.rows)]),
        marks_raw=await _marks_raw(visit, found.rows),
        letters=await _letters(visit, topic, found.rows, counts_all=False),
        undecided=undecided,
        skipped=expired + count(found.rest),
        has_gap=has_gap,
        omitted=_omitted(visit, topic, partitions),
        next_page=visit.link(cursor=cursor, topic_id=topic.topic_id.hex(), undecided=None),
    )


async def _marks_raw(visit: Visit, rows: Sequence[RecordRow]) -> bool:
    """Return whether values without a schema are unusual here: others have one, or the topic has a subject."""
    if not any(row.is_raw for row in rows):
        return False
    is_mixed = any(row.value.view == "text" and not (row.is_raw or row.value.problem) for row in rows)
    return is_mixed or await selection.has_schema(visit, visit.text("topic"))


async def _letters(visit: Visit, topic: TopicInfo, rows: Sequence[RecordRow], *, counts_all: bool) -> Letters | None:
    """Return the states of the letters, or None unless the rows show that this is a dead-letter topic."""
    shown = [Stored(row.partition, row.offset, row.timestamp_ms) for row in rows if row.is_letter]
    if shown or (counts_all and any(row.is_receipt or row.is_mark for row in rows)):
        return await read_letters(visit.admin, topic, shown, counts_all=counts_all)
    return None


async def _offered_columns(visit: Visit, rows: Sequence[RecordRow], search: Search, decoder: Decoder) -> list[str]:
    """Return the fields of the largest record, which is likely to have the most, that are not columns yet."""
    small = (row for row in rows if max(row.size, row.value.size) <= TEXT_BYTES)  # as stored, and as decoded
    row = max(small, key=attrgetter("value.size"), default=None)
    if row is None or visit.is_refresh or len(search.columns) == MAX_COLUMNS:
        return []
    if (run := await selection.read_one(visit, TopicPartition(visit.text("topic"), row.partition), row.offset)) is None:
        return []
    record, chosen = run.records[0], {column.text for column in search.columns}
    names = field_names(Fields(*await decoder.decode(record), record.headers))
    usable = (name for name in names if name not in chosen and name.isprintable())
    return list(islice(usable, MAX_OFFERED_COLUMNS))


async def _outcomes(visit: Visit, writes: Iterable[Write | None]) -> Outcomes:
    if selection.isolation_of(visit) is IsolationLevel.READ_COMMITTED:
        return dict.fromkeys(filter(None, writes), Outcome.COMMITTED)
    return await find_outcomes(visit.admin, visit.text("topic"), filter(None, writes))


def _parse_writes(visit: Visit) -> list[Write]:
    """Return the rows of a live tail whose transactions were open at the last poll."""
    items = re.findall(r"([0-9]{1,9}):([0-9]{1,18}):([0-9]{1,19})", visit.text("undecided"))
    return [Write(*map(int, item)) for item in items[:MAX_UNDECIDED]]


def _omitted(visit: Visit, topic: TopicInfo, shown: Sequence[object]) -> int:
    return 0 if visit.text("partition").strip() else len(topic.partitions) - len(shown)


async def show(visit: Visit) -> Response:
    topic, run = await (_find_original if has_evidence(visit.request.query_params) else _find_record)(visit)
    partition, record = run.partition, run.records[0]
    if (name := visit.text("download")) in ("key", "value"):
        headers = {"Content-Disposition": f'attachment; filename="{url(f"{partition}-{record.offset}")}.{name}"'}
        return Response(getattr(record, name), headers=headers, media_type="application/octet-stream")
    view = visit.text("view", "auto")
    parts = dict(zip(("key", "value"), await selection.decoder_of(visit).decode(record), strict=True))
    outcomes = await _outcomes(visit, [write_of(run, record)])
    await visit.offers.ask_about_origins([failure_of(record)])
    return await render_topic(
        visit,
        topic,
        "record.html",
        partition=partition.partition,
        record=record,
        outcome=next(iter(outcomes.values()), None),
        failure=failure_of(record),
        is_receipt=is_receipt(record),
        is_mark=is_mark(record),
        state=await state_of(visit.admin, topic, partition.partition, record),
        can_resend=await visit.offers.can_resend(topic.name),
        line=_line_to_copy(partition, record),
        view=view,
        views=VIEWS,
        parts=parts,
        messages={name: await _message_of(visit, name, part, record.headers) for name, part in parts.items()},
        needs_registry=[name for name, part in parts.items() if _needs_registry(name, part, record.headers)],
        contents={name: content(part.stored if view in RAW_VIEWS else part.data, view) for name, part in parts.items()},
        headers=[
            (name, value, content(value, view), as_integer(value)) for name, value in record.headers[:MAX_HEADERS]
        ],
    )


async def _find_record(visit: Visit) -> tuple[TopicInfo, RecordRun]:
    topic = await visit.admin.describe_topic(visit.text("topic"))
    return topic, await selection.named_record(visit, topic)


async def _find_original(visit: Visit) -> tuple[TopicInfo, RecordRun]:
    """Follow the link from a dead letter. Raises `Rejected` rather than show another record."""
    with suppress(Rejected, UnknownTopicOrPartition):
        topic, run = await _find_record(visit)
        if not is_another_record(run.records[0], visit.request.query_params):
            return topic, run
    raise Rejected(
        "The original record is gone. It has expired, its topic was deleted or created again, "
        "or the dead letter comes from another cluster.",
        404,
    )


def _line_to_copy(partition: TopicPartition, record: Record) -> str | None:
    """Return the record as `ottla consume --json` prints it, unless that would make the page large."""
    parts = [record.key, record.value, *(value for _, value in record.headers)]
    size_bytes = sum(len(part or b"") for part in parts) + sum(len(name) + 1 for name, _ in record.headers)
    return json_lines(partition, [record])[0] if size_bytes <= MAX_COPIED_BYTES else None


async def _message_of(visit: Visit, name: str, part: Part, headers: Headers) -> str | None:
    """Return the name of a Protobuf message, since its schema may declare several."""
    if part.format == schema_format(SchemaType.PROTOBUF) and (registry := selection.registry_of(visit)):
        schema = await stored_schema(registry, part.stored or b"", headers, name)
        return schema.message if schema else None
    return None


def _needs_registry(name: str, part: Part, headers: Headers) -> bool:
    is_untried = part.encoded is None and not part.problem
    return is_untried and may_name_schema(part.data, headers, is_key=name == "key")
