"""The summary of a broker's state that accompanies a failed test."""

from __future__ import annotations

from collections.abc import Callable, Iterable
from typing import Final

from ottla.broker.broker import Broker
from ottla.errors import KafkaError
from ottla.testing.coordinators import describe_group
from ottla.testing.faults.fault import Fault
from ottla.testing.host import BrokerHost
from ottla.testing.topics import describe_topic, user_topics

MAX_LINES: Final = 30
AT_ONCE_HINT: Final = (
    "Hint: a topic was created on first use and, as on Kafka, reported as unknown in that first response. "
    "If your client does not ask again, set ottla.auto.create.topics.at.once=true."
)


def format_report(host: BrokerHost, faults: Iterable[Fault]) -> str:
    sections = {
        "Topics": _query(host, lambda broker: [describe_topic(broker, name) for name in user_topics(broker)]),
        "Groups": _query(host, lambda broker: [describe_group(broker, group) for group in broker.groups.groups()]),
        "Faults": [repr(fault) for fault in faults],
        "Last error responses": host.error_log.lines(),
    }
    if host.topology.stopped:
        sections["Stopped nodes"] = [str(node_id) for node_id in sorted(host.topology.stopped)]
    if host.warning_log.lines:
        sections["Last warnings in the broker's log"] = list(host.warning_log.lines)
    lines = [f"Clock: advanced by {host.clock.offset_seconds:g} s"] if host.clock.offset_seconds else []
    for title, items in sections.items():
        lines.append(f"{title}:" if items else f"{title}: none")
        lines += [f"  {item}" for item in items[:MAX_LINES]]
        if len(items) > MAX_LINES:
            lines.append(f"  and {len(items) - MAX_LINES} more")
    if host.error_log.has_hidden_new_topic:
        lines.append(AT_ONCE_HINT)
    return "\n".join(lines)


def _query(host: BrokerHost, describe: Callable[[Broker], list[str]]) -> list[str]:
    with host.lock:
        try:
            return host.call(describe) if host.is_running else ["unavailable: the broker is stopped"]
        except (KafkaError, OSError) as error:
            return [f"unavailable: {error}"]
