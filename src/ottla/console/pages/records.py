"""Records: browsing, the live tail, one record, and producing."""

from __future__ import annotations

import base64
import re
from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from typing import Final

from starlette.responses import Response

from ottla.client.metadata import TopicInfo
from ottla.client.producer.producer import Producer, ProducerSettings
from ottla.console.formats import VIEWS, Part, content
from ottla.console.forms import Field, Form, parse_pairs, run_form
from ottla.console.pages.topics import check_not_mirror, render_topic
from ottla.console.problems import Rejected, explain, raise_first
from ottla.console.queries.browsing import Found, Search, browse, write_of
from ottla.console.queries.comparing import Comparison
from ottla.console.queries.decoding import Decoder, decoder_for, may_name_schema
from ottla.console.queries.fetching import Ranges, Run, read_ranges
from ottla.console.queries.outcomes import Outcome, Outcomes, Write, find_outcomes
from ottla.console.queries.partitions import Offsets, partitions_of
from ottla.console.tables import PAGE_ROWS
from ottla.console.visit import INT64_MAX, Visit, parse_integer, url
from ottla.errors import CorruptMessage, InvalidRecord, KafkaError, OffsetOutOfRange, TopicAuthorizationFailed
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, IsolationLevel, TopicPartition
from ottla.records.record import Headers
from ottla.schemas.extra import MissingExtra
from ottla.times import InvalidTime, parse_time

MAX_PARTITIONS: Final = 1000
"""How many partitions are merged at once. The position in each is part of the URL."""
MAX_HEADERS: Final = 200
TAIL_ROWS: Final = 200
MAX_UNDECIDED: Final = 500
PROGRESS_SECONDS: Final = 1.0
"""How long one request of a search runs, and so how often its progress is shown."""
RAW_VIEWS: Final = ("text", "hex")
PRODUCER: Final = ProducerSettings(
    linger_ms=0, max_block_ms=5_000, delivery_timeout_ms=20_000, max_request_size=20 * 1024 * 1024
)
ENCODINGS: Final = ("text", "hex", "base64")


async def index(visit: Visit) -> Response:
    topic = await visit.admin.describe_topic(visit.text("topic"))
    ranges: Ranges = {}
    decoder = _decoder(visit)
    try:
        search = _search(visit)
        ranges = await _seek(visit, topic, await _log_ranges(visit, topic), search)
        found, problem = await visit.while_connected(browse(visit.admin.cluster, ranges, search, decoder)), None
    except (Rejected, InvalidTime, TopicAuthorizationFailed, CorruptMessage, InvalidRecord) as error:
        found, problem = Found([], {}, False), explain(error)  # keep the tabs and the search form
    is_newest_first = _is_newest_first(visit)
    cursor = {key: rest.stop if is_newest_first else rest.start for key, rest in found.rest.items()}
    return await render_topic(
        visit,
        topic,
        "records.html",
        200 if problem is None else problem.status,
        found=found,
        outcomes=await _outcomes(visit, [row.write for row in found.rows]),
        problem=problem,
        undecoded=decoder.problem,
        is_search=_is_search(visit),
        searched=_count(ranges) - _count(found.rest),
        left=_count(found.rest),
        page_rows=PAGE_ROWS,
        omitted=_omitted(visit, topic),
        is_newest_first=is_newest_first,
        next_page=visit.link(cursor=_format_cursor(cursor)) if cursor else None,
    )


async def tail(visit: Visit) -> Response:
    """Show the newest records since the cursor. The browser polls, so a slow one makes nothing queue up here."""
    topic = await visit.admin.describe_topic(visit.text("topic"))
    search = replace(_search(visit), limit=TAIL_ROWS, is_newest_first=True, seconds=1.0)
    logs = await _log_ranges(visit, topic)
    ends = {key: log.stop for key, log in logs.items()}
    seen = _parse_cursor(visit, topic) or ends
    undecided = _parse_writes(visit)
    if visit.text("topic_id", topic.topic_id.hex()) != topic.topic_id.hex():  # deleted and created again
        seen, undecided = {}, []
    fresh = {key: range(max(seen.get(key, 0), log.start), log.stop) for key, log in logs.items()}
    expired = sum(max(0, log.start - seen.get(key, log.start)) for key, log in logs.items())
    found = await visit.while_connected(browse(visit.admin.cluster, fresh, search, _decoder(visit)))
    return await render_topic(
        visit,
        topic,
        "tail.html",
        found=found,
        outcomes=await _outcomes(visit, [*undecided, *(row.write for row in found.rows)]),
        undecided=undecided,
        skipped=expired + _count(found.rest),
        omitted=_omitted(visit, topic),
        next_page=visit.link(cursor=_format_cursor(seen | ends), topic_id=topic.topic_id.hex(), undecided=None),
    )


