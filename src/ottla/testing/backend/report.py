"""What a test broker reports after a failed test, or after a failed command of `ottla run`."""

from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence
from functools import partial
from typing import Final

from ottla.errors import KafkaError
from ottla.server.broker.broker import Broker
from ottla.testing.backend.consumer_report import describe_consumers
from ottla.testing.backend.error_log import ErrorLog
from ottla.testing.backend.host import BrokerHost
from ottla.testing.backend.lag import describe_group
from ottla.testing.backend.topics import describe_topic, user_topics
from ottla.testing.faults.fault import Fault

MAX_ITEMS: Final = 30
AT_ONCE_HINT: Final = (
    "Hint: a topic was created on first use and, as on Kafka, reported as unknown in that first response. "
    "If your client does not ask again, set ottla.auto.create.topics.at.once=true."
)


def format_report(host: BrokerHost, faults: Iterable[Fault]) -> str:
    """Describe the broker's state, its errors and its warnings."""
    state = {
        "Topics": _query(host, lambda broker: [describe_topic(broker, name) for name in user_topics(broker)]),
        "Groups": _query(host, partial(_describe_groups, host)),
        "Consumers": _query(host, partial(describe_consumers, host.consumer_log)),
        "Faults": [repr(fault) for fault in faults],
    }
    if host.topology.stopped:
        state["Stopped nodes"] = [str(node_id) for node_id in sorted(host.topology.stopped)]
    lines = list(_format_sections({"Disturbances": host.disturbances.describe()})) if host.disturbances.armed else []
    if host.clock.offset_seconds:
        lines.append(f"Clock: advanced by {host.clock.offset_seconds:.12g} s")
    lines += _format_sections(state)
    lines += _describe_errors(host.error_log) or ["Last error responses: none"]
    if warnings := list(host.warning_log.lines):
        lines += _format_sections({"Last warnings in the broker's log": warnings})
    return "\n".join(lines)


def describe_clients(host: BrokerHost) -> list[str]:
    """Return the lines about consumers and errors; none if there were neither."""
    consumers = _query(host, partial(describe_consumers, host.consumer_log))
    lines = list(_format_sections({"Consumers": consumers})) if consumers else []
    return lines + _describe_errors(host.error_log)


def _describe_groups(host: BrokerHost, broker: Broker) -> list[str]:
    return [describe_group(host.last_subscriptions, group, broker) for group in broker.groups.groups()]


def _describe_errors(log: ErrorLog) -> list[str]:
    """Return the lines that say what the broker has refused its clients; none if it has refused nothing."""
    sections = {
        "Refused logins": log.refused_logins.lines(),
        "Connections that the broker closed": log.closed_connections.lines(),
        "Last error responses": log.error_responses.lines(),
    }
    lines = list(_format_sections({title: items for title, items in sections.items() if items}))
    if log.has_hidden_new_topic:
        lines.append(AT_ONCE_HINT)
    return lines


def _format_sections(sections: Mapping[str, Sequence[str]]) -> Iterator[str]:
    for title, items in sections.items():
        yield f"{title}:" if items else f"{title}: none"
        yield from (f"  {line}" for item in items[:MAX_ITEMS] for line in item.split("\n"))
        if len(items) > MAX_ITEMS:
            yield f"  and {len(items) - MAX_ITEMS} more"


def _query(host: BrokerHost, describe: Callable[[Broker], list[str]]) -> list[str]:
    with host.lock:
        try:
            return host.call(describe) if host.is_running else ["unavailable: the broker is stopped"]
        except (KafkaError, OSError) as error:
            return [f"unavailable: {error}"]
