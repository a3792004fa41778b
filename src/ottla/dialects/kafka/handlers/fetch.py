"""Fetch v4 to v18: resolve the session, read or wait, and respond with the record bytes untouched.

Topics are identified by name up to v12 and by id from v13. An incremental response omits unchanged partitions
(KIP-227). There are no follower replicas, so a replica's fetch is rejected. Large requests are processed in steps.
"""

from __future__ import annotations

from collections.abc import Generator
from functools import partial
from typing import Final, final

from ottla.acls import Operation, Resource
from ottla.broker.fetch.fetch_sessions import FetchContext, PartitionKey
from ottla.broker.fetch.plan import FetchEntry, FetchPlan
from ottla.broker.partition import PartitionRead, unknown_read
from ottla.broker.runtime.purgatory import Waiting
from ottla.broker.runtime.time_slices import Steps
from ottla.dialects.kafka.errors import error_code
from ottla.dialects.kafka.handlers.fetch_encoding import TOPIC_IDS_FROM_VERSION, TopicsEncoder
from ottla.dialects.kafka.responses import ITEMS_PER_STEP, DeferredResponse, RequestContext, Settled
from ottla.errors import (
    InvalidFetchSessionEpoch,
    InvalidRequest,
    KafkaError,
    TopicAuthorizationFailed,
)
from ottla.model import NO_LEADER_EPOCH, IsolationLevel, TopicId
from ottla.protocol.flat.fetch import new_fetch_response
from ottla.protocol.messages.fetch import FetchPartition, FetchRequest, FetchResponse, FetchTopic, ForgottenTopic

REPLICA_STATE_FROM_VERSION: Final = 15
ERROR_FROM_VERSION: Final = 7

CONSUMER_REPLICA_ID: Final = -1
PARTITIONS_PER_STEP: Final = 256

Requested = dict[PartitionKey, FetchEntry]
"""The partitions of a request. For a duplicate, the last values apply at the first position."""

_ISOLATION_LEVELS: Final = [IsolationLevel.READ_UNCOMMITTED, IsolationLevel.READ_COMMITTED]
"""Indexed by wire value."""


def handle(request: FetchRequest, context: RequestContext) -> Settled | Steps[Settled]:
    if context.is_long:
        return _handle_in_steps(request, context)
    requested: Requested = {}
    for topic in request.topics:
        _add_entries(topic, topic.partitions, requested, context)
    return _fetch(request, context, requested)


def _handle_in_steps(request: FetchRequest, context: RequestContext) -> Steps[Settled]:
    requested: Requested = {}
    count = 0
    for topic in request.topics:
        for start in range(0, len(topic.partitions), PARTITIONS_PER_STEP):
            partitions = topic.partitions[start : start + PARTITIONS_PER_STEP]
            _add_entries(topic, partitions, requested, context)
            count += len(partitions)
            if count >= PARTITIONS_PER_STEP:
                count = 0
                yield
    result = _fetch(request, context, requested)
    return (yield from result) if isinstance(result, Generator) else result


def _fetch(request: FetchRequest, context: RequestContext, requested: Requested) -> Settled | Steps[Settled]:
    broker = context.broker
    uses_topic_ids = context.api_version >= TOPIC_IDS_FROM_VERSION
    try:
        fetch_context = broker.fetch_sessions.resume(
            request.session_id,
            request.session_epoch,
            requested,
            _forgotten(request.forgotten_topics_data, uses_topic_ids),
            uses_topic_ids=uses_topic_ids,
        )
    except KafkaError as error:
        return FetchResponse(error_code=error_code(error))
    isolation_level = request.isolation_level
    if not 0 <= isolation_level < len(_ISOLATION_LEVELS):
        return _rejected(InvalidRequest(), requested, context.api_version)
    session = fetch_context.session
    plan = FetchPlan(
        list(requested.values()),
        request.max_wait_ms,
        request.min_bytes,
        request.max_bytes,
        _ISOLATION_LEVELS[isolation_level],
        is_follower=_replica_id(request, context) > CONSUMER_REPLICA_ID,
        tracker=None if session is None else session.tracker,
    )
    if context.authorizer is not None:
        plan.deny = partial(_denial, context, plan.is_follower)
        plan.deny_version = (context.authorizer.version, context.principal, context.peer.host)
    if context.quota is not None:
        plan.max_bytes = context.quota.limit_fetch(plan.max_bytes)
    fetch = _Fetch(context, plan, fetch_context)
    return fetch.run_in_steps() if plan.is_long else fetch.run()


def _denial(context: RequestContext, is_follower: bool, entry: FetchEntry) -> KafkaError | None:
    """Called before every read, so revoking a permission also affects sessions and fetches that are waiting."""
    if is_follower:
        is_allowed = context.allows(Operation.CLUSTER_ACTION, Resource.CLUSTER)
    else:
        is_allowed = entry.topic is None or context.allows(Operation.READ, Resource.TOPIC, entry.topic)
    return None if is_allowed else TopicAuthorizationFailed()