def _decoder(visit: Visit) -> Decoder:
    registry = None
    with suppress(MissingExtra):
        registry = visit.registry()
    return decoder_for(visit.text("topic"), registry)


async def _outcomes(visit: Visit, writes: Iterable[Write | None]) -> Outcomes:
    if _isolation(visit) is IsolationLevel.READ_COMMITTED:
        return dict.fromkeys(filter(None, writes), Outcome.COMMITTED)
    return await find_outcomes(visit.admin, visit.text("topic"), filter(None, writes))


def _parse_writes(visit: Visit) -> list[Write]:
    """Return the rows of a live tail whose transactions were open at the last poll."""
    items = re.findall(r"([0-9]{1,9}):([0-9]{1,18}):([0-9]{1,19})", visit.text("undecided"))
    return [Write(*map(int, item)) for item in items[:MAX_UNDECIDED]]


def _search(visit: Visit) -> Search:
    where = visit.text("where").strip()
    search = Search(
        PAGE_ROWS,
        is_newest_first=_is_newest_first(visit),
        text=visit.text("q"),
        field=visit.text("in"),
        isolation=_isolation(visit),
        comparison=Comparison(where) if where else None,
    )
    return replace(search, seconds=PROGRESS_SECONDS) if _is_search(visit) else search


def _is_search(visit: Visit) -> bool:
    return bool(visit.text("q") or visit.text("where").strip())


def _is_newest_first(visit: Visit) -> bool:
    return visit.text("from", "newest") == "newest"


def _isolation(visit: Visit) -> IsolationLevel:
    return IsolationLevel.READ_COMMITTED if visit.text("committed") else IsolationLevel.READ_UNCOMMITTED


def _count(ranges: Ranges) -> int:
    return sum(map(len, ranges.values()))


def _available(topic: TopicInfo) -> list[TopicPartition]:
    return [key for key in partitions_of([topic])[:MAX_PARTITIONS] if topic.partitions[key.partition].leader >= 0]


def _omitted(visit: Visit, topic: TopicInfo) -> int:
    return 0 if visit.text("partition") else len(topic.partitions) - len(_available(topic))


async def _log_ranges(visit: Visit, topic: TopicInfo) -> Ranges:
    chosen = visit.integer("partition", 0, len(topic.partitions) - 1)
    partitions = _available(topic) if chosen is None else [TopicPartition(topic.name, chosen)]
    starts = await _offsets(visit, partitions, EARLIEST_TIMESTAMP)
    ends = await _offsets(visit, partitions, LATEST_TIMESTAMP)
    return {key: range(starts[key], ends[key]) for key in partitions}


async def _offsets(visit: Visit, partitions: Iterable[TopicPartition], timestamp_ms: int) -> Offsets:
    results = await visit.admin.list_offsets(dict.fromkeys(partitions, timestamp_ms), _isolation(visit))
    raise_first(results.values())
    return {key: result.offset for key, result in results.items() if not isinstance(result, KafkaError)}


async def _seek(visit: Visit, topic: TopicInfo, logs: Ranges, search: Search) -> Ranges:
    """Narrow the logs to what follows the cursor, or the requested offset or time."""
    if visit.text("cursor"):
        positions = _parse_cursor(visit, topic)
    elif visit.text("from") == "offset":
        positions = dict.fromkeys(logs, parse_integer("offset", visit.text("at"), 0, INT64_MAX))
    elif visit.text("from") == "time":
        positions = await _offsets(visit, logs, parse_time(visit.text("at").strip(), visit.now_ms))
    else:
        return logs
    return {
        key: range(log.start, min(at, log.stop)) if search.is_newest_first else range(max(at, log.start), log.stop)
        for key, log in logs.items()
        if (at := positions.get(key, -1)) >= 0
    }


