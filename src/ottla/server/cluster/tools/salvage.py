"""Replaces the corrupt parts of a halted cluster's logs with sealed segments that hold whatever is intact."""

import itertools
from collections.abc import AsyncIterator, Callable
from typing import Final, NamedTuple
from uuid import UUID, uuid4

from ottla.common.clock import SystemClock
from ottla.server.cluster.data.damaged_rows import cut_damaged_rows
from ottla.server.cluster.data.manifest import Manifest, StoredRun
from ottla.server.cluster.data.orphans import REPRIEVE
from ottla.server.cluster.data.segments import delete_segments, insert_segment, upload_segment
from ottla.server.cluster.database.sessions import Connection, DatabaseSession
from ottla.server.cluster.errors import ClusterError, CorruptData
from ottla.server.cluster.services import Services
from ottla.server.cluster.store.interface import PART_BYTES
from ottla.server.cluster.tools.catalog import SCAN_SECONDS, named_partitions
from ottla.server.cluster.tools.check import Inspection
from ottla.server.storage.remote import CorruptStoredLog, Salvaging, SealedSegment, TailSalvager, salvage_sealed

LOST: Final = "are lost"


class Loss(NamedTuple):
    """`effect` completes a sentence about the offsets."""

    partition: str
    first_offset: int
    last_offset: int
    effect: str


async def salvage_cluster(services: Services, session: DatabaseSession, inspection: Inspection) -> AsyncIterator[Loss]:
    """Repair one partition after the other, and yield its losses. Raises `ClusterError` or `OSError`."""
    lease, numbers = uuid4(), itertools.count()
    async with session.use() as connection:
        await connection.execute("insert into lease (id, node_id) values ($1, -1)", lease)
    damaged = {key for key, _ in inspection.problems} & inspection.catalog.manifests.keys()
    for key, name in named_partitions(inspection.catalog.metadata):
        if key not in damaged:
            continue
        manifest = inspection.catalog.manifests[key]
        salvage = _Salvage(services, session, inspection, manifest, lambda: services.object_key(lease, next(numbers)))
        try:
            await salvage.upload()
        except CorruptStoredLog as error:
            raise CorruptData(f"{name} cannot be salvaged: {error}") from None
        async with session.transaction(SCAN_SECONDS) as connection:
            await _hold_lease(connection, lease)
            await salvage.commit(connection)
        for offsets, effect in salvage.losses:
            yield Loss(str(name), offsets[0], offsets[-1], effect)
    async with session.transaction(SCAN_SECONDS) as connection:
        await _hold_lease(connection, lease)
        await cut_damaged_rows(connection)


async def _hold_lease(connection: Connection, lease: UUID) -> None:
    if not await connection.fetchval("select not fenced from lease where id = $1 for update", lease):
        raise ClusterError("another accept-loss has replaced this one")


