"""Skips the producer ids and leader epochs that discarded metadata, or a backup's original, may have handed out.

Logs and clients still hold them. A new producer with such an id would have its records dropped as duplicates, and
consumers ignore metadata with a lower leader epoch than they know.
"""

from __future__ import annotations

from typing import Final

from ottla.broker.metadata.decision import Decision
from ottla.broker.metadata.local_controller import LocalController
from ottla.broker.metadata.partition_records import partition_record
from ottla.broker.metadata.records import ProducerIdsRecord
from ottla.model import PRODUCER_ID_RANGE_BITS

EPOCH_MARGIN: Final = 10_000
PRODUCER_ID_MARGIN: Final = 1_000_000_000
"""Both exceed what the lost records can have handed out."""
_MS_PER_EPOCH: Final = 60_000
_MS_PER_PRODUCER_ID: Final = 10


def skip_lost_ids(controller: LocalController, known_producer_id: int, age_ms: int = 0) -> None:
    """The broker must be registered. Raises `KafkaStorageError`.

    `known_producer_id` was the next id before the loss. It shows how often the lost metadata had skipped epochs too.

    After a restore, `age_ms` is the cluster's age. One backup may be restored several times, and each copy hands out
    ids. The skip therefore grows with time, faster than a broker uses them.
    """
    state = controller.state
    # A mirror moves the ids to the start of a new range. That is no skip, so only the ids within the range count.
    ids_in_range = known_producer_id % (1 << PRODUCER_ID_RANGE_BITS)
    lost_ids = max(min(known_producer_id - state.next_producer_id, ids_in_range), 0)
    # Each skip raises ids and epochs together. If the lost metadata was two margins of ids ahead, it had skipped
    # twice, so clients may know epochs that are two margins ahead, and this skip needs three.
    lost_skips = round(lost_ids / PRODUCER_ID_MARGIN)
    epochs = EPOCH_MARGIN * (lost_skips + 1) + age_ms // _MS_PER_EPOCH
    for topic in list(state.topics()):
        raised = [one._replace(leader_epoch=one.leader_epoch + epochs) for one in topic.partitions]
        controller.commit(Decision([partition_record(topic.topic_id, one) for one in raised], None))
    next_id = max(state.next_producer_id, known_producer_id) + PRODUCER_ID_MARGIN + age_ms // _MS_PER_PRODUCER_ID
    record = ProducerIdsRecord(broker_id=state.node_id, broker_epoch=controller.broker_epoch, next_producer_id=next_id)
    controller.commit(Decision([record], None))  # last, so that an interrupted skip is repeated in full