def _format_cursor(positions: Mapping[TopicPartition, int]) -> str:
    return "_".join(f"{key.partition}:{offset}" for key, offset in positions.items())


def _parse_cursor(visit: Visit, topic: TopicInfo) -> Offsets:
    items = (item.partition(":") for item in visit.text("cursor").split("_") if item)
    return {
        TopicPartition(topic.name, parse_integer("cursor", partition)): parse_integer("cursor", offset, 0, INT64_MAX)
        for partition, _, offset in items
    }


async def show(visit: Visit) -> Response:
    topic = await visit.admin.describe_topic(visit.text("topic"))
    number = parse_integer("partition", visit.text("partition"), 0, len(topic.partitions) - 1)
    partition = TopicPartition(topic.name, number)
    run = await _read_one(visit, partition, parse_integer("offset", visit.text("offset"), 0, INT64_MAX))
    record = run.records[0]
    if (name := visit.text("download")) in ("key", "value"):
        headers = {"Content-Disposition": f'attachment; filename="{url(f"{partition}-{record.offset}")}.{name}"'}
        return Response(getattr(record, name), headers=headers, media_type="application/octet-stream")
    view = visit.text("view", "auto")
    parts = dict(zip(("key", "value"), await _decoder(visit).decode(record), strict=True))
    outcomes = await _outcomes(visit, [write_of(run, record)])
    return await render_topic(
        visit,
        topic,
        "record.html",
        partition=number,
        record=record,
        outcome=next(iter(outcomes.values()), None),
        view=view,
        views=VIEWS,
        parts=parts,
        needs_registry=[name for name, part in parts.items() if _needs_registry(name, part, record.headers)],
        contents={name: content(part.stored if view in RAW_VIEWS else part.data, view) for name, part in parts.items()},
        headers=[(name, content(value, view)) for name, value in record.headers[:MAX_HEADERS]],
    )


def _needs_registry(name: str, part: Part, headers: Headers) -> bool:
    is_untried = part.encoded is None and not part.problem
    return is_untried and may_name_schema(part.data, headers, is_key=name == "key")


async def _read_one(visit: Visit, partition: TopicPartition, offset: int) -> Run:
    with suppress(OffsetOutOfRange):
        if runs := [run async for run in read_ranges(visit.admin.cluster, {partition: range(offset, offset + 1)})]:
            return runs[0]
    raise Rejected(f"{partition} has no record at offset {offset}. It may have expired or been compacted.", 404)


async def produce(visit: Visit) -> Response:
    topic = await visit.admin.describe_topic(visit.text("topic"))
    await check_not_mirror(visit, topic)
    back = url(f"/topics/{topic.name}")

    async def submit() -> Response:
        key = _decode(visit, "key") or None
        value = None if visit.form.get("tombstone") else _decode(visit, "value")
        partition = visit.integer("partition", 0, len(topic.partitions) - 1)
        headers = [(name, text.encode()) for name, text in parse_pairs("Headers", visit.text("headers"))]
        cluster = visit.admin.cluster.settings
        async with Producer(visit.session.bootstrap, settings=PRODUCER, cluster=cluster) as producer:
            written = await producer.send_and_wait(topic.name, value, key=key, partition=partition, headers=headers)
        return visit.redirect(back, f"Produced to partition {written.partition} at offset {written.offset}.")

    fields = [
        Field("key", "Key", hint="Leave empty for no key."),
        Field("value", "Value", "textarea"),
        Field("tombstone", "Send a tombstone instead", "checkbox", hint="In a compacted topic, this deletes the key."),
        Field("encoding", "Encoding", choices=ENCODINGS, hint="How the key and the value are written above."),
        Field("headers", "Headers", "textarea", hint="One NAME=VALUE per line."),
        Field("partition", "Partition", "number", hint="Leave empty to choose by key."),
    ]
    return await run_form(visit, Form("Produce record", back, fields, topic.name), submit)


def _decode(visit: Visit, field: str) -> bytes:
    text, encoding = visit.text(field), visit.text("encoding")
    try:
        if encoding == "base64":
            return base64.b64decode("".join(text.split()), validate=True)
        return bytes.fromhex(text) if encoding == "hex" else text.encode()
    except ValueError:
        raise Rejected(f"The {field} is not valid {encoding}.") from None
