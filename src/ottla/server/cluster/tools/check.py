"""Checks the database against itself and against the store. It writes nothing, and brokers may keep running."""

from collections import defaultdict
from collections.abc import Iterator
from typing import NamedTuple

from ottla.common.records.crc32c import crc32c
from ottla.model import format_uuid
from ottla.server.cluster.data.manifest import Manifest, StoredRun, WalRow
from ottla.server.cluster.data.segments import block_count, download_block
from ottla.server.cluster.data.tasks import for_each
from ottla.server.cluster.data.wal import PartitionKey
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import CorruptData, StoreError
from ottla.server.cluster.services import Services
from ottla.server.cluster.tools.catalog import CONCURRENT_TRANSFERS, Catalog, named_partitions, read_catalog
from ottla.server.storage.byte_progress import StartProgress
from ottla.server.storage.remote import CorruptStoredLog, SealedSegment, check_checkpoint


class ClusterFinding(NamedTuple):
    partition: str
    problem: str


class ClusterCheckResult(NamedTuple):
    """Unreferenced objects are normal: they are about to be committed or collected."""

    partitions: int
    objects: int
    unreferenced_objects: int
    findings: list[ClusterFinding]


class Inspection(NamedTuple):
    """`corrupt_segments` has the object keys of the sealed segments among the `problems`."""

    catalog: Catalog
    object_sizes: dict[str, int]
    unreferenced_objects: int
    problems: list[tuple[PartitionKey, str]]
    corrupt_segments: set[str]

    @property
    def is_intact(self) -> bool:
        return not self.problems and not self.catalog.damaged_rows


async def check_cluster(services: Services, start_progress: StartProgress, *, is_deep: bool) -> ClusterCheckResult:
    """Check that all logs are continuous and their objects exist. With `is_deep`, also verify all checksums.

    Raises `ClusterError` or `MetadataRefused` if the check cannot be completed.
    """
    session = services.database.session()
    found = await inspect_cluster(services, session, start_progress, reads_wal=is_deep, reads_segments=is_deep)
    findings = name_findings(found.catalog, found.problems)
    named = {finding.problem for finding in findings}
    findings += [ClusterFinding("no partition", row) for row in found.catalog.damaged_rows if row not in named]
    return ClusterCheckResult(
        len(found.catalog.manifests), len(found.object_sizes), found.unreferenced_objects, findings
    )


async def inspect_cluster(
    services: Services,
    session: DatabaseSession,
    start_progress: StartProgress,
    *,
    reads_wal: bool,
    reads_segments: bool,
) -> Inspection:
    """Find the problems for `check_cluster`. Objects that are not read are verified by their size."""
    catalog = await read_catalog(services, session)  # before the listing: an object exists before its row does
    sizes = {key: size async for page in services.store.list(services.key_prefix) for key, size in page}
    objects = _ObjectCheck(services, session, sizes, reads_wal=reads_wal, reads_segments=reads_segments)
    for manifest in catalog.manifests.values():
        objects.add(manifest)
    await objects.run(start_progress)
    unreferenced = len(sizes.keys() - objects.referenced_keys())
    return Inspection(catalog, sizes, unreferenced, [*check_rows(catalog), *objects.problems], objects.corrupt_segments)


def name_findings(catalog: Catalog, problems: list[tuple[PartitionKey, str]]) -> list[ClusterFinding]:
    names = dict(named_partitions(catalog.metadata))
    return sorted(
        {ClusterFinding(str(names.get(key, f"{format_uuid(key[0])}-{key[1]}")), text) for key, text in problems}
    )


def raise_first(catalog: Catalog, problems: list[tuple[PartitionKey, str]]) -> None:
    """Raise `CorruptData` if there are problems."""
    if problems:
        partition, problem = name_findings(catalog, problems)[0]
        raise CorruptData(
            f"{partition}: {problem}; `ottla cluster check --deep` lists all corruption, and `accept-loss` gives it up"
        )


def check_rows(catalog: Catalog) -> Iterator[tuple[PartitionKey, str]]:
    """Yield the problems that show without the store."""
    expected = {key for key, _ in named_partitions(catalog.metadata)}
    for key in expected ^ catalog.manifests.keys():
        yield key, "its row in the table partition " + ("is missing" if key in expected else "belongs to no topic")
    for key, manifest in catalog.manifests.items():
        try:
            _check_sealed(manifest)
            manifest.check()
        except (CorruptData, CorruptStoredLog) as error:
            yield key, str(error)


