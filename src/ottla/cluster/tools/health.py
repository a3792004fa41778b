"""A cluster's health according to its database, which is available even when no broker is."""

from __future__ import annotations

import asyncio
import time
from collections import Counter
from typing import Final, NamedTuple
from uuid import UUID

from ottla.broker.metadata.image import BrokerImage
from ottla.cluster.control.halt import check_active
from ottla.cluster.control.metadata_log import load_state
from ottla.cluster.database import Session
from ottla.cluster.errors import ClusterError
from ottla.cluster.services import Services
from ottla.cluster.tools.catalog import SCAN_SECONDS

_POLL_SECONDS: Final = 0.1
_TOTALS: Final = """select
    current_setting('synchronous_standby_names') <> '' as has_synchronous_standby,
    (select count(*) from segment) as segments,
    (select coalesce(sum(log_bytes), 0)::bigint from segment) as segment_bytes,
    (select count(*) from wal) as wal_rows,
    (select count(*) from garbage) as garbage_objects"""


class BrokerHealth(NamedTuple):
    """`state` is `live`, `stopping`, `unresponsive` or `offline`."""

    node_id: int
    address: str | None
    state: str
    partitions: int


class Health(NamedTuple):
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


async def read_health(services: Services) -> Health:
    """Wait for each broker's next heartbeat and describe the cluster. Raises `ClusterError` or `MetadataRefused`."""
    session = services.database.session()
    silent = await find_silent_leases(session)
    async with session.use(SCAN_SECONDS) as connection:
        metadata = await load_state(connection, services.cluster_id)
        live = {lease for (lease,) in await connection.fetch("select id from lease where not fenced")} - silent
        totals = await connection.fetchrow(_TOTALS)
    led = Counter(one.leader for topic in metadata.topics() for one in topic.partitions)
    brokers = sorted(_describe(broker, live, led[broker.node_id]) for broker in metadata.brokers())
    problems = _find_problems(services.state, brokers, led.total())
    return Health(services.cluster_id, services.state, brokers, led.total(), problems, **totals)


async def find_silent_leases(session: Session) -> set[UUID]:
    """Return the unfenced leases that are not renewed within their timeout. Raises `DatabaseError`."""

    async def read() -> set[tuple[UUID, int, int]]:
        async with session.use() as connection:
            rows = await connection.fetch("select id, beat, timeout_ms from lease where not fenced")
        return {(lease, beat, timeout_ms) for lease, beat, timeout_ms in rows}

    unchanged, started = await read(), time.monotonic()
    while any(time.monotonic() - started < timeout_ms / 1000 for _, _, timeout_ms in unchanged):
        await asyncio.sleep(_POLL_SECONDS)
        unchanged &= await read()
    return {lease for lease, _, _ in unchanged}


def _describe(broker: BrokerImage, live: set[UUID], partitions: int) -> BrokerHealth:
    if broker.is_fenced:
        state = "offline"
    elif UUID(bytes=broker.incarnation_id) not in live:
        state = "unresponsive"
    else:
        state = "stopping" if broker.in_controlled_shutdown else "live"
    address = next((f"{listener.host}:{listener.port}" for listener in broker.listeners), None)
    return BrokerHealth(broker.node_id, address, state, partitions)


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
