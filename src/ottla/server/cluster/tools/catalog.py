"""A consistent view of everything that the database knows about a cluster's data.

The view holds every segment's row in memory, so `check`, `export` and `accept-loss` need roughly 1 GB for each million
rows. An active partition adds at least one row an hour, and the database store up to 1,300 for each GB of records.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

from ottla.model import TopicPartition
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.metadata.state import MetadataState
from ottla.server.cluster.control.metadata_log import load_state
from ottla.server.cluster.data.damaged_rows import find_damaged_rows
from ottla.server.cluster.data.manifest import Manifest, read_manifests
from ottla.server.cluster.data.wal import PartitionKey
from ottla.server.cluster.database.schema import IMPORTING
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.limits import COMMAND_LIMITS
from ottla.server.cluster.services import Services

SCAN_SECONDS: Final = COMMAND_LIMITS.scan_seconds
CONCURRENT_TRANSFERS: Final = 4


class Catalog(NamedTuple):
    metadata: MetadataState
    metadata_end: int
    manifests: dict[PartitionKey, Manifest]
    damaged_rows: list[str]
    """A description of each WAL row whose directory has an invalid length."""


async def read_catalog(services: Services, session: DatabaseSession) -> Catalog:
    """Read the metadata and all manifests in one snapshot. Raises `ClusterError` or `MetadataRefused`."""
    if services.state == IMPORTING:
        raise ClusterError(f"the import into {services.database.name} is incomplete; run it again to finish it")
    async with session.transaction(SCAN_SECONDS, is_snapshot=True) as connection:
        await connection.execute("set local idle_in_transaction_session_timeout = 0")  # this locks no row
        metadata_end = await connection.fetchval("select metadata_end from cluster")
        metadata = await load_state(connection, services.cluster_id)
        keys = await connection.fetch("select topic_id, number from partition")
        return Catalog(
            metadata, metadata_end, await read_manifests(connection, keys), await find_damaged_rows(connection)
        )


def named_partitions(view: MetadataView) -> Iterator[tuple[PartitionKey, TopicPartition]]:
    for topic in view.topics():
        for one in topic.partitions:
            yield (topic.topic_id, one.partition), TopicPartition(topic.name, one.partition)
