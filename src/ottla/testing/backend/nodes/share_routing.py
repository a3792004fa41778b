"""Gives a share consumer a separate session on each node, limited to the partitions that the node leads."""

from collections import defaultdict
from functools import partial
from hashlib import blake2b
from typing import Any

from ottla.common.protocol.messages import share_acknowledge, share_fetch
from ottla.common.protocol.messages.share_acknowledge import ShareAcknowledgeRequest, ShareAcknowledgeResponse
from ottla.common.protocol.messages.share_fetch import ShareFetchRequest, ShareFetchResponse
from ottla.errors import NotLeaderOrFollower
from ottla.model import TopicId
from ottla.server.dialects.kafka.admission import Exchange
from ottla.server.dialects.kafka.handlers.share_delivery import MAX_MEMBER_ID_LENGTH, name_leader
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.testing.backend.nodes.leaders import is_led_elsewhere
from ottla.testing.backend.nodes.topology import NodeTopology
from ottla.testing.faults.patches import PatchingInterceptor

type PartitionId = tuple[bytes, int]


class ShareRouting(PatchingInterceptor):
    def __init__(self, topology: NodeTopology) -> None:
        super().__init__()
        self._topology = topology
        self._sessions: dict[RequestContext, set[PartitionId]] = defaultdict(set)
        """The partitions that each client believes to be in its session."""

    def on_request(self, exchange: Exchange) -> None:
        request, context = exchange.request, exchange.context
        if not isinstance(request, ShareFetchRequest | ShareAcknowledgeRequest):
            return
        broker, node_id = context.broker, self._topology.node_of(context)
        if request.member_id and len(request.member_id) <= MAX_MEMBER_ID_LENGTH:
            request.member_id = blake2b(f"{node_id} {request.member_id}".encode(), digest_size=16).hexdigest()
        topics: list[Any] = request.topics
        listed = {(topic.topic_id, one.partition_index): one for topic in topics for one in topic.partitions}
        session = self._follow_session(request, context, set(listed))
        failed = {
            key: key in listed and bool(listed[key].acknowledgement_batches)
            for key in session.union(listed)
            if is_led_elsewhere(broker, node_id, broker.topic_name(key[0]), key[1])
        }
        for topic in topics:
            topic.partitions = [one for one in topic.partitions if (topic.topic_id, one.partition_index) not in failed]
        if isinstance(request, ShareFetchRequest):
            _restrict_session(request, session, set(failed), set(listed))
        self.patch(exchange, partial(_report, context, failed))

    def on_disconnect(self, context: RequestContext) -> None:
        super().on_disconnect(context)
        self._sessions.pop(context, None)

    def _follow_session(self, request: object, context: RequestContext, listed: set[PartitionId]) -> set[PartitionId]:
        if not isinstance(request, ShareFetchRequest):
            return set()
        session = self._sessions[context]
        if request.share_session_epoch == 0:
            session.clear()
        session |= listed
        session -= {(topic.topic_id, one) for topic in request.forgotten_topics_data for one in topic.partitions}
        return session


def _restrict_session(
    request: ShareFetchRequest, session: set[PartitionId], failed: set[PartitionId], listed: set[PartitionId]
) -> None:
    """Remove the failed partitions from the broker's session, and add those that have moved back."""
    for topic_id, number in failed:
        request.max_wait_ms = 0
        request.forgotten_topics_data.append(share_fetch.ForgottenTopic(topic_id=topic_id, partitions=[number]))
    if not any(one.acknowledgement_batches for topic in request.topics for one in topic.partitions):
        for topic_id, number in session - failed - listed:
            partition = share_fetch.FetchPartition(partition_index=number)
            request.topics.append(share_fetch.FetchTopic(topic_id=topic_id, partitions=[partition]))


def _report(
    context: RequestContext, failed: dict[PartitionId, bool], response: ShareFetchResponse | ShareAcknowledgeResponse
) -> None:
    """Add the errors to a response. `failed` tells for each partition whether it had acknowledgements."""
    if response.error_code:
        return
    error, topics = NotLeaderOrFollower(), list[Any](response.responses)
    entry: share_fetch.PartitionData | share_acknowledge.PartitionData
    for (topic_id, number), has_acknowledgements in failed.items():
        if isinstance(response, ShareFetchResponse):
            empty: object = share_fetch.ShareFetchableTopicResponse(topic_id=topic_id)
            entry = share_fetch.PartitionData(
                records=b"", acknowledge_error_code=error.code if has_acknowledgements else 0
            )
        else:
            empty = share_acknowledge.ShareAcknowledgeTopicResponse(topic_id=topic_id)
            entry = share_acknowledge.PartitionData()
        entry.partition_index, entry.error_code = number, error.code
        name_leader(context, (TopicId(topic_id), number), error, entry, response)
        if all(topic.topic_id != topic_id for topic in topics):
            topics.append(empty)
        next(topic for topic in topics if topic.topic_id == topic_id).partitions.append(entry)
    response.responses = topics
