"""ShareFetch and ShareAcknowledge v1 and v2: acquire and acknowledge the records of a share group (KIP-932).

Both belong to a share session. Acknowledgements are durable before any records are acquired. Version 2 adds lock
renewal (KIP-1222) and a strict record limit (KIP-1206).
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Final

from ottla.acls import Operation, Resource
from ottla.common.protocol.messages import share_acknowledge, share_fetch
from ottla.common.protocol.messages.share_acknowledge import ShareAcknowledgeRequest, ShareAcknowledgeResponse
from ottla.common.protocol.messages.share_fetch import ShareFetchRequest, ShareFetchResponse
from ottla.errors import (
    InvalidRequest,
    KafkaError,
    NotLeaderOrFollower,
    ShareSessionLimitReached,
    TopicAuthorizationFailed,
    UnknownTopicId,
)
from ottla.model import AcknowledgeType, TopicId
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.security import quotas
from ottla.server.broker.share.acquisition import Demand
from ottla.server.broker.share.fetch import Results, ShareFetch
from ottla.server.broker.share.manager import CLOSE_EPOCH, OPEN_EPOCH, PartitionId, ShareSession
from ottla.server.broker.share.share_partition import AcquiredBatches
from ottla.server.broker.share.state_writer import Outcome
from ottla.server.broker.share.window import Acknowledgement
from ottla.server.dialects.kafka.errors import error_code
from ottla.server.dialects.kafka.responses import DeferredResponse, RequestContext, Settled

MAX_MEMBER_ID_LENGTH: Final = 36
BATCH_MODE: Final = 0
RECORD_LIMIT_MODE: Final = 1

type Request = ShareFetchRequest | ShareAcknowledgeRequest
type Acknowledged = dict[PartitionId, KafkaError | None]


def fetch(request: ShareFetchRequest, context: RequestContext) -> Settled:
    deferred = DeferredResponse()
    try:
        session = _fetch_session(request, context)
    except ShareSessionLimitReached:  # clients retry without a pause, so the refusal takes as long as a fetch
        return _after_wait(request, context, ShareFetchResponse(error_code=ShareSessionLimitReached.code))
    except KafkaError as error:
        return ShareFetchResponse(error_code=error.code)
    max_bytes = min(request.max_bytes, context.broker.config.fetch_max_bytes, context.broker.responses.allowance())
    demand = Demand(
        session.member_id,
        request.max_records,
        max_bytes if context.quota is None else context.quota.limit_fetch(max_bytes),
        request.batch_size,
        is_strict=request.share_acquire_mode == RECORD_LIMIT_MODE,
    )
    work = ShareFetch(context.broker.shares, session, demand, partial(_resolve, context))
    deferred.cancel = deferred.finish_now = work.stop
    context.broker.time_slices.run(
        _fetch(request, context, session, work),
        deferred.complete,
        lambda error: deferred.complete(ShareFetchResponse(error_code=error_code(error))),
    )
    return deferred


def acknowledge(request: ShareAcknowledgeRequest, context: RequestContext) -> Steps[Settled]:
    try:
        session = context.broker.shares.continue_session(*_member(request, context), request.share_session_epoch)
    except KafkaError as error:
        return ShareAcknowledgeResponse(error_code=error.code)
    acknowledged = yield from _acknowledge(request, context, session)
    response = ShareAcknowledgeResponse(acquisition_lock_timeout_ms=session.rules.lock_ms)

    def row(partition_id: PartitionId) -> share_acknowledge.PartitionData:
        data = share_acknowledge.PartitionData(partition_index=partition_id[1])
        if (failure := acknowledged[partition_id]) is not None:
            data.error_code, data.error_message = failure.code, failure.message
            name_leader(context, partition_id, failure, data, response)
        return data

    for topic_id, rows in (yield from _by_topic(acknowledged, row, context)).items():
        response.responses.append(share_acknowledge.ShareAcknowledgeTopicResponse(topic_id=topic_id, partitions=rows))
    return response


def _member(request: Request, context: RequestContext) -> tuple[str, str]:
    context.broker.shares.settings.check_share_groups_are_served()
    context.broker.check_writable()
    if not request.group_id:
        raise InvalidRequest
    return request.group_id, check_member_id(request.member_id)


def check_member_id(member_id: str | None) -> str:
    if not member_id or len(member_id) > MAX_MEMBER_ID_LENGTH:
        raise InvalidRequest
    return member_id


def _fetch_session(request: ShareFetchRequest, context: RequestContext) -> ShareSession:
    member, shares = _member(request, context), context.broker.shares
    is_fetching = request.max_bytes or request.min_bytes or request.max_records or request.max_wait_ms
    if (request.is_renew_ack and is_fetching) or request.share_acquire_mode not in (BATCH_MODE, RECORD_LIMIT_MODE):
        raise InvalidRequest
    if request.share_session_epoch != OPEN_EPOCH:
        return shares.continue_session(*member, request.share_session_epoch)
    if _has_acknowledgements(request) or context.is_disconnected:
        raise InvalidRequest
    return shares.open_session(*member, context)


def _has_acknowledgements(request: Request) -> bool:
    return any(row.acknowledgement_batches for topic in request.topics for row in topic.partitions)


def _after_wait(request: ShareFetchRequest, context: RequestContext, response: ShareFetchResponse) -> DeferredResponse:
    broker, deferred = context.broker, DeferredResponse()

    def complete() -> None:
        timer.cancel()
        deferred.complete(response)

    timer = broker.timers.call_at(broker.clock.monotonic() + request.max_wait_ms / 1000, complete)
    deferred.cancel, deferred.finish_now = timer.cancel, complete
    return deferred


def _resolve(context: RequestContext, partition_id: PartitionId) -> Partition:
    topic = context.broker.find_topic_by_id(partition_id[0])
    if topic is None:
        raise UnknownTopicId
    if not context.allows(Operation.READ, Resource.TOPIC, topic.name):
        raise TopicAuthorizationFailed
    return topic.partition(partition_id[1])


def _fetch(
    request: ShareFetchRequest, context: RequestContext, session: ShareSession, work: ShareFetch
) -> Steps[ShareFetchResponse]:
    acknowledged = yield from _acknowledge(request, context, session)
    results: Results = {}
    if session.is_open:
        for topic in request.topics:
            for wanted in topic.partitions:
                session.partitions.setdefault((TopicId(topic.topic_id), wanted.partition_index), True)
        for forgotten in request.forgotten_topics_data if request.share_session_epoch != OPEN_EPOCH else ():
            for number in forgotten.partitions:
                session.partitions.pop((TopicId(forgotten.topic_id), number), None)
        results = yield from work.run(request.min_bytes, request.max_wait_ms)
    if context.quota is not None:  # the records are locked, so they are sent even if they exceed the quota
        context.quota.record(
            quotas.FETCH, sum(len(it.records) for it in results.values() if isinstance(it, AcquiredBatches))
        )
    response = ShareFetchResponse(acquisition_lock_timeout_ms=session.rules.lock_ms)
    row = partial(_fetch_row, context, response, results, acknowledged)
    for topic_id, rows in (yield from _by_topic({**results, **acknowledged}, row, context)).items():
        response.responses.append(share_fetch.ShareFetchableTopicResponse(topic_id=topic_id, partitions=rows))
    return response


def _fetch_row(
    context: RequestContext,
    response: ShareFetchResponse,
    results: Results,
    acknowledged: Acknowledged,
    partition_id: PartitionId,
) -> share_fetch.PartitionData:
    row, result = share_fetch.PartitionData(partition_index=partition_id[1], records=b""), results.get(partition_id)
    if isinstance(result, KafkaError):
        row.error_code, row.error_message = result.code, result.message
        name_leader(context, partition_id, result, row, response)
    elif result is not None:
        row.records = result.records
        row.acquired_records = [
            share_fetch.AcquiredRecords(first_offset=first, last_offset=last, delivery_count=count)
            for first, last, _, count in result.acquired
        ]
    if (failure := acknowledged.get(partition_id)) is not None:
        row.acknowledge_error_code, row.acknowledge_error_message = failure.code, failure.message
        name_leader(context, partition_id, failure, row, response)
    return row


def _acknowledge(request: Request, context: RequestContext, session: ShareSession) -> Steps[Acknowledged]:
    """Apply the request's acknowledgements, close the session if it is the last, and wait for durability."""
    results: Acknowledged = {}
    storing: dict[PartitionId, Outcome] = {}
    for partition_id, batches in (yield from _acknowledgements(request, context)).items():
        results[partition_id] = None
        try:
            _check_batches(batches, may_renew=request.is_renew_ack)
            partition = _resolve(context, partition_id)
            if batches:
                storing[partition_id] = context.broker.shares.acknowledge(session, partition, batches)
        except KafkaError as error:
            results[partition_id] = error.with_traceback(None)
        if context.is_long:
            yield
    if request.share_session_epoch == CLOSE_EPOCH:
        context.broker.shares.close_session(session)
    for partition_id, outcome in storing.items():
        results[partition_id] = yield from outcome.wait()
    return results


