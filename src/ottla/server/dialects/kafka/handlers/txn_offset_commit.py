"""TxnOffsetCommit v0 to v6: commit offsets that take effect when their transaction commits.

The group's `__consumer_offsets` partition is verified like a produced one; from v5 this adds it to the transaction
(KIP-890). From v3 the group also checks the member (KIP-447), and from v6 topics are identified by id.
"""

from typing import Final

from ottla.common.protocol.messages.txn_offset_commit import (
    TxnOffsetCommitRequest,
    TxnOffsetCommitResponse,
    TxnOffsetCommitResponsePartition,
    TxnOffsetCommitResponseTopic,
)
from ottla.errors import InvalidMetadataError, KafkaError, NotCoordinator
from ottla.model import NO_SEQUENCE, ProducerIdentity
from ottla.server.broker.groups.group import MemberClaim
from ottla.server.broker.groups.offset_commits import Outcomes
from ottla.server.broker.groups.offsets import OffsetToCommit
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.transactions.participant import Verification
from ottla.server.dialects.kafka.handlers.offset_commit import OFFSETS_PER_STEP, find_topic, validate_partitions
from ottla.server.dialects.kafka.responses import ITEMS_PER_STEP, RequestContext
from ottla.server.dialects.kafka.transaction_errors import compatible_code

ADDS_PARTITION_FROM_VERSION: Final = 5
TOPIC_IDS_FROM_VERSION: Final = 6


def handle(request: TxnOffsetCommitRequest, context: RequestContext) -> Steps[TxnOffsetCommitResponse]:
    response = TxnOffsetCommitResponse()
    valid: list[tuple[OffsetToCommit, TxnOffsetCommitResponsePartition]] = []
    for requested in request.topics:
        name, topic_id = requested.name, requested.topic_id
        topic = find_topic(context, topic_id if context.api_version >= TOPIC_IDS_FROM_VERSION else name)
        results = yield from validate_partitions(topic, requested.partitions, TxnOffsetCommitResponsePartition, valid)
        response.topics.append(TxnOffsetCommitResponseTopic(name=name, topic_id=topic_id, partitions=results))
        if len(response.topics) % ITEMS_PER_STEP == 0:
            yield
    for start in range(0, len(valid), OFFSETS_PER_STEP):
        chunk = valid[start : start + OFFSETS_PER_STEP]
        try:
            outcomes = yield from _commit(request, context, [offset for offset, _ in chunk])
        except KafkaError as error:
            # The client does not know that the offsets partition exists, so its errors are the coordinator's.
            outcomes = [NotCoordinator() if isinstance(error, InvalidMetadataError) else error] * len(chunk)
        for (_, result), outcome in zip(chunk, outcomes, strict=True):
            result.error_code = compatible_code(outcome, context)
        yield
    return response


def _commit(request: TxnOffsetCommitRequest, context: RequestContext, offsets: list[OffsetToCommit]) -> Steps[Outcomes]:
    groups, participant = context.broker.groups, context.broker.participant
    partition = groups.offsets_partition(request.group_id)
    producer = ProducerIdentity(request.producer_id, request.producer_epoch)
    claim = MemberClaim(request.member_id, request.generation_id_or_member_epoch, request.group_instance_id)
    verification = Verification(
        request.transactional_id,
        producer,
        {partition: NO_SEQUENCE},
        adds_partitions=context.api_version >= ADDS_PARTITION_FROM_VERSION,
    )
    with participant.guarding(verification):
        yield from participant.verify(verification)
        participant.check(verification, partition)
        return (yield from groups.commit_offsets(request.group_id, claim, offsets, producer=producer))
