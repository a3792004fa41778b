"""Measures what a cluster stores, from its database alone.

Within one snapshot no record is counted twice or missed, whichever broker is sealing, deleting or handing it over.
"""

from collections import defaultdict
from typing import Final, NamedTuple

from ottla.model import NO_TIMESTAMP_MS
from ottla.server.cluster.data.wal import IS_DAMAGED, RUN_BYTES, PartitionKey
from ottla.server.cluster.database.sessions import Connection
from ottla.server.storage.remote import SegmentInfo

OLDEST_ROWS: Final = 5000
"""How many rows of `segment` are loaded at a time, for all partitions together."""


def _field(position: int, size_bytes: int) -> str:
    """Return the SQL for an integer field of a `wal.Run`."""
    bits, kind = 8 * size_bytes, "bigint" if size_bytes == 8 else "integer"
    return f"('x' || encode(substr(run, {position + 1}, {size_bytes}), 'hex'))::bit({bits})::{kind}"


# Concatenation and `offset 0` make the server load each directory once, and not once for each of its runs.
_RUNS: Final = f"""select substr(run, 1, 16) as topic_id, {_field(16, 4)} as number, {_field(20, 8)} as segment_base,
        {_field(32, 4)} as size_bytes, {_field(44, 8)} as end_offset, {_field(52, 8)} as appended_ms, is_inline
    from (select directory || '', object_key is null from wal where not {IS_DAMAGED} offset 0)
             as loaded (runs, is_inline),
         generate_series(1, length(runs), {RUN_BYTES}) as start, substr(runs, start, {RUN_BYTES}) as run"""
_WAL: Final = f"""select topic_id, number, segment_base, max(end_offset), sum(size_bytes), max(appended_ms),
        coalesce(sum(size_bytes) filter (where is_inline), 0),
        max(end_offset) > greatest(sealed_end, log_start) as is_live
    from ({_RUNS}) as runs left join partition using (topic_id, number)
    group by topic_id, number, segment_base, sealed_end, log_start order by segment_base"""
_SEALED: Final = """select topic_id, number, log_start, base_offset, coalesce(size_bytes, 0), coalesce(end_offset, 0)
    from partition left join (
        select topic_id, number, min(base_offset) as base_offset, sum(log_bytes)::bigint as size_bytes,
            max(end_offset) as end_offset
        from segment group by 1, 2) as sealed using (topic_id, number)"""
_OLDEST: Final = """select topic_id, number, oldest.* from partition, lateral (
        select end_offset, log_bytes, max_timestamp, modified_ms from segment
        where (topic_id, number) = (partition.topic_id, partition.number) order by base_offset limit $1) as oldest
    order by end_offset"""
# PostgreSQL keeps long values as rows of up to 2 KiB in a second relation.
_TABLES: Final = """select sum(pg_table_size(oid))::bigint, sum((
        select sum(least(pg_stat_get_dead_tuples(part) * 2048, pg_relation_size(part)))
        from unnest(array[oid, reltoastrelid]) as part))::bigint
    from pg_class where oid in ('wal'::regclass, 'chunk'::regclass)"""
_OTHERS: Final = """select (select coalesce(sum(length(data)), 0) from chunk),
    (select coalesce(sum(length(directory)), 0) from wal), (select count(*) from lease where not fenced)"""


class LogUsage(NamedTuple):
    """`tail` has the unsealed segments. Their age is that of their last append."""

    start_offset: int
    base_offset: int
    """Where the first segment begins."""
    sealed_bytes: int
    sealed_end: int
    tail: list[SegmentInfo]

    @property
    def tail_bytes(self) -> int:
        return sum(segment.size_bytes for segment in self.tail)


class Usage(NamedTuple):
    logs: dict[PartitionKey, LogUsage]
    size_bytes: int
    """Of all logs, as a single broker would count them."""
    occupied_bytes: int
    """Also has second copies, and deleted data that awaits collection or vacuuming in the database."""
    obsolete_wal_bytes: int
    """Records in the WAL that are sealed or deleted."""
    table_bytes: int
    """The files of `wal` and `chunk`, with their free space."""
    brokers: int


async def read_usage(connection: Connection, *, is_in_database: bool) -> Usage:
    """Call this in a snapshot."""
    await connection.execute("set local jit = off")  # compiling would take longer than these queries
    tails: dict[PartitionKey, list[SegmentInfo]] = defaultdict(list)
    tail_bases: dict[PartitionKey, int] = {}
    wal_bytes = inline_bytes = 0
    for topic_id, number, base, end_offset, size_bytes, appended_ms, inline, is_live in await connection.fetch(_WAL):
        wal_bytes, inline_bytes = wal_bytes + size_bytes, inline_bytes + inline
        if is_live:
            tail_bases.setdefault((topic_id, number), base)
            tails[topic_id, number].append(SegmentInfo(end_offset, size_bytes, NO_TIMESTAMP_MS, appended_ms))
    logs: dict[PartitionKey, LogUsage] = {}
    for topic_id, number, start_offset, sealed_base, size_bytes, end_offset in await connection.fetch(_SEALED):
        key = (topic_id, number)
        base_offset = tail_bases.get(key, start_offset) if sealed_base is None else sealed_base
        logs[key] = LogUsage(start_offset, base_offset, size_bytes, end_offset, tails[key])
    ((table_bytes, dead_bytes),) = await connection.fetch(_TABLES)
    ((chunk_bytes, directory_bytes, brokers),) = await connection.fetch(_OTHERS)
    sealed_bytes = sum(log.sealed_bytes for log in logs.values())
    tail_bytes = sum(log.tail_bytes for log in logs.values())
    stored_bytes = chunk_bytes + inline_bytes if is_in_database else sealed_bytes + wal_bytes
    occupied_bytes = stored_bytes + directory_bytes + dead_bytes
    return Usage(logs, sealed_bytes + tail_bytes, occupied_bytes, wal_bytes - tail_bytes, table_bytes, brokers)


async def read_oldest(connection: Connection, usage: Usage) -> dict[PartitionKey, list[SegmentInfo]]:
    """Return the first sealed segments of each log. Call this in the snapshot of `usage`."""
    oldest: dict[PartitionKey, list[SegmentInfo]] = {key: [] for key in usage.logs}
    logs = sum(1 for log in usage.logs.values() if log.sealed_bytes)
    for topic_id, number, *fields in await connection.fetch(_OLDEST, max(OLDEST_ROWS // max(logs, 1), 2)):
        oldest[topic_id, number].append(SegmentInfo(*fields))
    return oldest
