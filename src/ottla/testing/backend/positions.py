"""Follows how members find their positions, so that none misses a record produced after `wait_for_stable_group`.

A member that is assigned a partition sends OffsetFetch and, without a usable committed offset, ListOffsets. Only the
first names the group, so one rule relates them: a request is the member's if it carries the member's client id, but
under a library's default id, which a lag monitor would share, the OffsetFetch must also use the member's connection.

A member that does not poll, or reuses a position, sends neither. After two seconds, the ends of its partitions are
therefore marked, and its later ListOffsets gets those.
"""

from contextlib import suppress
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple

from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.fetch import FetchRequest
from ottla.common.protocol.messages.list_offsets import ListOffsetsRequest, ListOffsetsResponse
from ottla.common.protocol.messages.offset_fetch import OffsetFetchRequest
from ottla.common.protocol.primitives import DecodeError
from ottla.common.protocol.schema import Message
from ottla.model import LATEST_TIMESTAMP, TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.storage_interface import LogOffsets
from ottla.testing.backend.coordinators import share_state, unmatched_topics
from ottla.testing.backend.topics import get_partitions, user_topics
from ottla.testing.faults.groups import part_for_group, request_groups
from ottla.testing.faults.targets import request_targets
lazy from ottla.server.broker.groups.assignors import Assignment, TopicIdPartition
lazy from ottla.server.broker.groups.classic.group import ClassicGroup
lazy from ottla.server.broker.groups.consumer.classic_codec import (
    decode_assignment,
    decode_subscription,
    owned_partitions,
)
lazy from ottla.server.broker.groups.consumer.group import ConsumerGroup
lazy from ottla.server.broker.groups.group import Group
lazy from ottla.server.broker.groups.group_topics import GroupTopics
lazy from ottla.server.broker.groups.share.group import ShareGroup

_MEMBER_APIS: Final = (ApiKey.SYNC_GROUP, ApiKey.HEARTBEAT, ApiKey.CONSUMER_GROUP_HEARTBEAT)
_DEFAULT_CLIENT_IDS: Final = ("rdkafka", "aiokafka-", "kafka-python-")
"""Prefixes, for libraries that send OffsetFetch on the connection of their heartbeats. Others, like Ottla's, do not.

Do not extend this list. A test that runs a monitor of another library gives it a client id of its own.
"""


class _Committed(Enum):
    NOTHING = auto()
    USABLE = auto()
    OUT_OF_RANGE = auto()


class _MemberTenure(NamedTuple):
    """A member's ownership of a partition, from the epoch or generation in which it was assigned."""

    member_id: str
    client_id: str
    epoch: int
    is_retained: bool = False
    """Whether a classic member kept the partition, and so its position, through the last rebalance."""

    def continues(self, earlier: _MemberTenure) -> bool:
        return self.member_id == earlier.member_id and (self.is_retained or self.epoch == earlier.epoch)


@dataclass(slots=True)
class _Lookup:
    """A member has requested its committed offset."""

    tenure: _MemberTenure
    is_complete: bool
    connections: set[RequestContext] = field(default_factory=set)
    """Those on which its client id has since listed an offset."""


class _Mark(NamedTuple):
    """The end of a partition when a wait returned, for the members of that time."""

    offsets: LogOffsets
    member_ids: frozenset[str]


