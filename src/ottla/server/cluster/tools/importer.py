"""Creates a cluster from a stopped broker's directories.

The cluster is `importing`, so that no broker starts, until one transaction adds the metadata and activates it. Each
attempt fences earlier ones, and reuses their segments only if the checksums match: the source may have run meanwhile.
"""

import asyncio
import itertools
from collections.abc import AsyncIterator, Mapping
from contextlib import asynccontextmanager, closing
from uuid import uuid4

from ottla.server.broker.metadata.quorum import NO_DIRECTORY
from ottla.server.cluster.control.last_retention import store_last_retention
from ottla.server.cluster.control.metadata_log import write_snapshot
from ottla.server.cluster.data.segments import COLUMNS, delete_segments, insert_segment, matches_files, upload_segment
from ottla.server.cluster.data.tasks import for_each
from ottla.server.cluster.data.wal import PartitionKey
from ottla.server.cluster.database.schema import ACTIVE, IMPORTING
from ottla.server.cluster.database.sessions import Connection
from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.services import Services, open_services
from ottla.server.cluster.tools.catalog import CONCURRENT_TRANSFERS, SCAN_SECONDS, named_partitions
from ottla.server.cluster.tools.import_source import ImportSource
from ottla.server.cluster.tools.migration import Migrated, moved_retention, relocated_snapshot
from ottla.server.storage.byte_progress import Advance, StartProgress
from ottla.server.storage.remote import SealedSegment, SourceLog, SourceSegment


async def import_cluster(
    source: ImportSource, database_url: str, store_url: str, start_progress: StartProgress, *, converts_jafka: bool
) -> Migrated:
    """Import into an empty database and store, or continue an interrupted import.

    Raises:
        ClusterError: The source is incomplete, the database has a cluster already, or a service failed.
        KafkaError, OSError: A log cannot be read.
    """
    opened = source.open_logs(converts_jafka=converts_jafka)
    logs = {key: opened[partition] for key, partition in named_partitions(source.metadata)}
    services = await open_services(database_url, store_url, cluster_id=source.metadata.cluster_id, create_as=IMPORTING)
    with closing(services.database):
        attempt = _Import(services, logs, start_progress(sum(log.size_bytes for log in logs.values())))
        await attempt.begin()
        await for_each(logs, attempt.upload_log, CONCURRENT_TRANSFERS)
        await attempt.activate(source)
    return Migrated(services.cluster_id, len(logs), attempt.total_bytes, attempt.reused_bytes)


class _Import:
    def __init__(self, services: Services, logs: Mapping[PartitionKey, SourceLog], advance: Advance) -> None:
        self.total_bytes = 0
        self.reused_bytes = 0
        self._services = services
        self._logs = logs
        self._advance = advance
        self._session = services.database.session()
        self._lease = uuid4()
        self._numbers = itertools.count()
        self._earlier: dict[tuple[PartitionKey, int], SealedSegment] = {}
        """The segments of earlier attempts that have not been compared with the source yet."""

    async def begin(self) -> None:
        async with self._session.transaction(SCAN_SECONDS) as connection:
            if await connection.fetchval("select state from cluster for update") != IMPORTING:
                raise ClusterError(
                    f"{self._services.database.name} already contains cluster {self._services.cluster_id}; an import "
                    "needs an empty database and store"
                )
            await connection.execute("update lease set fenced = true")
            await connection.execute("insert into lease (id, node_id, timeout_ms) values ($1, -1, 0)", self._lease)
            rows = await connection.fetch(f"select topic_id, number, {COLUMNS} from segment")
        for topic_id, number, *fields in rows:
            sealed = SealedSegment(*fields)
            self._earlier[(topic_id, number), sealed.base_offset] = sealed

    async def upload_log(self, key: PartitionKey) -> None:
        with closing(self._logs[key].segments) as segments:
            for one in segments:
                await self._upload(key, one)
                self.total_bytes += one.segment.size_bytes
                self._advance(one.segment.size_bytes)

    async def _upload(self, key: PartitionKey, source: SourceSegment) -> None:
        segment, filesystem, modified_ms = source
        earlier = self._earlier.pop((key, segment.base_offset), None)
        if (
            earlier is not None
            and (earlier.end_offset, earlier.log_bytes) == (segment.next_offset, segment.size_bytes)
            and await asyncio.to_thread(matches_files, earlier, filesystem, segment.path)
        ):
            self.reused_bytes += segment.size_bytes
            return
        object_key = self._services.object_key(self._lease, next(self._numbers))
        sealed = await upload_segment(self._services.store, object_key, segment, modified_ms, filesystem)
        async with self._transaction() as connection:
            if earlier is not None:
                await delete_segments(connection, [earlier])
            await insert_segment(connection, key, sealed)

    async def activate(self, source: ImportSource) -> None:
        state, backup_ms = source.metadata, source.backup_ms
        values = list(
            relocated_snapshot(state, state.node_id, NO_DIRECTORY, is_leader=False, paused_since_ms=backup_ms)
        )
        epochs = {
            (topic.topic_id, one.partition): one.leader_epoch
            for topic in source.metadata.topics()
            for one in topic.partitions
        }
        rows = [
            (*key, epochs[key], log.start_offset, log.end_offset, log.checkpoint) for key, log in self._logs.items()
        ]
        async with self._transaction() as connection:
            await delete_segments(connection, list(self._earlier.values()))
            await connection.executemany(
                """insert into partition (topic_id, number, leader_epoch, log_start, sealed_end, checkpoint)
                   values ($1, $2, $3, $4, $5, $6)""",
                rows,
            )
            await store_last_retention(connection, moved_retention(source.retention, source.metadata))
            await write_snapshot(connection, source.metadata_end, values)
            await connection.execute("update lease set fenced = true")
            await connection.execute("update cluster set state = $1, metadata_end = $2", ACTIVE, source.metadata_end)

    @asynccontextmanager
    async def _transaction(self) -> AsyncIterator[Connection]:
        async with self._session.transaction(SCAN_SECONDS) as connection:
            # Another partition's conversion or index rebuild can stall the event loop.
            await connection.execute("set local idle_in_transaction_session_timeout = '10min'")
            await connection.execute("select from cluster for update")
            if not await connection.fetchval("select not fenced from lease where id = $1", self._lease):
                raise ClusterError(f"a newer import into {self._services.database.name} has replaced this one")
            yield connection
