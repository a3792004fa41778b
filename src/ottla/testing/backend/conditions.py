"""The conditions that a test can wait for. Each returns its result or raises `NotYet`."""

import reprlib
from collections.abc import Callable

from ottla.client.consumer.records import ConsumerRecord
from ottla.errors import GroupIdNotFound, UnknownTopicOrPartition
from ottla.server.broker.broker import Broker
from ottla.testing.backend.coordinators import get_group, members_of, unmatched_topics
from ottla.testing.backend.host import BrokerHost
from ottla.testing.backend.lag import describe_lag, lag
from ottla.testing.backend.last_subscriptions import LastSubscriptions
from ottla.testing.backend.positions import Positions
from ottla.testing.backend.topics import describe_topic, read_topic
from ottla.testing.waiting import NoPositions, NotYet
lazy from ottla.server.broker.groups.consumer.group import ConsumerGroup


def check[T](host: BrokerHost, condition: Callable[[Broker], T]) -> T:
    with host.lock:
        if not host.is_running:
            raise NotYet("a stopped broker")
        try:
            return host.call(condition)
        except (GroupIdNotFound, UnknownTopicOrPartition) as error:
            raise NotYet(str(error)) from None


def has_records(broker: Broker, topic: str, count: int, partition: int | None) -> list[ConsumerRecord]:
    records = read_topic(broker, topic, partition)
    if len(records) < count:
        values = reprlib.repr([record.value for record in records])
        raise NotYet(f"{len(records)}: {values} ({describe_topic(broker, topic)})")
    return records


def is_stable(positions: Positions, group_id: str, count: int | None, is_patient: bool, broker: Broker) -> list[str]:
    group = get_group(broker, group_id)
    members = members_of(group)
    if isinstance(group, ConsumerGroup) and unmatched_topics(broker, group):
        group.is_match_requested = True  # otherwise the next match may be ten seconds away, as long as the whole wait
    if group.state_name != ("Empty" if count == 0 else "Stable") or count not in (None, len(members)):
        raise NotYet(f"state {group.state_name} with {len(members)} member(s): {sorted(members.values())}")
    if members and positions.missing(broker, group):
        if is_patient:
            raise NoPositions("members without positions")
        positions.mark(broker, group)
    return sorted(members)


def has_no_lag(last: LastSubscriptions, group_id: str, topic: str | None, broker: Broker) -> None:
    lags = lag(last, group_id, topic, broker)
    if not lags or any(lags.values()):
        raise NotYet(describe_lag(lags))
