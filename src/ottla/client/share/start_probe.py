"""Asks a partition's leader whether a share group's start offset has reached a given offset.

No request returns the leader's start offset. But a leader ignores an acknowledgement below it, and refuses any other
from a member that does not hold the record. So a new member, which holds nothing and can change nothing, renews the
last offset in question.
"""

from collections.abc import Mapping
from typing import Final, NamedTuple
from uuid import uuid4

from ottla.client.errors import raise_error
from ottla.client.network.connection import Connection
from ottla.client.share.session import CLOSE_EPOCH, OPEN_EPOCH, PendingAcknowledgement, acknowledge_topics, errors_of
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.share_acknowledge import ShareAcknowledgeRequest, ShareAcknowledgeResponse
from ottla.common.protocol.messages.share_fetch import ShareFetchRequest, ShareFetchResponse
from ottla.errors import InvalidRecordState, InvalidRequest, KafkaError, UnknownTopicId, UnknownTopicOrPartition
from ottla.model import AcknowledgeType, TopicId, TopicPartition, format_uuid

_NOT_PASSED: Final = (InvalidRecordState, InvalidRequest, UnknownTopicOrPartition, UnknownTopicId)
"""The record is not this member's, was never delivered, or is in a partition that the group has not fetched yet."""


class PartitionEnd(NamedTuple):
    topic_id: TopicId
    offset: int


async def has_passed(
    group_id: str,
    ends: Mapping[TopicPartition, PartitionEnd],
    connection: Connection,
    partitions: list[TopicPartition],
) -> dict[TopicPartition, bool | KafkaError]:
    """A request for `call_leaders`. The result is also False for a topic that the leader does not know."""
    member_id = format_uuid(uuid4().bytes)
    opening = ShareFetchRequest(group_id=group_id, member_id=member_id, share_session_epoch=OPEN_EPOCH, max_wait_ms=0)
    opened = await connection.call(ApiKey.SHARE_FETCH, opening, ShareFetchResponse)
    raise_error(opened.error_code, opened.error_message)
    renewals = {
        one: PendingAcknowledgement(
            (ends[one].topic_id, one.partition), AcknowledgeType.RENEW, [range(ends[one].offset - 1, ends[one].offset)]
        )
        for one in partitions
    }
    closing = ShareAcknowledgeRequest(
        group_id=group_id,
        member_id=member_id,
        share_session_epoch=CLOSE_EPOCH,
        is_renew_ack=True,
        topics=acknowledge_topics(list(renewals.values())),
    )
    errors = errors_of(await connection.call(ApiKey.SHARE_ACKNOWLEDGE, closing, ShareAcknowledgeResponse))
    results: dict[TopicPartition, bool | KafkaError] = {}
    for one, renewal in renewals.items():
        if renewal.partition in errors:
            error = errors[renewal.partition]
            results[one] = False if isinstance(error, _NOT_PASSED) else error or True
    return results
