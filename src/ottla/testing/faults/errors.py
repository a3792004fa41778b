"""Puts an injected error where a real broker would report it, and lets the rest of the request succeed."""

from collections.abc import Callable
from copy import copy
from functools import partial
from typing import Final

from ottla.common.protocol.codec import decode, encode
from ottla.common.protocol.messages.fetch import FetchRequest, FetchResponse
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataResponse, MetadataResponseTopic
from ottla.common.protocol.messages.produce import PartitionProduceResponse, ProduceRequest, ProduceResponse
from ottla.common.protocol.schema import Message
from ottla.errors import (
    FetchSessionIdNotFound,
    FetchSessionTopicIdError,
    InvalidFetchSessionEpoch,
    KafkaError,
    LeaderNotAvailable,
    NotEnoughReplicasAfterAppend,
    RebootstrapRequired,
)
from ottla.model import TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.broker.fetch.plan import NOT_SENT, FetchEntry
from ottla.server.broker.partition import PartitionRead, unknown_read
from ottla.server.dialects.kafka.admission import Exchange
from ottla.server.dialects.kafka.entries import (
    TOPIC_ARRAYS,
    partition_of,
    topic_of,
)
from ottla.server.dialects.kafka.error_responses import error_response
from ottla.server.dialects.kafka.handlers.fetch_encoding import TopicsEncoder, fetched_partitions
from ottla.server.dialects.kafka.served_apis import SERVED_APIS
from ottla.testing.faults.patches import Patch
from ottla.testing.faults.targets import (
    EVERYTHING,
    Selector,
    arrays,
    partition_array,
)

type Matches = Callable[[str | None, int | None], bool]
"""Selects by topic and partition number."""

_REQUEST_ERRORS: Final = (
    FetchSessionIdNotFound,
    FetchSessionTopicIdError,
    InvalidFetchSessionEpoch,
    RebootstrapRequired,
)
"""The errors that Fetch and Metadata report at the top level."""


def needs_target(request: Message, error: KafkaError) -> bool:
    """Whether the handler must run and the error replaces its results, so that there must be one to replace."""
    return isinstance(request, FetchRequest | MetadataRequest) and not isinstance(error, _REQUEST_ERRORS)


def inject(exchange: Exchange, request: Message, selector: Selector, error: KafkaError) -> Message | Patch | None:
    """Fail the selected part of a request, which may be modified.

    Returns the complete response, or a patch for the handler's, or None if the request gets no response.
    """
    broker, version = exchange.context.broker, exchange.header.api_version
    if needs_target(request, error):
        if not isinstance(request, FetchRequest):
            return partial(_fail_metadata, version, selector, error)
        request.max_wait_ms = 0
        return partial(fail_reads, broker, version, selector.matches, error)
    if isinstance(request, ProduceRequest) and isinstance(error, NotEnoughReplicasAfterAppend):
        return partial(_fail_after_append, broker, selector, error)
    if selector == EVERYTHING or not SERVED_APIS[exchange.header.api_key].is_divisible:
        return error_response(request, version, error)
    return fail_part(exchange, request, selector.matches, error)


def fail_part(exchange: Exchange, request: Message, matches: Matches, error: KafkaError) -> Patch | None:
    """Remove the matching part of a divisible request, and return the patch that reports it, if it gets a response."""
    broker, version = exchange.context.broker, exchange.header.api_version
    selected = _extract(request, matches, broker)
    if getattr(request, "acks", None) == 0:
        exchange.closes_connection = True
        return None
    return partial(_merge, broker, error_response(selected, version, error))


def stored_batches(response: ProduceResponse, broker: Broker) -> list[tuple[TopicPartition, PartitionProduceResponse]]:
    """Return the partitions that have stored their batch, each with its part of the response."""
    return [
        (TopicPartition(topic_of(topic, broker) or "", result.index), result)
        for topic in response.responses
        for result in topic.partition_responses
        if not result.error_code
    ]


def _fail_after_append(broker: Broker, selector: Selector, error: KafkaError, response: ProduceResponse) -> None:
    for partition, result in stored_batches(response, broker):
        if selector.matches(*partition):
            result.error_code = error.code


def metadata_topics(response: MetadataResponse, version: int) -> list[MetadataResponseTopic]:
    """Decode the topics of a response, which the handler takes from a cache of encoded elements."""
    return decode(MetadataResponse, version, encode(response, version)).topics


def _extract(request: Message, matches: Matches, broker: Broker) -> Message:
    """Move the selected topics and partitions out of `request`, into a copy of it."""
    selected = copy(request)
    for name, topics in arrays(request):
        if name in TOPIC_ARRAYS:
            for message, is_selected in ((selected, True), (request, False)):
                parts = [_part_of(topic, matches, broker, is_selected) for topic in topics]
                setattr(message, name, [part for part in parts if part is not None])
    return selected


def _part_of(topic: object, matches: Matches, broker: Broker, is_selected: bool) -> object:
    """Return the selected or the unselected part of a topic element, or None if it is empty."""
    name, (field, partitions) = topic_of(topic, broker), partition_array(topic)
    if not partitions:
        return topic if matches(name, None) == is_selected else None
    part = copy(topic)
    kept = [partition for partition in partitions if matches(name, partition_of(partition)) == is_selected]
    setattr(part, field, kept)
    return part if kept else None


def _merge(broker: Broker, failed: Message, response: Message) -> None:
    """Add the elements of `failed` to `response`, listing each topic once."""
    for name, failed_topics in arrays(failed):
        topics = getattr(response, name)
        partitions = {topic_of(topic, broker): partition_array(topic)[1] for topic in topics}
        for topic in failed_topics:
            if existing := partitions.get(topic_of(topic, broker)):
                existing.extend(partition_array(topic)[1])
            else:
                topics.append(topic)


def _fail_metadata(version: int, selector: Selector, error: KafkaError, response: MetadataResponse) -> None:
    response.topics = metadata_topics(response, version)
    for topic in response.topics:
        if selector.partition is None and selector.matches(topic.name, None):
            topic.error_code, topic.partitions = error.code, []
        for partition in topic.partitions:
            if selector.matches(topic.name, partition.partition_index):
                partition.error_code = error.code
                if isinstance(error, LeaderNotAvailable):
                    partition.leader_id = -1


def fail_reads(broker: Broker, version: int, matches: Matches, error: KafkaError, response: FetchResponse) -> None:
    """Replace the selected reads, including idle ones that an incremental response omitted."""
    if response.error_code:
        return
    reads = dict(fetched_partitions(response))
    session = broker.fetch_sessions.find(response.session_id)
    for entry in list(reads if session is None else session.entries.values()):
        if matches(entry.topic, entry.partition):
            if entry in reads:
                reads[entry].release()
            reads[entry] = unknown_read(error)
            if session is not None:  # the next response must report the partition again
                entry.sent_high_watermark = NOT_SENT
                session.tracker.mark_changed(entry)
    replace_reads(response, reads, version)


def replace_reads(response: FetchResponse, reads: dict[FetchEntry, PartitionRead], version: int) -> None:
    response.responses = TopicsEncoder(list(reads), list(reads.values()), version).finish()
