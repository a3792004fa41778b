"""Finds blocked queues for the commands that print a group's lag or state, since neither shows a blockage."""

from collections.abc import Sequence
from typing import Final

from ottla.cli.common.output import warn
from ottla.client.admin.admin import Admin
from ottla.common.health.report import ReportedProblem
from ottla.toolkit.manage.health import ClusterHealth, read_health
from ottla.toolkit.manage.lag_causes import describe_blockage

HEALTH_SECONDS: Final = 5.0


async def find_blockages(admin: Admin, *, is_needed: bool) -> ClusterHealth:
    """Return the health reports, which name the blocked queues. A command without any queue need not ask for them."""
    if not is_needed:
        return ClusterHealth()
    health = await read_health(admin.cluster, HEALTH_SECONDS)
    for node_id, reason in health.unanswered.items():
        warn(f"cannot tell whether a queue is blocked on broker {node_id}: {reason}")
    return health


def warn_of_blockages(blockages: Sequence[ReportedProblem]) -> None:
    for problem in blockages:
        warn(describe_blockage(problem))
