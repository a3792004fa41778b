"""The write-ahead log. A row has a payload, inline or in an object, and a directory of the runs that it consists of."""

import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple
from uuid import UUID

from ottla.model import TopicId
from ottla.server.cluster.database.sessions import Connection

type PartitionKey = tuple[TopicId, int]

PAGE_ROWS: Final = 100
_RUN: Final = struct.Struct(">16siqiiqqqI")
RUN_BYTES: Final = _RUN.size
_PAGE_BYTES: Final = 2000 * RUN_BYTES
"""Keeps the decoding of one page from stalling the event loop."""
IS_DAMAGED: Final = f"length(directory) % {RUN_BYTES} <> 0"
"""The SQL condition for a row whose directory has an invalid length."""
PAGE_INLINE_BYTES: Final = 2 << 20
"""A page's dead rows are deleted together. That can log as many bytes as they hold, and commits wait for the log."""


class Run(NamedTuple):
    """Consecutive batches of one partition, which belong at `position` in the segment `segment_base`."""

    topic_id: TopicId
    number: int
    segment_base: int
    position: int
    size_bytes: int
    base_offset: int
    end_offset: int
    appended_ms: int
    checksum: int

    @property
    def key(self) -> PartitionKey:
        return self.topic_id, self.number


def encode_directory(runs: Iterable[Run]) -> bytes:
    """Encode runs in the order of their bytes in the payload."""
    return b"".join([_RUN.pack(*run) for run in runs])


def decode_directory(directory: bytes) -> Iterator[Run]:
    """Decode a whole number of runs. `damaged_rows.py` reads a directory of any other length."""
    return map(Run._make, _RUN.iter_unpack(directory))


async def read_live_runs(connection: Connection, lease: UUID, after_seq: int) -> dict[int, list[Run]]:
    """Return the next page of a lease's rows by `seq`, without the runs that are sealed or of deleted topics.

    Damaged rows are left out, so that they are neither packed nor deleted.
    """
    rows = await connection.fetch(
        f"""select seq, directory from (
               select seq, directory, sum(length(directory)) over (order by seq) - length(directory) as earlier_bytes,
                      sum(inline_size) over (order by seq) - inline_size as earlier_inline_bytes
               from wal, lateral (select coalesce(length(inline_bytes), 0)) as sizes (inline_size)
               where lease = $1 and seq > $2 and not {IS_DAMAGED} order by seq limit $3) as page
           where earlier_bytes < $4 and earlier_inline_bytes < $5 order by seq""",
        lease,
        after_seq,
        PAGE_ROWS,
        _PAGE_BYTES,
        PAGE_INLINE_BYTES,
    )
    page = {seq: list(decode_directory(directory)) for seq, directory in rows}
    keys = {run.key for runs in page.values() for run in runs}
    if not keys:
        return page
    partitions = await connection.fetch(
        """select topic_id, number, sealed_end
           from partition join unnest($1::bytea[], $2::integer[]) as wanted (topic_id, number) using (topic_id, number)
        """,
        *zip(*keys, strict=True),
    )
    sealed_ends = {(topic_id, number): sealed_end for topic_id, number, sealed_end in partitions}
    return {
        seq: [run for run in runs if run.end_offset > sealed_ends.get(run.key, run.end_offset)]
        for seq, runs in page.items()
    }


async def delete_rows(connection: Connection, lease: UUID, seqs: Sequence[int]) -> None:
    """Delete rows and, atomically, mark their objects as garbage."""
    # `set seq = seq` is there for its side effect. Any update of a lease runs the trigger `catch_up_seq`, which raises
    # `lease.seq` to the number of the lease's newest WAL row. A commit of records leaves `lease.seq` as it is, so that
    # row may be the only evidence of the commit (see `writer.py`). Suppose that `lease.seq` is 5 and row 6 is deleted
    # without this update. The last commit would be number 5 again, and a delayed copy of commit 6 would be accepted.
    await connection.execute("update lease set seq = seq where id = $1 and seq < $2", lease, max(seqs, default=0))
    await connection.execute(
        """with deleted as (delete from wal where lease = $1 and seq = any($2::bigint[]) returning object_key)
           insert into garbage select object_key from deleted where object_key is not null on conflict do nothing""",
        lease,
        seqs,
    )