class Positions(Interceptor):
    """Must be attached before the faults, so that it sees responses as the client does."""

    def __init__(self) -> None:
        self._lookups: dict[TopicPartition, dict[str, _Lookup]] = {}
        self._marks: dict[TopicPartition, dict[str, _Mark]] = {}
        """Both are by partition and group id."""
        self._memberships: dict[RequestContext, set[str]] = {}
        """The groups of which each connection has acted as a member."""

    def clear(self) -> None:
        self._lookups.clear()
        self._marks.clear()
        self._memberships.clear()

    def missing(self, broker: Broker, group: Group) -> list[TopicPartition]:
        """Return the subscribed partitions on which a stable group could still miss a new record."""
        if isinstance(group, ShareGroup):
            topics = group.subscribed_topics().intersection(user_topics(broker))
            partitions = [one for name in topics for one in get_partitions(broker, name)]
            return [one.topic_partition for one in partitions if share_state(broker, group, one).start_offset < 0]
        if not isinstance(group, ClassicGroup | ConsumerGroup):
            return []
        tenures, unmatched = _tenures(broker, group), unmatched_topics(broker, group)
        return [
            one.topic_partition
            for name in user_topics(broker)
            if name in unmatched or group.is_subscribed_to(name)
            for one in get_partitions(broker, name)
            if not self._is_settled(group, one.topic_partition, tenures.get(one.topic_partition))
        ]

    def mark(self, broker: Broker, group: Group) -> None:
        """Have members without a position find the present ends of their partitions as the latest offsets."""
        for partition in self.missing(broker, group):
            mark = _Mark(broker.partition(*partition).offsets(), frozenset(group.members))
            self._marks.setdefault(partition, {})[group.group_id] = mark

    def _is_settled(self, group: Group, partition: TopicPartition, tenure: _MemberTenure | None) -> bool:
        lookup = self._lookups.get(partition, {}).get(group.group_id)
        if tenure is not None and lookup is not None and lookup.is_complete and tenure.continues(lookup.tenure):
            return True
        owners = group.members if tenure is None else [tenure.member_id]  # the group may not know a new topic yet
        return all(self._mark_of(group.group_id, partition, member_id) for member_id in owners)

    def _mark_of(self, group_id: str, partition: TopicPartition, member_id: str) -> _Mark | None:
        mark = self._marks.get(partition, {}).get(group_id)
        return mark if mark is not None and member_id in mark.member_ids else None

    # -- requests --

    def on_request(self, exchange: Exchange) -> None:
        request, broker = exchange.request, exchange.context.broker
        if request is not None and exchange.header.api_key in _MEMBER_APIS:
            self._memberships.setdefault(exchange.context, set()).update(request_groups(request))
        elif isinstance(request, OffsetFetchRequest):
            group_ids = request_groups(request)
            if (exchange.header.client_id or "").startswith(_DEFAULT_CLIENT_IDS):
                group_ids &= self._memberships.get(exchange.context, set())
            for group in broker.groups.groups():
                if group.group_id in group_ids:
                    self._on_offset_fetch(exchange, part_for_group(request, group.group_id), group)
        elif isinstance(request, FetchRequest) and any(self._marks.values()):
            self._on_fetch(exchange, request)

    def on_disconnect(self, context: RequestContext) -> None:
        self._memberships.pop(context, None)

    def _on_offset_fetch(self, exchange: Exchange, request: Message, group: Group) -> None:
        broker = exchange.context.broker
        tenures = _tenures(broker, group)
        for partition in tenures.keys() & request_targets(request, broker):
            lookups, tenure = self._lookups.setdefault(partition, {}), tenures[partition]
            known = lookups.get(group.group_id)
            if _is_from(exchange, tenure) and (known is None or not tenure.continues(known.tenure)):
                is_complete = _committed(broker, group.group_id, partition) is _Committed.USABLE
                lookups[group.group_id] = _Lookup(tenure, is_complete)

    def _on_fetch(self, exchange: Exchange, request: Message) -> None:
        """A member that fetches has a position, perhaps from a seek. Its later ListOffsets must get the true end."""
        broker = exchange.context.broker
        marked = [one for one in self._marks.keys() & request_targets(request, broker) if self._marks[one]]
        if not marked:
            return
        by_group = {group.group_id: _tenures(broker, group) for group in broker.groups.groups()}
        for partition in marked:
            owners = {group_id: tenures.get(partition) for group_id, tenures in by_group.items()}
            candidates = [(group_id, one) for group_id, one in owners.items() if one and _is_from(exchange, one)]
            if len(candidates) == 1 and _committed(broker, candidates[0][0], partition) is not _Committed.OUT_OF_RANGE:
                self._complete(partition, *candidates[0])

    def _complete(self, partition: TopicPartition, group_id: str, tenure: _MemberTenure) -> None:
        self._lookups.setdefault(partition, {})[group_id] = _Lookup(tenure, is_complete=True)
        self._marks.get(partition, {}).pop(group_id, None)

    def on_response(self, exchange: Exchange, response: Message | None) -> None:
        request = exchange.request
        if not isinstance(request, ListOffsetsRequest) or not isinstance(response, ListOffsetsResponse):
            return
        timestamps = {(t.name, one.partition_index): one.timestamp for t in request.topics for one in t.partitions}
        for topic in response.topics:
            for result in topic.partitions:
                if result.error_code or exchange.drops_response:
                    continue
                partition = TopicPartition(topic.name, result.partition_index)
                for offsets, _ in self._on_offset_listed(exchange, partition):
                    if timestamps.get(partition) == LATEST_TIMESTAMP:
                        end = offsets.last_stable_offset if request.isolation_level else offsets.high_watermark
                        result.offset = min(result.offset, end)

    def _on_offset_listed(self, exchange: Exchange, partition: TopicPartition) -> list[_Mark]:
        """Return the marks that apply. Groups that share a client id are complete only once all can have listed."""
        broker, waiting = exchange.context.broker, {}
        for group_id, lookup in self._lookups.get(partition, {}).items():
            is_expected = not lookup.is_complete and _is_from(exchange, lookup.tenure)
            if is_expected and _still_holds(broker, broker.groups.find(group_id), partition, lookup.tenure):
                lookup.connections.add(exchange.context)
                waiting[group_id] = lookup
        marks = [self._mark_of(group_id, partition, lookup.tenure.member_id) for group_id, lookup in waiting.items()]
        if len(set().union(*(lookup.connections for lookup in waiting.values()))) >= len(waiting):
            for group_id, lookup in waiting.items():
                self._complete(partition, group_id, lookup.tenure)
        return list(filter(None, marks))


