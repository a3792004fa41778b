"""WAL rows whose directory has an invalid length, as after a fault of the database's disk or a mistaken update.

Only the directory says whose records a row holds. To refuse the row would stop every partition of its lease. To skip it
would let a partition lose its newest records unnoticed, and use their offsets again. So `read_remains` takes the
entries that are intact, and decides which partitions the rest of the directory may have belonged to:

| The rest of the directory | Goes offline |
|---|---|
| Is surplus, because the intact entries account for the whole payload | Nothing |
| Is the last entry, without its checksum or time | That entry's partition |
| Is about as long as one entry | The topic whose id it contains |
| Is anything else, or a payload has more bytes than the entries explain | Each partition that the lease has led |

The size of a payload is known only if it is inline. The row stays until `ottla cluster accept-loss` has salvaged those
partitions, and has cut the directory to its intact entries.
"""

from itertools import takewhile
from typing import Final, NamedTuple
from uuid import UUID

from ottla.server.cluster.data.wal import IS_DAMAGED, RUN_BYTES, PartitionKey, Run, decode_directory
from ottla.server.cluster.database.sessions import Connection

LOST_CHECKSUM: Final = -1
"""That of a run whose entry was cut short. No bytes match it."""
_TIME_AND_CHECKSUM_BYTES: Final = 12
_HALF_ID_BYTES: Final = 8
_MAX_TIME_MS: Final = 1 << 43
"""In the year 2248. An entry that has slipped by a byte has a time that is 256 times too large."""


class Remains(NamedTuple):
    """What a damaged directory still tells."""

    intact_runs: list[Run]
    cut_run: Run | None
    """The run after those, if its offsets and its size are known."""
    unreadable: bytes | None
    """The rest of the directory, which names the topics that it concerns. None if it may concern any."""

    def may_hide_records_of(self, key: PartitionKey) -> bool:
        topic_id, _ = key
        halves = topic_id[:_HALF_ID_BYTES], topic_id[_HALF_ID_BYTES:]
        return self.unreadable is None or any(half in self.unreadable for half in halves)


def read_remains(directory: bytes, payload_bytes: int | None) -> Remains:
    """Apply the table at the top of this module."""
    whole_bytes = len(directory) - len(directory) % RUN_BYTES
    intact_runs = list(takewhile(_is_plausible, decode_directory(directory[:whole_bytes])))
    rest = directory[len(intact_runs) * RUN_BYTES :]
    unexplained_bytes = None if payload_bytes is None else payload_bytes - sum(run.size_bytes for run in intact_runs)
    if unexplained_bytes == 0:
        return Remains(intact_runs, None, b"")
    if RUN_BYTES - _TIME_AND_CHECKSUM_BYTES <= len(rest) < RUN_BYTES:
        (cut_run,) = decode_directory(rest.ljust(RUN_BYTES, b"\0"))
        if _is_plausible(cut_run):
            is_last = unexplained_bytes in (None, cut_run.size_bytes)
            return Remains(intact_runs, cut_run._replace(checksum=LOST_CHECKSUM), b"" if is_last else None)
    is_one_entry = abs(len(rest) - RUN_BYTES) < _HALF_ID_BYTES  # so that half of its topic's id has survived
    return Remains(intact_runs, None, rest if is_one_entry else None)


def _is_plausible(run: Run) -> bool:
    has_offsets = 0 <= run.segment_base <= run.base_offset < run.end_offset
    return has_offsets and run.position >= 0 and run.size_bytes > 0 and 0 <= run.appended_ms < _MAX_TIME_MS


def describe_damage(lease: UUID, seq: int) -> str:
    return f"WAL row {seq} of lease {lease} has a directory of an invalid length"


async def find_damaged_rows(connection: Connection) -> list[str]:
    """Describe each damaged row."""
    rows = await connection.fetch(f"select lease, seq from wal where {IS_DAMAGED} order by 1, 2")
    return [describe_damage(lease, seq) for lease, seq in rows]


async def cut_damaged_rows(connection: Connection) -> None:
    """Give up all but the intact entries. Call this in a transaction, once the affected partitions are salvaged."""
    query = f"select lease, seq, directory, length(inline_bytes) from wal where {IS_DAMAGED}"
    for lease, seq, directory, payload_bytes in await connection.fetch(query):
        intact_bytes = len(read_remains(directory, payload_bytes).intact_runs) * RUN_BYTES
        update = "update wal set directory = $3 where lease = $1 and seq = $2"
        await connection.execute(update, lease, seq, directory[:intact_bytes])
