"""A broker's health report, as it travels to the console and the command line.

Kafka's protocol has no request for it, so it consists of DescribeConfigs entries that are no settings. A client asks a
broker for `REPORT_ENTRY` alone. Apache Kafka and earlier releases know no such entry, and return nothing.

A value of that protocol holds at most 32,767 bytes, so each problem is an entry of its own. All values are JSON
objects. A reader ignores the fields that it does not know, so that later releases can add some.
"""

import json
from collections.abc import Mapping, Sequence
from enum import StrEnum
from typing import Final, NamedTuple

REPORT_ENTRY: Final = "ottla-problems"
_LOSS_ENTRY: Final = "ottla-losses"
MAX_MESSAGE_LENGTH: Final = 1_500
MAX_GROUP_LENGTH: Final = 1_000
"""JSON needs up to 12 bytes for a character, so these two limits keep an entry below the protocol's limit."""


class LossKind(StrEnum):
    """The kinds of `HealthReport.losses`."""

    JOBS_GIVEN_UP = "jobs-given-up"
    RECORDS_MISSED = "records-missed"


class ReportedProblem(NamedTuple):
    """One problem of a broker. The message, the topic and the group are each None if the client may not see them."""

    kind: str
    """A `ProblemKind` or `LossKind`, or a kind of a later release."""
    is_outage: bool
    since_ms: int
    message: str | None = None
    topic: str | None = None
    partition: int | None = None
    group: str | None = None


class HealthReport(NamedTuple):
    """What one broker tells one client."""

    node_id: int
    problems: Sequence[ReportedProblem]
    omitted: Mapping[str, int]
    """How many further problems of each kind the broker has."""
    offline_brokers: Sequence[int]
    """The brokers that belong to the cluster, but have stopped or lost their lease."""
    is_complete: bool
    """False if the client may see only the problems of its groups."""
    losses: Sequence[ReportedProblem] = ()
    """What groups have lost within the last day. Unlike a problem, a loss is over. Earlier releases report none."""


def encode_report(report: HealthReport) -> dict[str, str]:
    """Return the values of the report's entries by name."""
    summary = report._asdict() | {"problems": len(report.problems), "losses": len(report.losses)}
    entries = {REPORT_ENTRY: json.dumps(summary)}
    for prefix, problems in ((REPORT_ENTRY, report.problems), (_LOSS_ENTRY, report.losses)):
        for number, problem in enumerate(problems):
            entries[f"{prefix}.{number}"] = json.dumps(_shortened(problem)._asdict())
    return entries


def _shortened(problem: ReportedProblem) -> ReportedProblem:
    if problem.message is not None and len(problem.message) > MAX_MESSAGE_LENGTH:
        problem = problem._replace(message=problem.message[:MAX_MESSAGE_LENGTH] + "...")
    if problem.group is not None and len(problem.group) > MAX_GROUP_LENGTH:
        problem = problem._replace(group=None)  # a part of the id could be the id of another group
    return problem


def decode_report(entries: Mapping[str, str]) -> HealthReport | None:
    """Return the report in a broker's entries, or None if there is none."""
    if REPORT_ENTRY not in entries:
        return None
    summary = json.loads(entries[REPORT_ENTRY])
    summary["problems"] = _decode_problems(entries, REPORT_ENTRY, summary["problems"])
    summary["losses"] = _decode_problems(entries, _LOSS_ENTRY, summary.get("losses", 0))
    return HealthReport(*(summary[name] for name in HealthReport._fields))


def _decode_problems(entries: Mapping[str, str], prefix: str, count: int) -> list[ReportedProblem]:
    problems = []
    for number in range(count):
        fields = json.loads(entries[f"{prefix}.{number}"])
        problems.append(ReportedProblem(*(fields[name] for name in ReportedProblem._fields)))
    return problems
