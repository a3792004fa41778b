"""Follows what each consumer has been assigned, has fetched and has committed, for the report of a failure.

A member names its group when it joins and commits, but not when it fetches, and many clients share a default client id
such as `rdkafka`. So when a connection first fetches a partition, the log looks for a member that has this client id
and this partition, and that no other connection fetches for. If there is exactly one, the fetches are that member's.
Otherwise the connection is shown as a consumer of its own, as it is for a consumer without a group.

A run of `ottla run` may see thousands of consumers. So a new one replaces those that have ended and had the same client
id and group, and only the latest `MAX_CONSUMERS` are kept.
"""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from typing import Any, Final

from ottla.common.clock import real_monotonic
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.fetch import FetchRequest, FetchResponse
from ottla.common.protocol.primitives import DecodeError
from ottla.errors import FencedLeaderEpoch, NotLeaderOrFollower
from ottla.model import TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.entries import topic_of
from ottla.server.dialects.kafka.handlers.fetch_encoding import fetched_partitions
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.testing.backend.coordinators import is_member
lazy from ottla.server.broker.groups.consumer.classic_codec import decode_assignment
lazy from ottla.server.broker.groups.group_topics import GroupTopics

MAX_CONSUMERS: Final = 100

_HEARTBEATS: Final = (ApiKey.CONSUMER_GROUP_HEARTBEAT, ApiKey.SHARE_GROUP_HEARTBEAT)
_COMMITS: Final = (ApiKey.OFFSET_COMMIT, ApiKey.TXN_OFFSET_COMMIT)
_ACKNOWLEDGEMENTS: Final = (ApiKey.SHARE_FETCH, ApiKey.SHARE_ACKNOWLEDGE)
_OF_MEMBERS: Final = frozenset(
    {ApiKey.JOIN_GROUP, ApiKey.SYNC_GROUP, ApiKey.HEARTBEAT, *_HEARTBEATS, *_COMMITS, *_ACKNOWLEDGEMENTS}
)
"""The requests that have the fields `group_id` and `member_id`."""


@dataclass(slots=True)
class Progress:
    """One consumer's work on one partition."""

    started_at: int | None = None
    """The offset of its first fetch."""
    fetch_offset: int = 0
    fetched_bytes: int = 0
    """What it has received from `fetch_offset` on. Only a report works out at which offset these bytes end."""
    committed: int | None = None
    commit_api: int = ApiKey.OFFSET_COMMIT


@dataclass(slots=True, eq=False)
class Consumer:
    """A member of a group or, without `group_id`, a connection that fetches."""

    client_id: str
    group_id: str | None = None
    member_id: str = ""
    partitions: dict[TopicPartition, Progress] = field(default_factory=dict)
    connections: set[RequestContext] = field(default_factory=set)
    """The open connections on which it has sent a request."""
    last_api: int = ApiKey.FETCH
    last_request_at: float = 0.0

    def has_left(self, broker: Broker) -> bool:
        return self.group_id is not None and not is_member(broker, self.group_id, self.member_id)

    def has_ended(self, broker: Broker) -> bool:
        return not self.connections or self.has_left(broker)

    def note_request(self, exchange: Exchange) -> None:
        self.connections.add(exchange.context)
        self.last_api = exchange.header.api_key
        self.last_request_at = real_monotonic()