def _is_from(exchange: Exchange, tenure: _MemberTenure) -> bool:
    return (exchange.header.client_id or "") == tenure.client_id


def _committed(broker: Broker, group_id: str, partition: TopicPartition) -> _Committed:
    committed = broker.groups.committed_offsets(group_id).get(partition.topic, {}).get(partition.partition)
    if committed is None or committed.offset < 0:
        return _Committed.NOTHING
    offsets = broker.partition(*partition).offsets()
    is_usable = offsets.log_start_offset <= committed.offset <= offsets.high_watermark
    return _Committed.USABLE if is_usable else _Committed.OUT_OF_RANGE


def _still_holds(broker: Broker, group: Group | None, partition: TopicPartition, tenure: _MemberTenure) -> bool:
    """Avoids `_tenures` where it can, because librdkafka sends one ListOffsets request per partition."""
    if group is None or tenure.member_id not in group.members:
        return False
    if isinstance(group, ConsumerGroup):
        topic, assigned = broker.image.topic(partition.topic), group.members[tenure.member_id].assigned
        return topic is not None and assigned.get(TopicIdPartition(topic.topic_id, partition.partition)) == tenure.epoch
    if isinstance(group, ClassicGroup) and group.generation_id == tenure.epoch:
        return True
    current = _tenures(broker, group).get(partition)
    return current is not None and current.continues(tenure)


def _tenures(broker: Broker, group: Group) -> dict[TopicPartition, _MemberTenure]:
    """Return the owners of the existing partitions."""
    topics = GroupTopics(broker.image)
    by_id: dict[TopicIdPartition, _MemberTenure] = {}
    if isinstance(group, ConsumerGroup):
        for member in group.members.values():
            by_id |= {
                one: _MemberTenure(member.member_id, member.client_id, since) for one, since in member.assigned.items()
            }
    elif isinstance(group, ClassicGroup) and group.uses_consumer_protocol:
        for classic in group.members.values():
            kept: Assignment = frozenset()
            with suppress(DecodeError):  # some clients leave out the field with the partitions that they own
                kept = owned_partitions(decode_subscription(classic.metadata(group.protocol_name)), topics)
            with suppress(DecodeError):  # it has no assignment yet
                for one in decode_assignment(classic.assignment, topics):
                    by_id[one] = _MemberTenure(classic.member_id, classic.client_id, group.generation_id, one in kept)
    return {
        TopicPartition(topic.name, number): tenure
        for (topic_id, number), tenure in by_id.items()
        if (topic := broker.image.topic_by_id(topic_id)) is not None and 0 <= number < len(topic.partitions)
    }
