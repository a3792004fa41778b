"""Which records a URL selects: its partitions, its starting point and its filter."""

from collections.abc import Iterable, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial
from typing import Final

from ottla.client.network.metadata import TopicInfo
from ottla.client.registry.client import RegistryClient
from ottla.common.inputs.doubts import doubt, only_warning
from ottla.common.schemas.extra import MissingExtra
from ottla.errors import OffsetOutOfRange
from ottla.model import IsolationLevel, TopicPartition
from ottla.server.console.problems import Rejected
from ottla.server.console.queries.browsing import Search
from ottla.server.console.queries.letters import read_letters
from ottla.server.console.queries.partitions import Offsets
from ottla.server.console.tables import PAGE_ROWS
from ottla.server.console.visit import INT64_MAX, Visit, parse_integer
from ottla.toolkit.manage.positions import READ_FROM, START, Anchor, Position, missed_starts, parse_position, resolve
from ottla.toolkit.manage.sizes import partitions_of
from ottla.toolkit.search.decoding import Decoder, decoder_for, has_value_schema
from ottla.toolkit.search.fetching import Ranges, RecordRun, log_ranges, read_ranges
from ottla.toolkit.search.fields import parse_columns
from ottla.toolkit.search.filtering import RecordFilter

MAX_PARTITIONS: Final = 1000
"""How many partitions a page merges."""
SUBJECT_SECONDS: Final = 2.0
"""How long a page waits to learn whether its topic has a schema."""


def search_of(visit: Visit) -> Search:
    """Return the filter and the columns. Raises `SearchError`."""
    return Search(
        PAGE_ROWS,
        is_newest_first=is_newest_first(visit),
        filter=RecordFilter(visit.text("q"), visit.text("in"), visit.text("where")),
        isolation=isolation_of(visit),
        columns=parse_columns(visit.text("columns")),
    )


async def whole_search_of(visit: Visit, topic: TopicInfo) -> Search:
    """Like `search_of`, for an export or a resend. Those must not guess which letters are unfinished."""
    search = search_of(visit)
    if not visit.text("unfinished"):
        return search
    letters = await read_letters(visit.admin, topic, is_patient=True)
    if not letters.is_complete:
        raise Rejected("The console could not read enough of the topic to know which letters are unfinished.", 409)
    return replace(search, only=letters.unfinished)


def is_newest_first(visit: Visit) -> bool:
    return visit.text("from", "newest") == "newest"


def isolation_of(visit: Visit) -> IsolationLevel:
    return IsolationLevel.READ_COMMITTED if visit.text("committed") else IsolationLevel.READ_UNCOMMITTED


def registry_of(visit: Visit) -> RegistryClient | None:
    """Return the registry, if there is one and it can be used."""
    with suppress(MissingExtra):
        return visit.registry()
    return None


async def has_schema(visit: Visit, topic: str) -> bool:
    """Return whether the registry is known to have a subject for the topic's values."""
    registry = registry_of(visit)
    return registry is not None and await has_value_schema(registry, topic, SUBJECT_SECONDS)


def decoder_of(visit: Visit) -> Decoder:
    return decoder_for(visit.text("topic"), registry_of(visit))


def chosen_partitions(visit: Visit, topic: TopicInfo) -> list[TopicPartition]:
    """Return the partition that was entered, or all."""
    chosen = visit.integer("partition", 0, len(topic.partitions) - 1)
    return partitions_of([topic]) if chosen is None else [TopicPartition(topic.name, chosen)]


def shown_partitions(visit: Visit, topic: TopicInfo) -> list[TopicPartition]:
    """Return those of `chosen_partitions` that a page can show."""
    return chosen_partitions(visit, topic) if visit.text("partition").strip() else available(topic)


def available(topic: TopicInfo) -> list[TopicPartition]:
    return [key for key in partitions_of([topic])[:MAX_PARTITIONS] if topic.partitions[key.partition].leader >= 0]


async def selected_ranges(visit: Visit, partitions: Iterable[TopicPartition], isolation: IsolationLevel) -> Ranges:
    """Return the offsets from the requested offset or time on."""
    logs = await log_ranges(visit.admin, partitions, isolation)
    at = visit.text("at").strip()
    if visit.text("from") == "offset":
        start = Position(Anchor.OFFSET, parse_integer("offset", at, 0, INT64_MAX))
    else:
        start = parse_position(f"@{at}", READ_FROM, visit.now_ms) if visit.text("from") == "time" else START
    found = await resolve(start, logs, partial(visit.admin.list_offsets, isolation_level=isolation))
    with only_warning():  # as in `ottla consume`, since reading harms nothing
        for problem in missed_starts(start, logs, found)[:1]:
            doubt(problem)
    return {key: range(one.offset, logs[key].stop) for key, one in found.items()}


def narrow(logs: Ranges, positions: Offsets, *, is_newest_first: bool) -> Ranges:
    """Return what follows each position. A partition without one is left out."""
    return {
        key: range(log.start, min(at, log.stop)) if is_newest_first else range(max(at, log.start), log.stop)
        for key, log in logs.items()
        if (at := positions.get(key, -1)) >= 0
    }


def format_cursor(visit: Visit, positions: Mapping[TopicPartition, int]) -> str:
    return visit.sessions.cursors.shorten("_".join(f"{key.partition}:{offset}" for key, offset in positions.items()))


def parse_cursor(visit: Visit, topic: TopicInfo) -> Offsets:
    """Raises `Rejected`."""
    items = (item.partition(":") for item in visit.sessions.cursors.expand(visit.text("cursor")).split("_") if item)
    return {
        TopicPartition(topic.name, parse_integer("cursor", partition)): parse_integer("cursor", offset, 0, INT64_MAX)
        for partition, _, offset in items
    }


async def named_record(visit: Visit, topic: TopicInfo) -> RecordRun:
    """Return the record at the path's partition and offset. Raises `Rejected`."""
    path = visit.request.path_params
    partition = TopicPartition(topic.name, parse_integer("partition", path["partition"], 0, len(topic.partitions) - 1))
    offset = parse_integer("offset", path["offset"], 0, INT64_MAX)
    if (run := await read_one(visit, partition, offset)) is None:
        raise Rejected(f"{partition} has no record at offset {offset}. It may have expired or been compacted.", 404)
    return run


async def read_one(visit: Visit, partition: TopicPartition, offset: int) -> RecordRun | None:
    if offset not in (await log_ranges(visit.admin, [partition], IsolationLevel.READ_UNCOMMITTED))[partition]:
        return None
    with suppress(OffsetOutOfRange):
        if runs := [run async for run in read_ranges(visit.admin.cluster, {partition: range(offset, offset + 1)})]:
            return runs[0]
    return None