class ConsumerLog(Interceptor):
    """Must be attached before the faults, so that it sees responses as the client does."""

    def __init__(self) -> None:
        self._consumers: dict[tuple[str, str] | RequestContext, Consumer] = {}
        """Members by their group and member ids, and other consumers by their connections."""
        self._fetchers: dict[RequestContext, dict[TopicPartition, Consumer]] = {}
        """For whom each open connection fetches each partition."""

    def clear(self) -> None:
        self._consumers.clear()
        self._fetchers.clear()

    def consumers(self) -> list[Consumer]:
        """Return the consumers, beginning with the one that has sent the latest request."""
        return sorted(self._consumers.values(), key=lambda consumer: -consumer.last_request_at)

    def allows_fast_path(self, context: RequestContext) -> bool:
        return True

    def on_disconnect(self, context: RequestContext) -> None:
        self._fetchers.pop(context, None)
        for consumer in self._consumers.values():
            consumer.connections.discard(context)

    def on_request(self, exchange: Exchange) -> None:
        request: Any = exchange.request
        if exchange.header.api_key == ApiKey.FETCH:
            self._on_fetch(exchange, request)
        elif exchange.header.api_key in _OF_MEMBERS:
            member = self._consumers.get((request.group_id, request.member_id))
            if member is not None:
                member.note_request(exchange)

    def on_response(self, exchange: Exchange, response: Any) -> None:
        api = exchange.header.api_key
        request: Any = exchange.request
        error_code = getattr(response, "error_code", 0)
        if error_code or exchange.context.is_disconnected:
            return
        if api == ApiKey.FETCH:
            self._on_fetched(exchange, response)
        elif api in _COMMITS:
            self._on_committed(exchange, request, response)
        elif api in _ACKNOWLEDGEMENTS:
            self._on_share_response(exchange, request, response)
        elif api == ApiKey.SYNC_GROUP:
            with suppress(DecodeError):  # the group is not one of consumers
                decoded = decode_assignment(response.assignment, GroupTopics(exchange.context.broker.image))
                self._on_assigned(exchange, request.group_id, request.member_id, decoded)
        elif api in _HEARTBEATS and response.assignment is not None and response.member_epoch > 0:
            topics = response.assignment.topic_partitions
            assigned = [(topic.topic_id, number) for topic in topics for number in topic.partitions]
            self._on_assigned(exchange, request.group_id, response.member_id or request.member_id, assigned)

    def _add(self, key: tuple[str, str] | RequestContext, new: Consumer, broker: Broker) -> Consumer:
        for old_key, old in list(self._consumers.items()):
            if (old.client_id, old.group_id) == (new.client_id, new.group_id) and old.has_ended(broker):
                del self._consumers[old_key]
        if len(self._consumers) >= MAX_CONSUMERS:
            del self._consumers[min(self._consumers, key=lambda key: self._consumers[key].last_request_at)]
        self._consumers[key] = new
        return new

    # -- assignments --

    def _on_assigned(
        self, exchange: Exchange, group_id: str, member_id: str, assigned: Iterable[tuple[bytes, int]]
    ) -> None:
        broker, key = exchange.context.broker, (group_id, member_id)
        member = self._consumers.get(key) or self._take_rejoined(exchange.context, group_id)
        if member is None:
            member = self._add(key, Consumer(exchange.header.client_id or "", group_id), broker)
        member.member_id = member_id
        self._consumers[key] = member
        member.note_request(exchange)
        partitions = [TopicPartition(broker.topic_name(topic_id) or "", number) for topic_id, number in assigned]
        gained = set(partitions).difference(member.partitions)
        member.partitions = {one: member.partitions.get(one) or Progress() for one in partitions}
        for fetched in self._fetchers.values():  # the previous owners' connections no longer fetch these for the group
            for partition in gained.intersection(fetched):
                if fetched[partition].group_id == group_id:
                    del fetched[partition]

    def _take_rejoined(self, context: RequestContext, group_id: str) -> Consumer | None:
        """Remove and return the former member that has used this connection. It has joined again with a new id."""
        for key, consumer in self._consumers.items():
            if consumer.group_id == group_id and context in consumer.connections and consumer.has_left(context.broker):
                return self._consumers.pop(key)
        return None

    # -- fetches --

    def _on_fetch(self, exchange: Exchange, request: FetchRequest) -> None:
        fetched = self._fetchers.setdefault(exchange.context, {})
        consumers = set()
        for partition, offset in _fetch_offsets(request, exchange.context.broker).items():
            if partition not in fetched:
                fetched[partition] = self._find_fetcher(exchange, partition)
            consumers.add(fetched[partition])
            if (progress := fetched[partition].partitions.get(partition)) is not None:
                if progress.started_at is None:
                    progress.started_at = offset
                progress.fetch_offset, progress.fetched_bytes = offset, 0
        for consumer in consumers:
            consumer.note_request(exchange)

    def _find_fetcher(self, exchange: Exchange, partition: TopicPartition) -> Consumer:
        """Return the consumer for whom a connection has begun to fetch a partition."""
        context, client_id = exchange.context, exchange.header.client_id or ""
        taken = {fetched.get(partition) for fetched in self._fetchers.values()}
        members = [
            one
            for one in self._owners(partition, context.broker)
            if one.group_id is not None and one.client_id == client_id and one not in taken
        ]
        if len(members) == 1:
            return members[0]
        consumer = self._consumers.get(context) or self._add(context, Consumer(client_id), context.broker)
        consumer.note_request(exchange)
        consumer.partitions.setdefault(partition, Progress())
        return consumer

    def _owners(self, partition: TopicPartition, broker: Broker) -> list[Consumer]:
        return [one for one in self._consumers.values() if partition in one.partitions and not one.has_ended(broker)]

    def _on_fetched(self, exchange: Exchange, response: FetchResponse) -> None:
        fetched = self._fetchers.get(exchange.context, {})
        for entry, read in fetched_partitions(response):
            partition = TopicPartition(entry.topic or "", entry.partition)
            if partition in fetched and (progress := fetched[partition].partitions.get(partition)) is not None:
                progress.fetched_bytes = read.size_bytes
            if isinstance(read.error, NotLeaderOrFollower | FencedLeaderEpoch):  # another connection takes over
                fetched.pop(partition, None)

    # -- commits --

    def _on_committed(self, exchange: Exchange, request: Any, response: Any) -> None:
        broker = exchange.context.broker
        accepted = {partition for partition, result in _entries(response.topics, broker) if not result.error_code}
        for partition, entry in _entries(request.topics, broker):
            if partition in accepted and (consumer := self._find_committer(exchange, request, partition)):
                progress = consumer.partitions.setdefault(partition, Progress())
                progress.committed, progress.commit_api = entry.committed_offset, exchange.header.api_key

    def _find_committer(self, exchange: Exchange, request: Any, partition: TopicPartition) -> Consumer | None:
        """A commit names no member if the consumer assigns itself partitions, or in an old client's transaction."""
        if (member := self._consumers.get((request.group_id, request.member_id))) is not None:
            return member
        client_id = exchange.header.client_id or ""
        candidates = [
            one
            for one in self._owners(partition, exchange.context.broker)
            if one.group_id == request.group_id or (one.group_id is None and one.client_id == client_id)
        ]
        return candidates[0] if len(candidates) == 1 else None

    def _on_share_response(self, exchange: Exchange, request: Any, response: Any) -> None:
        """A member of a share group has no position. It is handed ranges of offsets, and acknowledges them."""
        broker, member = exchange.context.broker, self._consumers.get((request.group_id, request.member_id))
        if member is None:
            return
        acknowledged = {
            partition: entry.acknowledgement_batches for partition, entry in _entries(request.topics, broker)
        }
        for partition, result in _entries(response.responses, broker):
            progress = member.partitions.get(partition)
            if progress is None or result.error_code:
                continue
            if acknowledged.get(partition) and not getattr(result, "acknowledge_error_code", 0):
                progress.committed = acknowledged[partition][-1].last_offset + 1
                progress.commit_api = ApiKey.SHARE_ACKNOWLEDGE
            for acquired in getattr(result, "acquired_records", ()):
                if progress.started_at is None:
                    progress.started_at = acquired.first_offset
                progress.fetch_offset = acquired.last_offset + 1


def _fetch_offsets(request: FetchRequest, broker: Broker) -> dict[TopicPartition, int]:
    """Return where a request reads each partition. In a fetch session, it lists only those that have changed."""
    offsets = {}
    if request.session_epoch > 0 and (session := broker.fetch_sessions.find(request.session_id)) is not None:
        offsets = {
            TopicPartition(entry.topic, entry.partition): entry.fetch_offset
            for entry in session.entries.values()
            if entry.topic
        }
    for forgotten in request.forgotten_topics_data:
        for number in forgotten.partitions:
            offsets.pop(TopicPartition(topic_of(forgotten, broker) or "", number), None)
    for topic in request.topics:
        if name := topic.topic or broker.topic_name(topic.topic_id):
            for entry in topic.partitions:
                offsets[TopicPartition(name, entry.partition)] = entry.fetch_offset
    return offsets


def _entries(topics: Iterable[Any], broker: Broker) -> Iterator[tuple[TopicPartition, Any]]:
    """Yield the entry of each partition in a message about commits or acknowledgements."""
    for topic in topics:
        name = topic_of(topic, broker) or ""
        for entry in topic.partitions:
            yield TopicPartition(name, entry.partition_index), entry
