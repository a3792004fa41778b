"""Moves a stopped cluster's objects from an object store into its database, or out of it.

Nothing is locked while they are copied, so an abandoned move leaves the cluster usable. One transaction then changes
the format version, provided that no broker has joined. From then on a trigger refuses leases to brokers with the old
kind of store.
"""

from collections.abc import AsyncIterator
from typing import NamedTuple

from ottla.common.records.crc32c import crc32c
from ottla.server.cluster.control.halt import check_active
from ottla.server.cluster.control.startup import rule_out_copy
from ottla.server.cluster.data.segments import BLOCK_BYTES
from ottla.server.cluster.data.tasks import for_each
from ottla.server.cluster.database.schema import ACTIVE
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import ClusterError, CorruptData
from ottla.server.cluster.services import Services, format_version, mark_store, open_store
from ottla.server.cluster.store.interface import PART_BYTES, Store
from ottla.server.cluster.store_owner import Claimant, is_known, read_claim, verify_owner
from ottla.server.cluster.tools.catalog import CONCURRENT_TRANSFERS, SCAN_SECONDS
from ottla.server.cluster.tools.check import inspect_cluster, raise_first
from ottla.server.cluster.tools.stopped import fence_stopped_brokers
from ottla.server.storage.byte_progress import Advance, StartProgress


class Moved(NamedTuple):
    """`reused_bytes` is the part of `total_bytes` that the new store had already."""

    cluster_id: str
    objects: int
    total_bytes: int
    reused_bytes: int


async def move_store(services: Services, target_url: str, start_progress: StartProgress) -> Moved:
    """Copy and verify all objects, and then switch the cluster to the target. Continues an interrupted move.

    An object store that is left keeps its objects, for older backups. The table `chunk` is emptied.

    Raises:
        ClusterError: A broker is running, the target is unsuitable, data is missing, or a service failed.
        MetadataRefused: A newer release wrote the metadata.
    """
    check_active(services.state)
    target = services._replace(store=open_store(services.database, target_url))
    if target.store.ambiguity:
        raise ClusterError(f"the target is ambiguous: {target.store.ambiguity}")
    if target.store.is_in_database == services.store.is_in_database:
        raise ClusterError(
            "the cluster keeps its objects in its database already"
            if services.store.is_in_database
            else "one of the two stores must be `database`; between object stores, copy the prefix (see "
            "docs/cluster/backup.md)"
        )
    session = services.database.session()
    await rule_out_copy(services, session)  # after the move's claim, no broker could tell that this is a backup
    metadata_end = await fence_stopped_brokers(session, "the move")
    await verify_owner(services, session)
    sizes = await _find_objects(services, session)
    await _claim(target, session)
    present = {key: size async for page in target.store.list(target.key_prefix) for key, size in page}
    copy = _Copy(services.store, target.store, sizes, present, start_progress(sum(sizes.values())))
    await for_each(sizes, copy.copy_object, CONCURRENT_TRANSFERS)
    await _switch(services, session, metadata_end)
    return Moved(services.cluster_id, len(sizes), sum(sizes.values()), copy.reused_bytes)


async def _find_objects(services: Services, session: DatabaseSession) -> dict[str, int]:
    """Return the sizes of the objects that must move. Raises `CorruptData` if one is missing or truncated."""
    found = await inspect_cluster(services, session, lambda _: lambda _: None, reads_wal=False, reads_segments=False)
    raise_first(found.catalog, found.problems)
    async with session.use(SCAN_SECONDS) as connection:
        # Garbage with a date in the future is held because it may be the only copy of some records.
        rows = await connection.fetch(
            """select object_key from segment union select object_key from wal
               union select object_key from garbage where $1 and since > now()""",
            services.store.is_in_database,
        )
    return {key: found.object_sizes[key] for (key,) in rows if key in found.object_sizes}


async def _claim(target: Services, session: DatabaseSession) -> None:
    await mark_store(target)
    claim = await read_claim(target)
    if claim is not None and not await is_known(session, claim):
        raise ClusterError(f"another copy of this cluster's database owns {target.store.name}; use another prefix")
    await Claimant(target, session, valid_ms=0).claim()


async def _switch(services: Services, session: DatabaseSession, metadata_end: int) -> None:
    is_leaving = services.store.is_in_database
    async with session.transaction(SCAN_SECONDS) as connection:
        is_unchanged = await connection.fetchval(
            """update cluster set format_version = $1
               where (format_version, metadata_end, state) = ($2, $3, $4) returning true""",
            *(format_version(is_in_database=not is_leaving), format_version(is_in_database=is_leaving)),
            *(metadata_end, ACTIVE),
        )
        if not is_unchanged or await connection.fetchval("select true from lease where not fenced"):
            raise ClusterError("a broker or another command ran during the move; stop it and run the move again")
        if is_leaving:
            await connection.execute("truncate chunk")


class _Copy:
    def __init__(
        self, source: Store, target: Store, sizes: dict[str, int], present: dict[str, int], advance: Advance
    ) -> None:
        self.reused_bytes = 0
        self._source = source
        self._target = target
        self._sizes = sizes
        self._present = present
        self._advance = advance

    async def copy_object(self, key: str) -> None:
        size_bytes = self._sizes[key]
        if self._present.get(key) == size_bytes and (
            await self._checksum(self._target, key) == await self._checksum(self._source, key)
        ):
            self.reused_bytes += size_bytes
        elif await self._upload(key) != await self._checksum(self._target, key):
            raise CorruptData(f"{self._target.name}/{key} differs from what was written; run the move again")
        self._advance(size_bytes)

    async def _upload(self, key: str) -> int:
        """Return the checksum of what was sent."""
        checksum = 0

        async def stream() -> AsyncIterator[bytes]:
            nonlocal checksum
            async for block in self._blocks(self._source, key):
                checksum = crc32c(block, checksum)
                yield bytes(block)

        is_large = self._sizes[key] > PART_BYTES
        await self._target.put(key, stream() if is_large else b"".join([block async for block in stream()]))
        return checksum

    async def _checksum(self, store: Store, key: str) -> int:
        checksum = 0
        async for block in self._blocks(store, key):
            checksum = crc32c(block, checksum)
        return checksum

    async def _blocks(self, store: Store, key: str) -> AsyncIterator[memoryview]:
        for position in range(0, self._sizes[key], BLOCK_BYTES):
            yield await store.get_range(key, position, min(BLOCK_BYTES, self._sizes[key] - position))
