"""Fetch v4 to v18: resolve the session, read or wait, and respond with the record bytes untouched.

Topics are identified by name up to v12 and by id from v13. An incremental response omits unchanged partitions
(KIP-227). There are no follower replicas, so a replica's fetch is rejected. Large or slow ones are processed in steps.
"""

from collections.abc import Generator
from functools import partial
from typing import Final, final

from ottla.acls import Operation, Resource
from ottla.common.protocol.flat.fetch import new_fetch_response
from ottla.common.protocol.messages.fetch import FetchRequest, FetchResponse
from ottla.errors import (
    InvalidFetchSessionEpoch,
    InvalidRequest,
    KafkaError,
    TopicAuthorizationFailed,
)
from ottla.model import IsolationLevel
from ottla.server.broker.fetch.fetch_sessions import FetchContext, PartitionKey
from ottla.server.broker.fetch.passes import FetchPass
from ottla.server.broker.fetch.plan import FetchEntry, FetchPlan
from ottla.server.broker.partition import PartitionRead, unknown_read
from ottla.server.broker.runtime.purgatory import Waiting
from ottla.server.broker.runtime.response_memory import ENTRY_BYTES
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.errors import error_code
from ottla.server.dialects.kafka.handlers.fetch_decoding import CONSUMER_REPLICA_ID, FetchArguments
from ottla.server.dialects.kafka.handlers.fetch_encoding import SESSIONS_FROM_VERSION, TopicsEncoder
from ottla.server.dialects.kafka.responses import (
    ITEMS_PER_STEP,
    DeferredResponse,
    EncodedResponse,
    RequestContext,
    Settled,
)

PARTITIONS_PER_STEP: Final = 256

_ISOLATION_LEVELS: Final = [IsolationLevel.READ_UNCOMMITTED, IsolationLevel.READ_COMMITTED]
"""Indexed by wire value."""


def handle(request: FetchRequest, context: RequestContext) -> Settled | Steps[Settled]:
    arguments = FetchArguments(context.broker, context.api_version)
    arguments.copy_fields(request)
    if context.is_long:
        return _handle_in_steps(request, arguments, context)
    for topic in request.topics:
        arguments.copy_topic(topic, topic.partitions)
    return serve_fetch(arguments, context, None)


def _handle_in_steps(request: FetchRequest, arguments: FetchArguments, context: RequestContext) -> Steps[Settled]:
    count = 0
    for topic in request.topics:
        for start in range(0, len(topic.partitions), PARTITIONS_PER_STEP):
            partitions = topic.partitions[start : start + PARTITIONS_PER_STEP]
            arguments.copy_topic(topic, partitions)
            count += len(partitions)
            if count >= PARTITIONS_PER_STEP:
                count = 0
                yield
    result = serve_fetch(arguments, context, None)
    return (yield from result) if isinstance(result, Generator) else result


def serve_fetch(
    request: FetchArguments, context: RequestContext, correlation_id: int | None
) -> Settled | Steps[Settled]:
    """Handle a request. Pass `correlation_id` if no interceptor needs a message: the response may then be a frame."""
    broker, requested = context.broker, request.requested
    try:
        fetch_context = broker.fetch_sessions.resume(
            request.session_id,
            request.session_epoch,
            requested,
            request.forgotten,
            uses_topic_ids=request.uses_topic_ids,
        )
    except KafkaError as error:
        return FetchResponse(error_code=error_code(error))
    isolation_level = request.isolation_level
    if not 0 <= isolation_level < len(_ISOLATION_LEVELS):
        return _rejected(InvalidRequest(), requested, context.api_version)
    session = fetch_context.session
    context.fetch_session_id = fetch_context.session_id
    plan = FetchPlan(
        list(requested.values()),
        request.max_wait_ms,
        request.min_bytes,
        request.max_bytes,
        _ISOLATION_LEVELS[isolation_level],
        is_follower=request.replica_id > CONSUMER_REPLICA_ID,
        tracker=None if session is None else session.tracker,
    )
    if context.authorizer is not None:
        plan.deny = partial(_denial, context, plan.is_follower)
        plan.deny_version = (context.authorizer.version, context.principal, context.peer.host)
    if context.quota is not None:
        plan.max_bytes = context.quota.limit_fetch(plan.max_bytes)
    fetch = _Fetch(context, plan, fetch_context, correlation_id)
    first = broker.fetches.begin(plan)
    return fetch.run(first) if not plan.is_long and broker.fetches.read_quickly(first) else fetch.run_in_steps(first)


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

    __slots__ = ("_api_version", "_broker", "_context", "_correlation_id", "_deferred", "_plan", "_quota")

    def __init__(
        self, request: RequestContext, plan: FetchPlan, context: FetchContext, correlation_id: int | None
    ) -> None:
        self._correlation_id = correlation_id
        self._broker = request.broker
        self._quota = request.quota
        self._plan = plan
        self._context = context
        self._api_version = request.api_version
        self._deferred = DeferredResponse()

    def run(self, first: FetchPass) -> Settled:
        result = self._broker.fetches.settle(first, self._complete)
        if isinstance(result, list):
            return self._respond(result)
        return self._defer(result)

    def run_in_steps(self, first: FetchPass) -> Steps[Settled]:
        result = yield from self._broker.fetches.fetch_in_steps(first, self._resume)
        if isinstance(result, list):
            return (yield from self._respond_in_steps(result))
        return self._defer(result)

    def _defer(self, waiting: Waiting[FetchPlan]) -> DeferredResponse:
        if not self._plan.has_session:  # sessions have their own limit
            self._deferred.held_bytes = ENTRY_BYTES * len(self._plan.entries)
        self._deferred.cancel = waiting.cancel
        self._deferred.finish_now = waiting.finish_now
        return self._deferred

    def _complete(self, reads: list[PartitionRead]) -> None:
        self._deferred.complete(self._respond(reads))

    def _resume(self) -> None:
        self._deferred.continue_with(self._complete_in_steps())

    def _complete_in_steps(self) -> Steps[Settled]:
        reads = yield from self._broker.fetches.read_in_steps(self._plan)
        return (yield from self._respond_in_steps(reads))

    def _respond(self, reads: list[PartitionRead]) -> FetchResponse | EncodedResponse:
        empty = self._discard(reads)
        if empty is not None:
            return empty
        encoder = self._select(reads)
        if self._correlation_id is None:
            return self._response(encoder)
        return encoder.finish_frame(self._correlation_id, self._context.session_id)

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
        for read in reads:
            if read.size_bytes and read.source is not None:
                read.source.fetched_bytes += read.size_bytes
        entries = self._plan.entries
        if self._context.session is None and not any(read.is_unknown for read in reads):
            return TopicsEncoder(entries, reads, self._api_version)
        chosen_entries: list[FetchEntry] = []
        chosen_reads: list[PartitionRead] = []
        for is_unknown in (False, True):
            for index in range(len(reads)):
                read = reads[index]
                if read.is_unknown == is_unknown and self._context.include(entries[index], read):
                    chosen_entries.append(entries[index])
                    chosen_reads.append(read)
        return TopicsEncoder(chosen_entries, chosen_reads, self._api_version)


def _rejected(error: KafkaError, requested: dict[PartitionKey, FetchEntry], api_version: int) -> FetchResponse:
    """Reject a whole request. Versions without a top-level error code report the error for each partition."""
    if api_version >= SESSIONS_FROM_VERSION:
        return FetchResponse(error_code=error_code(error))
    reads = [unknown_read(error)] * len(requested)
    return FetchResponse(responses=TopicsEncoder(list(requested.values()), reads, api_version).finish())
