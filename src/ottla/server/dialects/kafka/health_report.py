"""Builds the part of the broker's health report that a client may see.

With DescribeConfigs on the cluster, a client learns the kind and the start time of every problem. Without it, a client
learns only of the problems of groups that it may describe. Nobody is refused, so the request adds nothing to the log of
denials, although the console sends it for every page.

A problem's topic and group are withheld unless the client may describe them. Its message is also withheld if it
mentions another topic that the client may not describe, or a log directory while the client may not read the broker's
settings. That search for words can err, as when a topic is called "delivery", so it never hides the problem itself.
"""

import re
from collections import Counter
from typing import Final

from ottla.acls import CLUSTER_NAME, Operation, Resource
from ottla.common.health.health import Problem
from ottla.common.health.report import HealthReport, ReportedProblem
from ottla.model import METADATA_TOPIC, TopicPartition
from ottla.server.broker.recent_losses import recent_losses
from ottla.server.dialects.kafka.responses import RequestContext

MAX_ALIKE: Final = 20
"""How many problems of one kind and group are listed. A full disk can cause one for each of thousands of partitions."""

_WORD: Final = re.compile(r"[A-Za-z0-9._-]+")
_PARTITION_SUFFIX: Final = re.compile(r"-\d+(\.\w+-\w+)?$")  # also matches the directory of a moved or deleted log


def report_for(context: RequestContext) -> HealthReport:
    """Return the report for the principal of a connection. Outages come first, and then the oldest problems."""
    broker = context.broker
    is_complete = context.allows(Operation.DESCRIBE_CONFIGS, Resource.CLUSTER, log=False)
    found = sorted(broker.health.dated_problems(), key=lambda one: (not one.problem.is_outage, one.since_ms))
    if not is_complete:
        found = [one for one in found if one.problem.group is not None and _may_know(context, one.problem)]

    problems = []
    listed: Counter[tuple[str, str | None]] = Counter()
    omitted: Counter[str] = Counter()
    for problem, since_ms in found:
        if listed[problem.kind, problem.group] < MAX_ALIKE:
            listed[problem.kind, problem.group] += 1
            problems.append(_reported(context, problem, since_ms))
        else:
            omitted[problem.kind] += 1

    fenced = broker.membership.brokers(context.listener_name, fenced=True) if is_complete else ()
    offline_brokers = [one.node_id for one in fenced]
    losses = _list_losses(context, omitted, is_complete)
    return HealthReport(broker.node_id, problems, omitted, offline_brokers, is_complete, losses)


def _list_losses(context: RequestContext, omitted: Counter[str], is_complete: bool) -> list[ReportedProblem]:
    """Return the losses as the client may see them, and count those beyond `MAX_ALIKE` in `omitted`."""
    losses = []
    listed: Counter[str] = Counter()
    for loss in recent_losses(context.broker):
        named = ((Resource.TOPIC, loss.topic or ""), (Resource.GROUP, loss.group or ""))
        may_know = all(context.allows(Operation.DESCRIBE, resource, name, log=False) for resource, name in named)
        if not may_know and not is_complete:
            continue
        if listed[loss.kind] < MAX_ALIKE:
            listed[loss.kind] += 1
            losses.append(loss if may_know else ReportedProblem(loss.kind, loss.is_outage, loss.since_ms))
        else:
            omitted[loss.kind] += 1
    return losses


def _reported(context: RequestContext, problem: Problem, since_ms: int) -> ReportedProblem:
    reported = ReportedProblem(problem.kind, problem.is_outage, since_ms)
    if not _may_know(context, problem):
        return reported
    topic = _topic_of(problem)
    partition = problem.subject.partition if topic and isinstance(problem.subject, TopicPartition) else None
    message = problem.message if _may_read(context, problem.message) else None
    return reported._replace(message=message, topic=topic, partition=partition, group=problem.group)


def _topic_of(problem: Problem) -> str | None:
    if isinstance(problem.subject, TopicPartition) and problem.subject.topic != METADATA_TOPIC:
        return problem.subject.topic
    return problem.topic


def _may_know(context: RequestContext, problem: Problem) -> bool:
    """Return whether the client may describe what the problem is about."""
    needed: list[tuple[Resource, str]] = []
    if (topic := _topic_of(problem)) is not None:
        needed.append((Resource.TOPIC, topic))
    if problem.group is not None:
        needed += [(Resource.GROUP, name) for name in (problem.group, *problem.other_groups)]
    if topic is None and problem.group is None:
        # The message could name any group or log. Describe on the cluster lets a client list all of them anyway.
        needed.append((Resource.CLUSTER, CLUSTER_NAME))
    return all(context.allows(Operation.DESCRIBE, resource, name, log=False) for resource, name in needed)


def _may_read(context: RequestContext, message: str) -> bool:
    """Return whether the client may know the topics and the log directories that a message mentions."""
    if context.authorizer is None:
        return True
    has_path = any(path in message for path in context.broker.config.log_dirs)
    if has_path and not context.allows(Operation.DESCRIBE_CONFIGS, Resource.CLUSTER, log=False):
        return False
    topics = _topics_in(context, message)
    return all(context.allows(Operation.DESCRIBE, Resource.TOPIC, name, log=False) for name in topics)


def _topics_in(context: RequestContext, message: str) -> list[str]:
    """Return the topics that a message mentions, for example in a path or as the target of dead letters."""
    words = {word.rstrip(".") for word in _WORD.findall(message)}
    words |= {_PARTITION_SUFFIX.sub("", word) for word in words}
    return [word for word in words if context.broker.image.topic(word) is not None]
