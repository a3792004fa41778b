"""The overview."""

from __future__ import annotations

from typing import Final

from starlette.responses import Response

from ottla.console.charts import line_chart
from ottla.console.visit import Visit

TOP_ROWS: Final = 6


async def show(visit: Visit) -> Response:
    activity = visit.session.activity
    await activity.sample()
    rates = activity.rates or {}
    partitions = [partition for topic in activity.topics for partition in topic.partitions]
    return visit.render(
        "overview.html",
        activity=activity,
        cluster=visit.admin.cluster,
        partitions=len(partitions),
        offline=sum(partition.leader < 0 for partition in partitions),
        under_replicated=sum(len(partition.isr) < len(partition.replicas) for partition in partitions),
        unknown_lag=sum(group.lag is None and bool(group.topics or group.error) for group in activity.groups),
        uncommitted=sum(group.uncommitted > 0 or not (group.topics or group.error) for group in activity.groups),
        throughput=line_chart(activity.throughput),
        lag=line_chart(activity.lag),
        rates=rates,
        topics=sorted(activity.topics, key=lambda topic: -rates.get(topic.name, 0))[:TOP_ROWS],
        groups=sorted(activity.groups, key=lambda group: -(group.lag or 0))[:TOP_ROWS],
    )
