"""What the database knows about a partition's log: its sealed segments, its checkpoint and the runs of its tail."""

from collections import defaultdict
from collections.abc import Collection, Container, Iterable, Mapping
from typing import NamedTuple
from uuid import UUID

from ottla.server.cluster.data.damaged_rows import LOST_CHECKSUM, describe_damage, read_remains
from ottla.server.cluster.data.history import RESIDENT_ROWS
from ottla.server.cluster.data.segments import COLUMNS
from ottla.server.cluster.data.wal import PAGE_ROWS, RUN_BYTES, PartitionKey, Run, decode_directory
from ottla.server.cluster.database.sessions import Connection
from ottla.server.cluster.errors import CorruptData
from ottla.server.storage.remote import SealedSegment


class WalRow(NamedTuple):
    """Identifies a payload. `object_key` is None if it is inline."""

    lease: UUID
    seq: int
    object_key: str | None
    inline_size: int | None


class StoredRun(NamedTuple):
    """A run and its position in a row's payload."""

    run: Run
    row: WalRow
    position: int


class Manifest(NamedTuple):
    """`segments` and `tail` are in offset order. The segments below `history_end` were not read."""

    key: PartitionKey
    lease: UUID | None
    log_start: int
    sealed_end: int
    cleaned_to: int
    delete_horizon_ms: int | None
    checkpoint: bytes | None
    segments: list[SealedSegment]
    tail: list[StoredRun]
    damaged_rows: list[WalRow]
    """The rows that may hold further records of this partition, although no readable entry says so."""
    history_end: int = 0

    @property
    def end_offset(self) -> int:
        return self.tail[-1].run.end_offset if self.tail else self.sealed_end

    def check(self) -> None:
        """Raise `CorruptData` unless the tail continues the sealed segments without a gap."""
        if self.damaged_rows:
            raise CorruptData(describe_damage(self.damaged_rows[0].lease, self.damaged_rows[0].seq))
        offset, segment_base, position = self.sealed_end, self.sealed_end, 0
        for run, row, _ in self.tail:
            if run.checksum == LOST_CHECKSUM:
                raise CorruptData(describe_damage(row.lease, row.seq))
            continues = (run.segment_base, run.position) in ((segment_base, position), (offset, 0))
            if run.base_offset != offset or not continues:
                raise CorruptData(
                    f"WAL row {row.seq} of lease {row.lease} continues at offset {run.base_offset} (expected {offset})"
                )
            offset, segment_base, position = run.end_offset, run.segment_base, run.position + run.size_bytes
        if offset < self.log_start:
            raise CorruptData(f"the log ends at offset {offset}, before its start offset {self.log_start}")


async def read_manifests(
    connection: Connection,
    keys: Collection[PartitionKey],
    unused_lease: UUID | None = None,
    paged: Container[PartitionKey] = (),
) -> dict[PartitionKey, Manifest]:
    """Return the manifests of those partitions that exist. Call this in a snapshot transaction.

    The WAL of `unused_lease`, which is known not to have written to these partitions, is skipped. Of the `paged`
    partitions, only the newest segments are read.
    """
    wanted = "join unnest($1::bytea[], $2::integer[]) as wanted (topic_id, number) using (topic_id, number)"
    columns = [key[0] for key in keys], [key[1] for key in keys]
    manifests: dict[PartitionKey, Manifest] = {}
    keys_by_lease: defaultdict[UUID, list[PartitionKey]] = defaultdict(list)
    for topic_id, number, tail_leases, *fields in await connection.fetch(
        f"""select topic_id, number, tail_leases, lease, log_start, sealed_end, cleaned_to, delete_horizon, checkpoint
            from partition {wanted}""",
        *columns,
    ):
        manifests[topic_id, number] = Manifest._make([(topic_id, number), *fields, [], [], [], 0])
        for lease in tail_leases:
            keys_by_lease[lease].append((topic_id, number))
    await _read_segments(connection, manifests, paged)
    for lease, led_keys in keys_by_lease.items():
        if lease != unused_lease:
            await _read_tails(connection, lease, manifests, led_keys)
    for manifest in manifests.values():
        manifest.tail.sort(key=lambda stored: stored.run.base_offset)
    return manifests


async def _read_segments(
    connection: Connection, manifests: dict[PartitionKey, Manifest], paged: Container[PartitionKey]
) -> None:
    query = f"""select topic, partition, newest.*
        from unnest($1::bytea[], $2::integer[], $3::integer[]) as wanted (topic, partition, max_rows), lateral (
            select {COLUMNS} from segment where (topic_id, number) = (topic, partition)
            order by base_offset desc limit max_rows) as newest"""
    wanted = [(*key, RESIDENT_ROWS + 1 if key in paged else None) for key in manifests]
    if wanted:
        async for topic_id, number, *fields in connection.cursor(query, *zip(*wanted, strict=True), prefetch=5000):
            manifests[topic_id, number].segments.append(SealedSegment(*fields))
    for key, manifest in manifests.items():
        manifest.segments.sort()
        if key in paged and len(manifest.segments) > RESIDENT_ROWS:
            manifests[key] = manifest._replace(history_end=manifest.segments.pop(0).end_offset)


async def _read_tails(
    connection: Connection, lease: UUID, manifests: Mapping[PartitionKey, Manifest], led_keys: Collection[PartitionKey]
) -> None:
    query = "select seq, object_key, length(inline_bytes), directory from wal where lease = $1"
    async for seq, object_key, inline_size, directory in connection.cursor(query, lease, prefetch=PAGE_ROWS):
        row, position = WalRow(lease, seq, object_key, inline_size), 0
        runs: Iterable[Run]
        if len(directory) % RUN_BYTES:
            remains = read_remains(directory, inline_size)
            runs = filter(None, [*remains.intact_runs, remains.cut_run])
            for key in filter(remains.may_hide_records_of, led_keys):
                manifests[key].damaged_rows.append(row)
        else:
            runs = decode_directory(directory)
        for run in runs:
            manifest = manifests.get(run.key)
            if manifest is not None and run.end_offset > manifest.sealed_end:
                manifest.tail.append(StoredRun(run, row, position))
            position += run.size_bytes
