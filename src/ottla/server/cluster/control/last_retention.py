"""A cluster's record of the retention settings; see `common/config/retention_settings.py`.

Any broker can come to lead any partition, so one broker without the settings would delete the records of all. The
record therefore belongs to the cluster, and each broker that has joined replaces it with its own settings.
"""

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.retention_settings import describe_vanished_retention
from ottla.server.cluster.database.sessions import Connection
from ottla.server.cluster.errors import ClusterError


async def read_last_retention(connection: Connection) -> str:
    retention: str = await connection.fetchval("select retention from cluster")
    return retention


async def store_last_retention(connection: Connection, retention: str) -> None:
    await connection.execute("update cluster set retention = $1 where retention <> $1", retention)


async def check_last_retention(connection: Connection, config: BrokerConfig) -> None:
    """Raise `ClusterError` if `config`, with its dynamic settings, lacks one that keeps records."""
    if reason := describe_vanished_retention(await read_last_retention(connection), config):
        raise ClusterError(reason)
