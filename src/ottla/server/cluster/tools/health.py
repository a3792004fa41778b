"""A cluster's health according to its database, which is available even when no broker is."""

import asyncio
import time
from collections import Counter
from contextlib import suppress
from typing import Final, NamedTuple
from uuid import UUID

from ottla.server.broker.metadata.image import BrokerImage, MetadataView
from ottla.server.cluster.control.addresses import describe_shared_addresses
from ottla.server.cluster.control.cap_policy import describe_cap_differences
from ottla.server.cluster.control.halt import check_active
from ottla.server.cluster.control.leases import find_silent_leases
from ottla.server.cluster.control.metadata_log import load_state
from ottla.server.cluster.control.reports import Report, read_reports, wait_for_new_reports
from ottla.server.cluster.data.damaged_rows import find_damaged_rows
from ottla.server.cluster.data.usage import read_usage
from ottla.server.cluster.database.connector import UNAVAILABLE_FUNCTION
from ottla.server.cluster.database.failover import explain_silent_leases, find_missing_standby
from ottla.server.cluster.database.neighbours import HIDDEN_HOLDERS, SnapshotHolders, describe_publications
from ottla.server.cluster.database.schema import ACTIVE
from ottla.server.cluster.database.sessions import Connection, DatabaseSession
from ottla.server.cluster.errors import ClusterError
from ottla.server.cluster.limits import COMMAND_LIMITS
from ottla.server.cluster.services import Services
from ottla.server.cluster.store_owner import is_known, not_owner, read_claim
from ottla.server.cluster.tools.catalog import SCAN_SECONDS
from ottla.server.cluster.tools.missing_reports import Finding, watch_reports

_TOTALS: Final = """select
    current_setting('synchronous_standby_names') <> '' as has_synchronous_standby,
    (select count(*) from segment) as segments,
    (select coalesce(sum(log_bytes), 0)::bigint from segment) as segment_bytes,
    (select count(*) from wal) as wal_rows,
    (select count(*) from garbage) as garbage_objects"""
OLD_LEASE_VERSIONS: Final = 1500
"""For each broker, whose default lease is renewed that often in 15 minutes. Each of its commits visits them all."""


class BrokerHealth(NamedTuple):
    """`state` is `live`, `stopping`, `unresponsive` or `offline`.

    `version` is None if the broker does not report.
    """

    node_id: int
    address: str | None
    state: str
    partitions: int
    version: str | None = None


class ClusterHealth(NamedTuple):
    """The cluster is healthy without `problems`, even if it has `warnings`. `usage.Usage` explains the sizes."""

    cluster_id: str
    state: str
    brokers: list[BrokerHealth]
    partitions: int
    problems: list[str]
    has_synchronous_standby: bool
    segments: int
    segment_bytes: int
    wal_rows: int
    garbage_objects: int
    warnings: list[str]
    cap_bytes: int | None
    size_bytes: int
    occupied_bytes: int
    table_bytes: int


