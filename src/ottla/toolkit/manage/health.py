"""Collects the health reports of all brokers, for the console and the command line."""

import asyncio
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Final

from ottla.client.admin.configs import ConfigResource, describe_rows
from ottla.client.network.cluster import Cluster
from ottla.common.health.report import REPORT_ENTRY, HealthReport, ReportedProblem, decode_report
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_configs import DescribeConfigsRequest, DescribeConfigsResponse
from ottla.errors import KafkaError, UnsupportedVersion
lazy from ottla.common.health.health import ProblemKind

CHANNEL: Final = "health"
"""A separate connection, because a broker without its database closes those on which it is asked for metadata."""

_REQUEST: Final = DescribeConfigsRequest(resources=describe_rows([ConfigResource.broker(None)], [REPORT_ENTRY]))


@dataclass(frozen=True, slots=True)
class ClusterHealth:
    """What the brokers have said. Each broker that was asked is in one of the three fields."""

    reports: Sequence[HealthReport] = ()
    without_report: Sequence[int] = ()
    """The brokers that have answered, but are Apache Kafka or an earlier release."""
    unanswered: Mapping[int, str] = field(default_factory=dict)
    """The reason, by node id."""

    @property
    def problems(self) -> list[ReportedProblem]:
        return [problem for report in self.reports for problem in report.problems]

    def blockages(self, group_id: str, topic: str | None = None) -> list[ReportedProblem]:
        """Return a problem for each partition in which a share group has stopped behind one job."""
        blocked = [one for one in self.problems if one.kind == ProblemKind.QUEUE_BLOCKED and one.group == group_id]
        return [one for one in blocked if topic in (None, one.topic)]


async def read_health(cluster: Cluster, seconds: float) -> ClusterHealth:
    """Ask all brokers at once, and give each `seconds` to answer. Failures are part of the result."""
    answers: dict[int, HealthReport | None] = {}
    unanswered: dict[int, str] = {}

    async def find_brokers() -> None:
        with suppress(KafkaError, TimeoutError):
            async with asyncio.timeout(seconds):
                cluster.update(await cluster.ask_metadata([]))

    async def ask(node_id: int) -> None:
        try:
            async with asyncio.timeout(seconds):
                answers[node_id] = await _ask(cluster, node_id)
        except KafkaError as error:
            unanswered[node_id] = str(error)
        except TimeoutError:
            unanswered[node_id] = f"no response within {seconds:g} s"

    if not cluster.brokers:
        # A broker without its database can say so, but only until a request for metadata blocks the connection.
        with suppress(KafkaError, TimeoutError):
            async with asyncio.timeout(seconds):
                if (report := await _ask(cluster, None)) is not None:
                    answers[report.node_id] = report
    await asyncio.gather(find_brokers(), *map(ask, cluster.brokers))
    newly_found = cluster.brokers.keys() - answers.keys() - unanswered.keys()
    await asyncio.gather(*map(ask, newly_found))

    return ClusterHealth(
        reports=[report for _, report in sorted(answers.items()) if report is not None],
        without_report=sorted(node_id for node_id, report in answers.items() if report is None),
        unanswered={node_id: unanswered[node_id] for node_id in sorted(unanswered.keys() & cluster.brokers.keys())},
    )


async def _ask(cluster: Cluster, node_id: int | None) -> HealthReport | None:
    """Return the report of one broker, or of whichever is reached. Raises `KafkaError` if it does not answer."""
    try:
        if node_id is None:
            response = await cluster.call(ApiKey.DESCRIBE_CONFIGS, _REQUEST, DescribeConfigsResponse)
        else:
            connection = await cluster.connection_to(node_id, CHANNEL)
            response = await connection.call(ApiKey.DESCRIBE_CONFIGS, _REQUEST, DescribeConfigsResponse)
    except UnsupportedVersion:
        return None
    return decode_report({entry.name: entry.value or "" for result in response.results for entry in result.configs})
