"""AddOffsetsToTxn v0 to v4: add a group's `__consumer_offsets` partition to a transaction."""

from ottla.common.protocol.messages.add_offsets_to_txn import AddOffsetsToTxnRequest, AddOffsetsToTxnResponse
from ottla.common.records.hashing import coordinator_partition
from ottla.model import OFFSETS_TOPIC, ProducerIdentity, TopicPartition
from ottla.server.broker.runtime.peers import AddPartitions
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.dialects.kafka.responses import RequestContext
from ottla.server.dialects.kafka.transaction_errors import compatible_code


def handle(request: AddOffsetsToTxnRequest, context: RequestContext) -> Steps[AddOffsetsToTxnResponse]:
    broker = context.broker
    # The topic may not exist yet: clients look for the group coordinator only after this request.
    count = broker.groups.shards.partition_count or broker.config.integer("offsets.topic.num.partitions")
    partition = TopicPartition(OFFSETS_TOPIC, coordinator_partition(request.group_id, count))
    producer = ProducerIdentity(request.producer_id, request.producer_epoch)
    addition = AddPartitions(request.transactional_id, producer, [partition])
    errors = yield from broker.transactions.add_partitions(addition, version=0)
    return AddOffsetsToTxnResponse(error_code=compatible_code(errors.get(partition), context))
