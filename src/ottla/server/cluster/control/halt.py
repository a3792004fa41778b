"""Halting a cluster whose database lost confirmed commits, and resuming it once an operator accepts the loss.

Only the broker that made a commit can notice that it is gone. So a loss goes unnoticed if that broker has just stopped
or crashed, or is cut off until the others have deleted its lease, which can take less than a minute.
"""

from ottla.common.clock import SystemClock
from ottla.server.broker.metadata.image import NO_LEADER
from ottla.server.broker.metadata.lost_ids import EPOCH_MARGIN, PRODUCER_ID_MARGIN, mark_restore, skip_epochs
from ottla.server.broker.metadata.partition_records import partition_record
from ottla.server.broker.metadata.records import MetadataRecord, ProducerIdsRecord
from ottla.server.broker.metadata.restore_mark import begin_pause
from ottla.server.cluster.control.metadata_log import Proposal, load_state
from ottla.server.cluster.database.current_reports import WRITTEN_AT
from ottla.server.cluster.database.schema import ACTIVE, HALTED
from ottla.server.cluster.database.sessions import Connection, DatabaseSession
from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.services import Services


def check_active(state: str) -> None:
    """Raise `ClusterError` unless brokers may run in this state of the cluster."""
    if state == HALTED:
        raise ClusterError(
            "the cluster is halted because `ottla cluster accept-loss` has not finished, or because its database lost "
            "confirmed commits; in that case restore them or accept the loss (see docs/cluster/backup.md)"
        )
    if state != ACTIVE:
        raise ClusterError(f"the cluster is {state}; brokers can run once that is complete")


async def halt(session: DatabaseSession) -> None:
    """Stop all brokers from committing, and new ones from starting. Raises `DatabaseError`."""
    async with session.transaction() as connection:
        await connection.execute("update cluster set state = $1", HALTED)
        await connection.execute("update lease set fenced = true where not fenced")


async def resume(services: Services, session: DatabaseSession) -> None:
    """Fence all brokers, skip the ids that lost commits may have used, mark the restore, and let brokers join.

    Raises:
        ClusterError: The database is unavailable, or an import is in progress.
    """
    async with session.transaction(timeout=60) as connection:
        await connection.execute("set local idle_in_transaction_session_timeout = '60s'")
        if (state := await connection.fetchval("select state from cluster for update")) != HALTED:
            check_active(state)
        await connection.execute("update lease set fenced = true where not fenced")
        await skip_ids(connection, services.cluster_id, is_restored=True)
        await connection.execute("update cluster set state = $1", ACTIVE)


async def skip_ids(connection: Connection, cluster_id: str, *, is_restored: bool) -> None:
    """Skip the epochs and producer ids of lost commits. The cluster row must be locked, and all leases fenced.

    With `is_restored`, also store the mark that fences the earlier group members and transactional producers, and
    keep the records from ageing until a broker joins.
    """
    state = await load_state(connection, cluster_id)
    next_id = state.next_producer_id + PRODUCER_ID_MARGIN
    records: list[MetadataRecord] = []
    if is_restored:
        now_ms = SystemClock().wall_ms()
        next_id += now_ms % PRODUCER_ID_MARGIN  # so that two restores of one backup hand out different ids
        records += mark_restore(state, now_ms, next_id, EPOCH_MARGIN).records()
        records += begin_pause(state, await _read_last_activity_ms(connection))
    records.append(ProducerIdsRecord(broker_id=-1, next_producer_id=next_id))
    for topic in state.topics():
        for partition in skip_epochs(topic, EPOCH_MARGIN):
            records.append(partition_record(topic.topic_id, partition._replace(leader=NO_LEADER)))
    end_offset = await connection.fetchval("select metadata_end from cluster")
    await Proposal(state, end_offset, records).append(connection, None)


async def _read_last_activity_ms(connection: Connection) -> int:
    """Return the latest time at which the database shows a running broker, or 0. Its backup cannot be older.

    Running brokers report every few seconds. A stopped cluster has no reports, so its newest segment must tell.
    """
    time_ms: int = await connection.fetchval(
        f"""select greatest(
                (select (extract(epoch from max({WRITTEN_AT})) * 1000)::bigint from report),
                (select max(modified_ms) from segment),
                0)"""
    )
    return time_ms
