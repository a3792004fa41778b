"""Removes a stopped broker from the cluster's metadata."""

import asyncio
from uuid import UUID

from ottla.common.config.replication import replication_problems
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.leaders import decide_fence
from ottla.server.broker.metadata.state import MetadataState
from ottla.server.broker.metadata.unregister import decide_unregister_broker
from ottla.server.cluster.control.halt import check_active
from ottla.server.cluster.control.leases import find_silent_leases
from ottla.server.cluster.control.metadata_log import Proposal, load_state
from ottla.server.cluster.control.reports import read_reports, wait_for_new_reports
from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.services import Services
from ottla.server.cluster.tools.catalog import SCAN_SECONDS


async def remove_broker(services: Services, node_id: int) -> list[int]:
    """Unregister a broker and replace it in all replica lists. Returns the brokers that remain registered.

    Raises:
        ClusterError: The broker is running, unknown or needed, or the database is unavailable.
        MetadataRefused: A newer release wrote the metadata.
    """
    check_active(services.state)
    session = services.database.session()
    silent, _ = await asyncio.gather(find_silent_leases(session), wait_for_new_reports(session))
    while True:
        async with session.use(SCAN_SECONDS) as connection:
            end_offset = await connection.fetchval("select metadata_end from cluster")
            state = await load_state(connection, services.cluster_id)
            live = {lease for (lease,) in await connection.fetch("select id from lease where not fenced")} - silent
            reports = await read_reports(connection)
        records, is_last_step = _decide(state, node_id, live, is_reporting=node_id in reports)
        remaining = sorted(one.node_id for one in state.brokers() if one.node_id != node_id)
        for other, report in reports.items():
            if problems := replication_problems(report.replication_factors, len(remaining), set(state.topic_names())):
                raise ClusterError(f"without broker {node_id}, broker {other} would not be ready: {problems[0]}")
        proposal = Proposal(state, end_offset, records)
        async with session.transaction() as connection:
            is_appended = await proposal.append(connection, None)
        if is_appended and is_last_step:
            return remaining


def _decide(state: MetadataState, node_id: int, live_leases: set[UUID], *, is_reporting: bool) -> Decision[bool]:
    broker = state.broker(node_id)
    if broker is None:
        raise ClusterError(f"broker {node_id} is not registered; `ottla cluster health` lists the brokers")
    if is_reporting or UUID(bytes=broker.incarnation_id) in live_leases:
        raise ClusterError(f"broker {node_id} is running; stop it first, which hands over its partitions")
    if broker.is_fenced:
        return Decision(decide_unregister_broker(state, node_id).records, True)
    return Decision(decide_fence(state, {broker.incarnation_id}).records, False)  # it crashed, and no peer has noticed
