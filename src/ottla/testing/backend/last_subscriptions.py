"""Remembers what each group has subscribed to, so that a test does not take a dead worker for one that has finished.

The coordinator forgets a subscription with its last member. A topic in which that member has committed nothing would
then no longer count towards the group's lag.
"""

from collections.abc import Collection
from typing import Any, Final, NamedTuple

from ottla.common.protocol.apis import ApiKey
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.testing.backend.coordinators import find_group
lazy from ottla.server.broker.groups.classic.group import ClassicGroup
lazy from ottla.server.broker.groups.consumer.group import ConsumerGroup
lazy from ottla.server.broker.groups.consumer.topic_patterns import match_topics
lazy from ottla.server.broker.groups.group import Group
lazy from ottla.server.broker.groups.streams.group import StreamsGroup

_SUBSCRIBING: Final = (ApiKey.JOIN_GROUP, ApiKey.CONSUMER_GROUP_HEARTBEAT, ApiKey.STREAMS_GROUP_HEARTBEAT)
"""A share group needs no help, because it keeps the state of every topic that it has subscribed to."""


class _Subscription(NamedTuple):
    topics: Collection[str] = ()
    patterns: Collection[str] = ()


class LastSubscriptions(Interceptor):
    def __init__(self) -> None:
        self._by_group: dict[str, _Subscription] = {}

    def clear(self) -> None:
        self._by_group.clear()

    def select(self, group_id: str, topics: Collection[str]) -> set[str]:
        """Return those of the topics that the group's last subscription includes."""
        last = self._by_group.get(group_id, _Subscription())
        matches = [match_topics(pattern, topics) for pattern in last.patterns]
        return set(topics).intersection(last.topics).union(*matches)

    def on_response(self, exchange: Exchange, response: Any) -> None:
        request: Any = exchange.request
        if exchange.header.api_key == ApiKey.DELETE_GROUPS:
            for result in response.results:
                if not result.error_code:
                    self._by_group.pop(result.group_id, None)
        elif exchange.header.api_key in _SUBSCRIBING and not response.error_code:
            subscription = _subscription_of(find_group(exchange.context.broker, request.group_id))
            if subscription.topics or subscription.patterns:  # a member that leaves has none
                self._by_group[request.group_id] = subscription


def _subscription_of(group: Group | None) -> _Subscription:
    if isinstance(group, ClassicGroup):
        return _Subscription(group.subscribed_topics or ())
    if isinstance(group, ConsumerGroup):
        return _Subscription(group.subscribed_topics(), group.subscribed_patterns())
    if isinstance(group, StreamsGroup):
        return _Subscription(set(group.topology.readers))
    return _Subscription()
