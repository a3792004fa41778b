"""Brokers, their settings and their connected clients."""

import asyncio
from collections import Counter

from starlette.responses import Response

from ottla.client.admin.configs import ConfigResource
from ottla.client.admin.controller import only
from ottla.client.admin.replicas import LogDirectory
from ottla.errors import KafkaError, UnsupportedVersion
from ottla.server.console.problems import Rejected
from ottla.server.console.queries.partitions import all_topics
from ottla.server.console.tables import paginate, search
from ottla.server.console.visit import Visit, parse_integer
from ottla.toolkit.manage.listed_settings import ottla_broker_settings


async def index(visit: Visit) -> Response:
    async def directories(node_id: int) -> dict[str, LogDirectory | KafkaError]:
        if node_id in visit.health.unanswered:
            return {}
        try:
            return await visit.admin.replicas.log_dirs(node_id, [])
        except KafkaError as error:
            return {"": error}

    leaders = Counter(row.leader for topic in await all_topics(visit.admin) for row in topic.partitions)
    brokers = sorted(visit.admin.cluster.brokers.values())
    disks = await asyncio.gather(*(directories(broker.node_id) for broker in brokers))
    return visit.render("brokers.html", brokers=zip(brokers, disks, strict=True), leaders=leaders)


async def show(visit: Visit) -> Response:
    node_id = parse_integer("broker", visit.text("node"))
    broker = next((one for one in (await visit.admin.describe_cluster()).brokers if one.node_id == node_id), None)
    if broker is None:
        raise Rejected(f"The cluster has no live broker {node_id}.", 404)
    resource = ConfigResource.broker(node_id)
    try:
        by_name = only(await visit.admin.describe_configs([resource]))
        by_name |= await ottla_broker_settings(visit.admin, resource)
    except UnsupportedVersion as error:
        return visit.render("broker.html", broker=broker, unsupported=error)
    entries = [by_name[name] for name in sorted(by_name)]
    return visit.render("broker.html", broker=broker, entries=search(visit, entries, lambda entry: entry.name))


async def clients(visit: Visit) -> Response:
    if visit.settings.list_clients is None:
        return visit.render("clients.html", table=None)
    # This data bypasses the Kafka protocol, so first make a request that needs Describe on the cluster.
    await visit.admin.replicas.log_dirs(partitions=[])
    rows = search(visit, await visit.settings.list_clients(), "{client_id} {principal} {host} {software}".format_map)
    if not visit.text("own"):
        rows = [row for row in rows if row["client_id"] != visit.settings.cluster.connection.client_id]
    rows.sort(key=lambda row: (-max((one["timestamp_ms"] for one in row["failures"]), default=0), row["client_id"]))
    rows.sort(key=lambda row: row["disconnected_ms"] is not None)
    return visit.render("clients.html", table=paginate(visit, rows))
