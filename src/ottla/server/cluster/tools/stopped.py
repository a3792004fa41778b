"""For commands that need a stopped cluster.

With all leases fenced, no broker can write without registering. An unchanged `metadata_end` then proves that the data
is unchanged, so the cluster need not be locked.
"""

from ottla.server.cluster.control.leases import find_silent_leases
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.errors import ClusterError


async def fence_stopped_brokers(session: DatabaseSession, operation: str) -> int:
    """Fence crashed or paused brokers and return `metadata_end`. Raises `ClusterError` if any other is running."""
    silent = await find_silent_leases(session)
    async with session.transaction() as connection:
        # An update, so that the commit confirms that a standby has everything that the command reads.
        metadata_end: int = await connection.fetchval("update cluster set state = state returning metadata_end")
        rows = await connection.fetch("select id, node_id from lease where not fenced order by node_id")
        if running := [str(node_id) for lease, node_id in rows if lease not in silent]:
            raise ClusterError(f"stop all brokers before {operation}; still running: {', '.join(running)}")
        await connection.execute("update lease set fenced = true where not fenced")
    return metadata_end