@final
class _Fetch:
    """One request in progress."""

    __slots__ = ("_api_version", "_broker", "_context", "_deferred", "_plan", "_quota")

    def __init__(self, request: RequestContext, plan: FetchPlan, context: FetchContext) -> None:
        self._broker = request.broker
        self._quota = request.quota
        self._plan = plan
        self._context = context
        self._api_version = request.api_version
        self._deferred = DeferredResponse()

    def run(self) -> Settled:
        result = self._broker.fetch(self._plan, self._complete)
        return self._respond(result) if isinstance(result, list) else self._defer(result)

    def run_in_steps(self) -> Steps[Settled]:
        result = yield from self._broker.fetch_in_steps(self._plan, self._resume)
        if isinstance(result, list):
            return (yield from self._respond_in_steps(result))
        return self._defer(result)

    def _defer(self, waiting: Waiting[FetchPlan]) -> DeferredResponse:
        self._deferred.cancel = waiting.cancel
        self._deferred.finish_now = waiting.finish_now
        return self._deferred

    def _complete(self, reads: list[PartitionRead]) -> None:
        self._deferred.complete(self._respond(reads))

    def _resume(self) -> None:
        self._deferred.continue_with(self._complete_in_steps())

    def _complete_in_steps(self) -> Steps[Settled]:
        reads = yield from self._broker.read_in_steps(self._plan)
        return (yield from self._respond_in_steps(reads))

    def _respond(self, reads: list[PartitionRead]) -> FetchResponse:
        empty = self._discard(reads)
        if empty is not None:
            return empty
        return self._response(self._select(reads))

    def _respond_in_steps(self, reads: list[PartitionRead]) -> Steps[FetchResponse]:
        empty = self._discard(reads)
        if empty is not None:
            return empty
        encoder = self._select(reads)
        while encoder.write(ITEMS_PER_STEP):
            yield
        return self._response(encoder)

    def _response(self, encoder: TopicsEncoder) -> FetchResponse:
        return new_fetch_response(session_id=self._context.session_id, responses=encoder.finish())

    def _discard(self, reads: list[PartitionRead]) -> FetchResponse | None:
        """Return an empty response if the client has sent its next request already or is over its quota.

        The reads are then released without being recorded as sent.
        """
        if self._context.is_overtaken:
            response = FetchResponse(error_code=InvalidFetchSessionEpoch.code, session_id=self._context.session_id)
        elif self._quota is not None and not self._quota.admit_fetch(sum(read.size_bytes for read in reads)):
            response = FetchResponse(session_id=self._broker.fetch_sessions.discard_response(self._context))
        else:
            return None
        for read in reads:
            read.release()
        return response

    def _select(self, reads: list[PartitionRead]) -> TopicsEncoder:
        """Choose the partitions of the response: in the plan's order, with unknown partitions last, as in Kafka."""
        entries = self._plan.entries
        chosen_entries: list[FetchEntry] = []
        chosen_reads: list[PartitionRead] = []
        for is_unknown in (False, True):
            for index in range(len(reads)):
                read = reads[index]
                if read.is_unknown == is_unknown and self._context.include(entries[index], read):
                    chosen_entries.append(entries[index])
                    chosen_reads.append(read)
                    if read.size_bytes and read.source is not None:
                        read.source.fetched_bytes += read.size_bytes
        return TopicsEncoder(chosen_entries, chosen_reads, self._api_version)


def _rejected(error: KafkaError, requested: Requested, api_version: int) -> FetchResponse:
    """Reject a whole request. Versions without a top-level error code report the error for each partition."""
    if api_version >= ERROR_FROM_VERSION:
        return FetchResponse(error_code=error_code(error))
    reads = [unknown_read(error)] * len(requested)
    return FetchResponse(responses=TopicsEncoder(list(requested.values()), reads, api_version).finish())


def _add_entries(
    topic: FetchTopic, partitions: list[FetchPartition], requested: Requested, context: RequestContext
) -> None:
    """Add some of a topic's partitions to `requested`. Unlike in other APIs, any negative epoch means no epoch."""
    uses_topic_ids = context.api_version >= TOPIC_IDS_FROM_VERSION
    topic_id = TopicId(topic.topic_id)
    name = context.broker.topic_name(topic_id) if uses_topic_ids else topic.topic
    topic_key: TopicId | str = topic_id if uses_topic_ids else topic.topic
    for partition in partitions:
        number = partition.partition
        requested[topic_key, number] = FetchEntry(
            name,
            topic_id,
            number,
            partition.fetch_offset,
            partition.partition_max_bytes,
            max(partition.current_leader_epoch, NO_LEADER_EPOCH),
            max(partition.last_fetched_epoch, NO_LEADER_EPOCH),
        )


def _forgotten(topics: list[ForgottenTopic], uses_topic_ids: bool) -> list[PartitionKey]:
    return [
        (TopicId(topic.topic_id) if uses_topic_ids else topic.topic, partition)
        for topic in topics
        for partition in topic.partitions
    ]


def _replica_id(request: FetchRequest, context: RequestContext) -> int:
    if context.api_version >= REPLICA_STATE_FROM_VERSION:
        return request.replica_state.replica_id
    return request.replica_id
