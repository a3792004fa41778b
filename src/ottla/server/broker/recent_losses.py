"""The records that a broker's groups have lost within the last day, for the console's overview.

A loss is no health problem, because it is over and nobody can resolve it. As a problem, it would keep an alert firing
and a cluster unhealthy for a day. Only the broker knows of these losses: the lag no longer shows the records.
"""

from collections.abc import Iterator

from ottla.common.config.required_groups import parse_groups
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.health.report import LossKind, ReportedProblem
from ottla.server.broker.broker import Broker


def recent_losses(broker: Broker) -> list[ReportedProblem]:
    """Return the losses in topics that still exist, the oldest first."""
    return sorted([*_jobs_given_up(broker), *_records_missed(broker)], key=lambda loss: loss.since_ms)


def _jobs_given_up(broker: Broker) -> Iterator[ReportedProblem]:
    if broker.started_shares is None:
        return
    for (group_id, topic), tally in broker.started_shares.given_up.tallies.items():
        if broker.image.topic(topic) is None:
            continue
        message = f"the share group {group_id!r} has given up {tally.exhausted} job(s) of {topic} at the delivery limit"
        if not tally.exhausted:
            message = f"the share group {group_id!r} has rejected jobs of {topic}"
        if tally.discarded:
            message += f"; the broker itself has saved no copy of {tally.discarded} job(s)"
        yield ReportedProblem(LossKind.JOBS_GIVEN_UP, False, tally.since_ms, message, topic, group=group_id)


def _records_missed(broker: Broker) -> Iterator[ReportedProblem]:
    """Yield only the losses of required groups. Any other group may have been abandoned, and would be listed daily."""
    if broker.coordinators.started_unread is None:
        return
    for (group_id, topic, cause), tally in broker.coordinators.started_unread.losses.tallies.items():
        stored = broker.image.topic(topic)
        if stored is None or group_id not in parse_groups(stored.configs.get(REQUIRED_GROUPS)):
            continue
        message = f"the required group {group_id!r} has missed {tally.records} record(s) of {topic} due to {cause}"
        yield ReportedProblem(LossKind.RECORDS_MISSED, False, tally.since_ms, message, topic, group=group_id)