async def read_health(services: Services) -> ClusterHealth:
    """Wait for each broker's next report and describe the cluster. Raises `ClusterError` or `MetadataRefused`."""
    session = services.database.session()
    silent, findings = await _watch_brokers(session, services.cluster_id)
    async with session.use(SCAN_SECONDS) as connection:
        metadata = await load_state(connection, services.cluster_id)
        live = {lease for (lease,) in await connection.fetch("select id from lease where not fenced")} - silent
        found = {node_id: findings.get(lease) for lease, node_id in _members(metadata).items() if lease in live}
        # A report can expire during a slow commit, or while the command waits for another broker.
        reporting = [node_id for node_id in found if found[node_id] is Finding.REPORTS]
        reports = await read_reports(connection, even_if_expired=reporting)
        damaged_rows = await find_damaged_rows(connection)
        totals = await connection.fetchrow(_TOTALS)
        warnings = await describe_publications(connection)
        warnings += await _describe_old_snapshot(connection, OLD_LEASE_VERSIONS * max(len(live), 1))
    async with session.transaction(SCAN_SECONDS, is_snapshot=True) as connection:
        usage = await read_usage(connection, is_in_database=services.store.is_in_database)
    led = Counter(one.leader for topic in metadata.topics() for one in topic.partitions)
    brokers = sorted(_describe(one, live, led[one.node_id], reports.get(one.node_id)) for one in metadata.brokers())
    problems = _find_problems(services.state, brokers, led.total())
    problems += [
        f"broker {node_id} renews its lease but does not report, so it may be unable to store records; see its log, "
        "and check the database's privileges, locks and free space, and the link to it"
        for node_id in sorted(found.keys() - reports.keys())
        if found[node_id] is Finding.ONLY_RENEWS
    ]
    if problems and services.state == ACTIVE:
        problems = await explain_silent_leases(services.database, session, problems)
    problems += [f"{row}; `ottla cluster check` names its partitions" for row in damaged_rows]
    problems += filter(None, [services.store.early_loss])
    problems += describe_shared_addresses(one for one in metadata.brokers() if one.node_id in found)
    problems += [f"broker {node_id}: {problem}" for node_id, report in reports.items() for problem in report.problems]
    if (claim := await read_claim(services)) is not None and not await is_known(session, claim):
        problems.insert(0, str(not_owner(services)))
    # A standby that has just confirmed a renewal is only slow.
    if not live and (missing_standby := await find_missing_standby(services.database, session)):
        problems.insert(0, missing_standby)
    for node_id, report in reports.items():
        warnings += [f"broker {node_id}: {one}" for one in (report.clock_warning, *report.warnings) if one]
    caps = [report.cap_bytes for report in reports.values() if report.cap_bytes is not None]
    warnings += describe_cap_differences(reports)
    return ClusterHealth(
        *(services.cluster_id, services.state, brokers, led.total(), problems),
        **totals,
        warnings=warnings,
        cap_bytes=min(caps, default=None),
        size_bytes=usage.size_bytes,
        occupied_bytes=usage.occupied_bytes,
        table_bytes=usage.table_bytes,
    )


async def _watch_brokers(session: DatabaseSession, cluster_id: str) -> tuple[set[UUID], dict[UUID, Finding]]:
    """Return the leases that are not renewed, and what each member did meanwhile.

    Only members owe a report. A starting broker has a lease already while it waits for that of its predecessor.
    """
    async with session.use(SCAN_SECONDS) as connection:
        members = _members(await load_state(connection, cluster_id))
    silent, findings, _ = await asyncio.gather(
        find_silent_leases(session), watch_reports(session, members), wait_for_new_reports(session)
    )
    return silent | {lease for lease, finding in findings.items() if finding is Finding.SILENT}, findings


def _members(metadata: MetadataView) -> dict[UUID, int]:
    """Return the node ids of the unfenced brokers by lease."""
    return {UUID(bytes=one.incarnation_id): one.node_id for one in metadata.brokers() if not one.is_fenced}


def _describe(broker: BrokerImage, live: set[UUID], partitions: int, report: Report | None) -> BrokerHealth:
    if broker.is_fenced:
        state = "offline"
    elif UUID(bytes=broker.incarnation_id) not in live:
        state = "unresponsive"
    else:
        state = "stopping" if broker.in_controlled_shutdown else "live"
    address = next((f"{listener.host}:{listener.port}" for listener in broker.listeners), None)
    return BrokerHealth(broker.node_id, address, state, partitions, None if report is None else report.version)


async def _describe_old_snapshot(connection: Connection, versions: int) -> list[str]:
    with suppress(*UNAVAILABLE_FUNCTION):  # the server may hide its statistics
        if await connection.fetchval("select pg_stat_get_dead_tuples('lease'::regclass) >= $1", versions):
            holder = await _find_snapshot_holder(connection, versions) or HIDDEN_HOLDERS
            return [
                f"{holder} keeps old rows from being vacuumed, which slows every commit; end it, unless it is a backup"
            ]
    return []


async def _find_snapshot_holder(connection: Connection, transactions: int) -> str | None:
    holders, seconds = SnapshotHolders(time.monotonic), COMMAND_LIMITS.stall_seconds
    holder = await holders.describe_oldest(connection, seconds, transactions=transactions)
    if holder is None and holders.first_seen_at:
        await asyncio.sleep(seconds)
        holder = await holders.describe_oldest(connection, seconds, transactions=transactions)
    return holder


def _find_problems(state: str, brokers: list[BrokerHealth], partitions: int) -> list[str]:
    try:
        check_active(state)
    except ClusterError as error:
        return [str(error)]
    problems = [f"broker {one.node_id} does not renew its lease" for one in brokers if one.state == "unresponsive"]
    serving = [one.partitions for one in brokers if one.state in ("live", "stopping")]
    if not serving:
        problems.append("no broker is running")
    elif sum(serving) < partitions:
        problems.append(f"{partitions - sum(serving)} of {partitions} partitions have no live leader")
    return problems
