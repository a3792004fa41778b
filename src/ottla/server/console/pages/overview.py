"""The overview."""

import asyncio
from functools import partial
from typing import Final

from starlette.responses import Response

from ottla.client.admin.transactions import TransactionDescription
from ottla.model import OFFSETS_TOPIC
from ottla.server.console.charts import line_chart
from ottla.server.console.queries.lag import GroupRow
from ottla.server.console.visit import Visit

TOP_ROWS: Final = 6
SILENCE_SECONDS: Final = 2.0
"""How long a sample may take while a broker does not answer. The visitor should learn of that broker at once."""


async def show(visit: Visit) -> Response:
    activity = visit.session.activity
    try:
        async with asyncio.timeout(SILENCE_SECONDS if visit.health.unanswered else None):
            await activity.sample()
    except TimeoutError:
        return visit.render("overview.html", activity=None, cluster=visit.admin.cluster)
    partitions = [partition for topic in activity.topics for partition in topic.partitions]
    offline = sum(partition.leader < 0 for partition in partitions)
    with_missed = sorted((group for group in activity.groups if group.missed), key=lambda group: -group.missed)
    stuck = [group for group in activity.groups if group.is_stuck]
    may_be_stuck = [group.name for group in activity.groups if group.may_be_stuck]
    topics = activity.busiest_topics()[:TOP_ROWS]
    await visit.offers.ask_about_topics([topic.name for topic in topics])
    return visit.render(
        "overview.html",
        activity=activity,
        cluster=visit.admin.cluster,
        partitions=len(partitions),
        offline=offline,
        under_replicated=sum(len(partition.isr) < len(partition.replicas) for partition in partitions),
        unknown_lag=sum(group.lag is None and bool(group.topics or group.error) for group in activity.groups),
        uncommitted=sum(group.uncommitted > 0 or not (group.topics or group.error) for group in activity.groups),
        throughput=line_chart(activity.throughput),
        lag=line_chart(activity.lag),
        rates=activity.rates or {},
        topics=topics,
        groups=sorted(activity.groups, key=partial(_urgency, visit), reverse=True)[:TOP_ROWS],
        with_missed=with_missed,
        stuck=stuck,
        may_be_stuck=may_be_stuck,
        old_transactions=[(one, _written_by(one)) for one in activity.old_transactions or ()],
        looks_well=activity.old_transactions == [] and not (offline or with_missed or stuck or may_be_stuck),
    )


def _written_by(transaction: TransactionDescription) -> list[str]:
    """Name the topics of a transaction. The broker has left out those that the visitor may not describe."""
    topics = sorted({partition.topic for partition in transaction.partitions})
    return ["a group's offsets" if topic == OFFSETS_TOPIC else topic for topic in topics]


def _urgency(visit: Visit, group: GroupRow) -> tuple[bool, int, bool, int]:
    """A group that is blocked, is stuck or has missed records comes first, because its lag can be small or 0."""
    has_stopped = bool(visit.health.blockages(group.name)) or group.is_stuck
    return has_stopped, group.missed, group.may_be_stuck, group.lag or 0