class _Salvage:
    """The repair of one partition."""

    def __init__(
        self,
        services: Services,
        session: DatabaseSession,
        inspection: Inspection,
        manifest: Manifest,
        new_key: Callable[[], str],
    ) -> None:
        self.losses: list[tuple[range, str]] = []
        self._store = services.store
        self._session = session
        self._inspection = inspection
        self._manifest = manifest
        self._new_key = new_key
        self._removed = [one for one in manifest.segments if one.object_key in inspection.corrupt_segments]
        self._added: list[SealedSegment] = []

    async def upload(self) -> None:
        """Store the replacements. The tail is always sealed, which retires all its WAL rows."""
        offset = self._manifest.log_start
        for sealed in self._manifest.segments:
            await self._salvage_sealed(range(offset, sealed.base_offset), None)
            if sealed.object_key in self._inspection.corrupt_segments:
                await self._salvage_sealed(range(sealed.base_offset, sealed.end_offset), sealed)
            offset = sealed.end_offset
        await self._salvage_sealed(range(offset, self._manifest.sealed_end), None)
        await self._salvage_tail()

    async def commit(self, connection: Connection) -> None:
        manifest = self._manifest
        mark = "insert into garbage select unnest($1::text[]), now() + $2::interval on conflict do nothing"
        await connection.execute(mark, [sealed.object_key for sealed in self._removed], REPRIEVE)
        await delete_segments(connection, self._removed)
        for sealed in self._added:
            await insert_segment(connection, manifest.key, sealed)
        await connection.execute(
            "update partition set log_start = $3, sealed_end = $4, checkpoint = $5 where (topic_id, number) = ($1, $2)",
            *(*manifest.key, manifest.log_start, manifest.sealed_end, manifest.checkpoint),
        )

    async def _salvage_sealed(self, offsets: range, old: SealedSegment | None) -> None:
        """Replace a segment, which is None if even its row is missing."""
        if not offsets:
            return
        data = await self._read(old.object_key, 0, old.log_bytes) if old else b""
        if not data and offsets.start <= self._manifest.log_start:  # usually, retention has deleted it since the backup
            self._note_lost(offsets)
            self._manifest = self._manifest._replace(log_start=max(offsets.stop, self._manifest.log_start))
            return
        index, modified_ms = (old.aborted, old.modified_ms) if old else (b"", SystemClock().wall_ms())
        is_truncated = old is None or len(data) < old.log_bytes
        salvaging = salvage_sealed(data, offsets, index, modified_ms, is_truncated=is_truncated)
        self._added.append((await self._upload(salvaging, modified_ms))._replace(aborted=index))

    async def _salvage_tail(self) -> None:
        manifest, now_ms = self._manifest, SystemClock().wall_ms()
        is_checkpoint_lost = manifest.checkpoint is None and manifest.sealed_end > 0
        try:
            tail = TailSalvager(manifest.checkpoint, now_ms)
        except CorruptStoredLog:
            tail = TailSalvager(None, now_ms)
            is_checkpoint_lost = True
        if is_checkpoint_lost:
            self.losses.append((range(max(manifest.sealed_end, 1)), "have lost their producer state"))
        end = max(manifest.end_offset, manifest.log_start)
        bounds = {manifest.sealed_end, *(stored.run.segment_base for stored in manifest.tail), end}
        for offsets in itertools.starmap(range, itertools.pairwise(sorted(bounds))):
            data = b"".join([await self._read_run(one) for one in manifest.tail if one.run.base_offset in offsets])
            self._added.append(await self._upload(tail.salvage(data, offsets), now_ms))
        for row in manifest.damaged_rows:
            effect = f"and any later ones may be lost with WAL row {row.seq} of lease {row.lease}"
            self.losses.append((range(end, end + 1), effect))
        if markers := range(end, end + len(tail.aborts.undecided)):
            self._added.append(await self._upload(tail.salvage(b"", markers), now_ms))
        for offset, (producer, first_offset) in tail.aborts.aborted.items():
            effect = f"hold a transaction of producer {producer.producer_id} that now counts as aborted"
            self.losses.append((range(first_offset, offset), effect))
        self._manifest = manifest._replace(sealed_end=markers.stop, checkpoint=tail.checkpoint())

    async def _upload(self, salvaging: Salvaging, modified_ms: int) -> SealedSegment:
        with salvaging as (segment, gaps):
            self._note_lost(*gaps)
            return await upload_segment(self._store, self._new_key(), segment, modified_ms)

    async def _read_run(self, stored: StoredRun) -> bytes:
        run, row, position = stored
        if row.object_key is not None:
            return await self._read(row.object_key, position, run.size_bytes)
        async with self._session.use() as connection:
            query = "select substr(inline_bytes, $3 + 1, $4) from wal where lease = $1 and seq = $2"
            return bytes(await connection.fetchval(query, row.lease, row.seq, position, run.size_bytes))

    async def _read(self, key: str, position: int, size_bytes: int) -> bytes:
        """Return as much of a range as the object has."""
        end = min(position + size_bytes, self._inspection.object_sizes.get(key, 0))
        starts = range(position, end, PART_BYTES)
        return b"".join([await self._store.get_range(key, start, min(PART_BYTES, end - start)) for start in starts])

    def _note_lost(self, *gaps: range) -> None:
        for gap in gaps:
            start = max(gap.start, self._manifest.log_start)
            if self.losses and (self.losses[-1][0].stop, self.losses[-1][1]) == (start, LOST):
                start = self.losses.pop()[0].start
            if start < (stop := min(gap.stop, self._manifest.end_offset)):
                self.losses.append((range(start, stop), LOST))