def _acknowledgements(request: Request, context: RequestContext) -> Steps[dict[PartitionId, list[Acknowledgement]]]:
    found: dict[PartitionId, list[Acknowledgement]] = {}
    for topic in request.topics if _has_acknowledgements(request) else ():
        for row in topic.partitions:
            batches = found.setdefault((TopicId(topic.topic_id), row.partition_index), [])
            for batch in row.acknowledgement_batches:
                batches.append(Acknowledgement(batch.first_offset, batch.last_offset, batch.acknowledge_types))
                if context.is_long:
                    yield
    return found


def _check_batches(batches: Sequence[Acknowledgement], *, may_renew: bool) -> None:
    highest_type, previous = AcknowledgeType.RENEW if may_renew else AcknowledgeType.REJECT, -1
    for first, last, types in batches:
        is_ordered = previous <= first <= last
        if not is_ordered or len(types) not in (1, last - first + 1) or min(types) < 0 or max(types) > highest_type:
            raise InvalidRequest
        previous = last


def _by_topic[RowT](
    partitions: Iterable[PartitionId], row: Callable[[PartitionId], RowT], context: RequestContext
) -> Steps[Mapping[TopicId, list[RowT]]]:
    topics: dict[TopicId, list[RowT]] = {}
    for partition_id in partitions:
        topics.setdefault(partition_id[0], []).append(row(partition_id))
        if context.is_long:
            yield
    return topics


def name_leader(
    context: RequestContext,
    partition_id: PartitionId,
    error: KafkaError,
    row: share_fetch.PartitionData | share_acknowledge.PartitionData,
    response: ShareFetchResponse | ShareAcknowledgeResponse,
) -> None:
    """Add the leader hint to a leadership error (KIP-951)."""
    if not isinstance(error, NotLeaderOrFollower):
        return
    hint, topic = row.current_leader, context.broker.image.topic_by_id(partition_id[0])
    image = None if topic is None else topic.find_partition(partition_id[1])
    hint.leader_id, hint.leader_epoch = (-1, -1) if image is None else (image.leader, image.leader_epoch)
    for broker in context.broker.membership.brokers(context.listener_name):
        if broker.node_id == hint.leader_id and all(it.node_id != broker.node_id for it in response.node_endpoints):
            if isinstance(response, ShareFetchResponse):
                response.node_endpoints.append(share_fetch.NodeEndpoint(**broker._asdict()))
            else:
                response.node_endpoints.append(share_acknowledge.NodeEndpoint(**broker._asdict()))
