"""Writes a stopped cluster as a single broker's log directory.

The cluster is not locked, so an abandoned export leaves it usable; see `stopped.py`.
"""

import asyncio
from collections.abc import Mapping
from contextlib import closing

from ottla.common.clock import SystemClock
from ottla.common.config.log_config import LogConfig
from ottla.common.config.retention_settings import extend_retention
from ottla.common.system.file_modes import closed_to_others
from ottla.model import TopicPartition
from ottla.server.broker.runtime.loop import LoopOffload
from ottla.server.cluster.control.last_retention import read_last_retention
from ottla.server.cluster.data.manifest import Manifest
from ottla.server.cluster.data.restore import download_tails, open_log
from ottla.server.cluster.data.segments import download_segment, matches_files
from ottla.server.cluster.data.tasks import for_each
from ottla.server.cluster.database.schema import IMPORTING
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import ClusterError, StoreError
from ottla.server.cluster.services import Services
from ottla.server.cluster.tools.catalog import CONCURRENT_TRANSFERS, Catalog, named_partitions, read_catalog
from ottla.server.cluster.tools.check import check_rows, raise_first
from ottla.server.cluster.tools.export_directory import exporting_to, write_broker_files
from ottla.server.cluster.tools.migration import Migrated
from ottla.server.cluster.tools.stopped import fence_stopped_brokers
from ottla.server.storage.byte_progress import StartProgress
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.remote import SealedSegment, cache_context, finish_exported_log, segment_stem
from ottla.server.storage_interface import Offload


async def export_cluster(
    services: Services, path: str, node_id: int, start_progress: StartProgress, *, settings: Mapping[str, str]
) -> Migrated:
    """Export into a new directory, or continue an interrupted export.

    `settings` are those of a broker. They tell the retention even if no broker has recorded it in the database.

    Raises:
        ClusterError: A broker is running, the directory has other content, data is corrupt, or a service failed.
        MetadataRefused: A newer release wrote the metadata.
        OSError: A file cannot be written.
    """
    session = services.database.session()
    version = None if services.state == IMPORTING else await fence_stopped_brokers(session, "the export")
    catalog = await read_catalog(services, session)
    if not catalog.metadata_end:
        raise ClusterError("no broker has joined the cluster yet, so there is nothing to export")
    raise_first(catalog, list(check_rows(catalog)))
    with closed_to_others(), exporting_to(path, f"{services.store_id} {version}\n"):
        download = _ExportDownload(services, catalog, path, start_progress)
        await download.run(session)
        async with session.use() as connection:
            retention = extend_retention(await read_last_retention(connection), [settings])
        write_broker_files(path, catalog, node_id, SystemClock().wall_ms(), retention)
        async with session.use() as connection:
            if await connection.fetchval("select metadata_end from cluster") != version:
                raise ClusterError(f"a broker started during the export; stop it, remove {path} and export again")
    return Migrated(services.cluster_id, len(catalog.manifests), download.total_bytes, download.reused_bytes)


class _ExportDownload:
    def __init__(self, services: Services, catalog: Catalog, path: str, start_progress: StartProgress) -> None:
        self._store = services.store
        self._catalog = catalog
        self._names = dict(named_partitions(catalog.metadata))
        self._directories = {key: f"{path}/{partition}" for key, partition in self._names.items()}
        manifests = catalog.manifests.values()
        self._segments = {sealed: self._directories[one.key] for one in manifests for sealed in one.segments}
        self.total_bytes = sum(sealed.log_bytes for sealed in self._segments) + sum(map(_tail_bytes, manifests))
        self.reused_bytes = 0
        self._advance = start_progress(self.total_bytes)

    async def run(self, session: DatabaseSession) -> None:
        manifests = self._catalog.manifests.values()
        await for_each(self._segments, self._download_segment, CONCURRENT_TRANSFERS)
        failures = await download_tails(self._store, session, manifests, self._directories)
        for error in failures.values():
            if isinstance(error, StoreError):
                raise error
        raise_first(self._catalog, [(key, str(error)) for key, error in failures.items()])

        async def finish(manifest: Manifest) -> None:
            partition, directory = self._names[manifest.key], self._directories[manifest.key]
            await asyncio.to_thread(_finish_log, offload, partition, directory, manifest)
            self._advance(_tail_bytes(manifest))

        with closing(LoopOffload(asyncio.get_running_loop())) as offload:
            await for_each(manifests, finish, CONCURRENT_TRANSFERS)

    async def _download_segment(self, sealed: SealedSegment) -> None:
        directory = self._segments[sealed]
        stem = segment_stem(directory, sealed.base_offset)
        if await asyncio.to_thread(matches_files, sealed, LocalFileSystem(), stem):
            self.reused_bytes += sealed.log_bytes
        else:
            await download_segment(self._store, sealed, directory)
        self._advance(sealed.log_bytes)


def _tail_bytes(manifest: Manifest) -> int:
    return sum(stored.run.size_bytes for stored in manifest.tail)


def _finish_log(offload: Offload, partition: TopicPartition, directory: str, manifest: Manifest) -> None:
    context = cache_context(SystemClock(), LocalFileSystem(), offload)
    log, _ = open_log(context, partition, directory, LogConfig(), manifest, has_sealed_files=False)
    finish_exported_log(log, manifest.key[0])
