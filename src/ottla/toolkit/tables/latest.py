"""Reduce the history of a topic to the latest record of each key.

Within a partition, the record with the highest offset is the latest, as in compaction. But a key can be in several
partitions, because the topic has grown or its producers use different partitioners. Offsets of different partitions
cannot be compared, so between partitions the later timestamp counts, and after that the higher partition.

No record can be passed on before all have been read, and the keys may not fit in memory. So the records wait in a
temporary SQLite database, which moves to a file when it outgrows its cache. SQLite removes that file however the
process ends.
"""

import pickle
import sqlite3
from collections.abc import Iterable, Iterator
from contextlib import closing, contextmanager
from typing import Any, Final

from ottla.common.records.record import Record
from ottla.toolkit.tables.errors import TableError
from ottla.toolkit.tables.ranges import RecordChunk

_CREATE: Final = """
    PRAGMA cache_size = -32768; -- KiB
    PRAGMA journal_mode = OFF;
    CREATE TABLE records (number, position, timestamp, key, value, headers, UNIQUE (key, number));
"""
"""`number` is the partition and `position` the offset. Null keys never conflict, so records without a key all stay."""
_ADD: Final = "INSERT OR REPLACE INTO records VALUES (?, ?, ?, ?, ?, ?)"
_ADD_KEY: Final = "INSERT OR IGNORE INTO records (number, key) VALUES (0, ?)"
_LATEST: Final = """
    SELECT * FROM records AS this
    WHERE key IS NULL OR value IS NOT NULL AND NOT EXISTS (
        SELECT * FROM records AS other
        WHERE other.key = this.key AND other.number != this.number
        AND (other.timestamp, other.number) > (this.timestamp, this.number)
    )
    ORDER BY rowid
"""
"""A replaced row gets a new `rowid`, so the rows keep the order in which they were read."""


def latest_of(chunks: Iterable[RecordChunk]) -> Iterator[RecordChunk]:
    """Yield each key's latest record, unless that is a tombstone, and all records without a key."""
    with _database() as database:
        for chunk in chunks:
            database.executemany(_ADD, map(_row_of, chunk.partitions, chunk.records, strict=False))
        yield from _chunks_of(database.execute(_LATEST))


def has_history(chunks: Iterable[RecordChunk]) -> bool:
    """Return whether `latest_of` would leave out any record, because its key repeats or is deleted."""
    with _database() as database:
        for chunk in chunks:
            keyed = [record for record in chunk.records if record.key is not None]
            added = database.executemany(_ADD_KEY, [(record.key,) for record in keyed]).rowcount
            if added < len(keyed) or any(record.value is None for record in keyed):
                return True
    return False


@contextmanager
def _database() -> Iterator[sqlite3.Connection]:
    try:
        # DuckDB may take each chunk on another thread, though never two at once.
        with closing(sqlite3.connect("", check_same_thread=False)) as database:
            database.executescript(_CREATE)
            yield database
    except sqlite3.OperationalError as error:
        problem = f"cannot keep the latest record of each key in a temporary file: {error}"
        raise TableError(f"{problem}; set TMPDIR to a directory with room for them") from None


def _row_of(partition: int, record: Record) -> tuple[object, ...]:
    headers = pickle.dumps(record.headers) if record.headers else None
    return partition, record.offset, record.timestamp, record.key, record.value, headers


def _chunks_of(rows: Iterable[Any]) -> Iterator[RecordChunk]:
    chunk = RecordChunk()
    for partition, offset, timestamp, key, value, headers in rows:
        chunk.add(partition, [Record(offset, timestamp, key, value, pickle.loads(headers) if headers else ())])
        if chunk.is_full:
            yield chunk
            chunk = RecordChunk()
    if chunk.records:
        yield chunk