def _check_sealed(manifest: Manifest) -> None:
    ends = [0, *(sealed.end_offset for sealed in manifest.segments)]
    starts = [*(sealed.base_offset for sealed in manifest.segments), manifest.sealed_end]
    for end, start in zip(ends, starts, strict=True):
        if start < end:
            raise CorruptData(f"segments overlap from offset {start} to {end - 1}")
        if start > (covered := max(end, manifest.log_start)):
            raise CorruptData(f"no segment holds offsets {covered} to {start - 1}")
    if manifest.checkpoint is not None:
        check_checkpoint(manifest.checkpoint)
    elif manifest.sealed_end:
        raise CorruptData("the checkpoint is missing")


class _ObjectCheck:
    def __init__(
        self,
        services: Services,
        session: DatabaseSession,
        sizes: dict[str, int],
        *,
        reads_wal: bool,
        reads_segments: bool,
    ) -> None:
        self.corrupt_segments: set[str] = set()
        self.problems: list[tuple[PartitionKey, str]] = []
        self._store = services.store
        self._session = session
        self._sizes = sizes
        self._reads_wal = reads_wal
        self._reads_segments = reads_segments
        self._segments: dict[SealedSegment, PartitionKey] = {}
        self._rows: defaultdict[WalRow, list[StoredRun]] = defaultdict(list)

    def add(self, manifest: Manifest) -> None:
        self._segments |= dict.fromkeys(manifest.segments, manifest.key)
        for stored in manifest.tail:
            self._rows[stored.row].append(stored)

    def referenced_keys(self) -> set[str | None]:
        return {row.object_key for row in self._rows} | {sealed.object_key for sealed in self._segments}

    async def run(self, start_progress: StartProgress) -> None:
        total_bytes = sum(sealed.object_bytes for sealed in self._segments) + sum(map(self._used_bytes, self._rows))
        self._advance = start_progress(total_bytes)
        await for_each(self._rows, self._check_row, CONCURRENT_TRANSFERS)
        await for_each(self._segments, self._check_segment, CONCURRENT_TRANSFERS)

    async def _check_segment(self, sealed: SealedSegment) -> None:
        try:
            await self._check_size(sealed.object_key, sealed.object_bytes)
            for number in range(block_count(sealed) if self._reads_segments else 0):
                await download_block(self._store, sealed, number)
        except CorruptData as error:
            if await self._query("select true from segment where object_key = $1", sealed.object_key):
                text = f"offsets {sealed.base_offset} to {sealed.end_offset - 1}: {error}"
                self.problems.append((self._segments[sealed], text))
                self.corrupt_segments.add(sealed.object_key)
        self._advance(sealed.object_bytes)

    async def _check_row(self, row: WalRow) -> None:
        damaged, reason = [], f"WAL row {row.seq} of lease {row.lease} fails its checksum"
        try:
            if row.object_key is not None:
                await self._check_size(row.object_key, self._used_bytes(row))
            if self._reads_wal:
                data = memoryview(await self._payload(row))
                runs = self._rows[row]
                damaged = [run for run, _, at in runs if crc32c(data[at : at + run.size_bytes]) != run.checksum]
        except CorruptData as error:
            damaged, reason = [stored.run for stored in self._rows[row]], str(error)
        # A running broker may have replaced the row since the snapshot.
        if damaged and await self._query("select true from wal where lease = $1 and seq = $2", row.lease, row.seq):
            self.problems += [
                (run.key, f"offsets {run.base_offset} to {run.end_offset - 1}: {reason}") for run in damaged
            ]
        self._advance(self._used_bytes(row))

    async def _payload(self, row: WalRow) -> bytes | memoryview:
        if row.object_key is not None:
            return await self._store.get_range(row.object_key, 0, self._used_bytes(row))
        inline = await self._query("select inline_bytes from wal where lease = $1 and seq = $2", row.lease, row.seq)
        return inline if isinstance(inline, bytes) else b""

    def _used_bytes(self, row: WalRow) -> int:
        return max(stored.position + stored.run.size_bytes for stored in self._rows[row])

    async def _check_size(self, key: str, needed_bytes: int) -> None:
        if key not in self._sizes:
            await self._store.get_range(key, 0, 1)  # raises `MissingObject`; a web page passes for an empty listing
            raise StoreError(f"{self._store.name} has {key} but did not list it; try again, and check any proxy")
        if self._sizes[key] < needed_bytes:
            raise CorruptData(f"{self._store.name}/{key} has {self._sizes[key]} bytes (expected {needed_bytes})")

    async def _query(self, query: str, *arguments: object) -> object:
        async with self._session.use() as connection:
            return await connection.fetchval(query, *arguments)
