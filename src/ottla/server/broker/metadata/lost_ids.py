"""Skips the producer ids and leader epochs that discarded metadata, or a backup's original, may have handed out.

Logs and clients still hold them. A new producer with such an id would have its records dropped as duplicates, and
consumers ignore metadata with a lower leader epoch than they know.
"""

from typing import Final

from ottla.model import OFFSETS_TOPIC, PRODUCER_ID_RANGE_BITS
from ottla.server.broker.metadata.decision import Decision
from ottla.server.broker.metadata.image import MetadataView, PartitionImage, TopicImage
from ottla.server.broker.metadata.local_controller import LocalController
from ottla.server.broker.metadata.partition_records import partition_record
from ottla.server.broker.metadata.records import ProducerIdsRecord
from ottla.server.broker.metadata.restore_mark import RestoreMark

EPOCH_MARGIN: Final = 10_000
PRODUCER_ID_MARGIN: Final = 1_000_000_000
"""Both exceed what the lost records can have handed out."""
_MS_PER_EPOCH: Final = 60_000
"""Two restores of one backup within minutes can use the same epochs, so a consumer may not notice the second."""
_MS_PER_PRODUCER_ID: Final = 10


def ids_to_skip(age_ms: int) -> int:
    """Return more producer ids than a broker hands out in this time."""
    return age_ms // _MS_PER_PRODUCER_ID


def epochs_to_skip(age_ms: int) -> int:
    """Return more leader epochs than a broker of this age can have used since its backup."""
    return EPOCH_MARGIN + age_ms // _MS_PER_EPOCH


def skip_epochs(topic: TopicImage, count: int) -> list[PartitionImage]:
    """Return a topic's partitions with leader epochs that are higher by at least `count`."""
    if topic.name != OFFSETS_TOPIC:
        return [one._replace(leader_epoch=one.leader_epoch + count) for one in topic.partitions]
    highest = max(one.leader_epoch for one in topic.partitions)  # the restore mark has one epoch for all group shards
    return [one._replace(leader_epoch=highest + count) for one in topic.partitions]


def mark_restore(view: MetadataView, time_ms: int, first_producer_id: int, skipped_epochs: int) -> RestoreMark:
    """Return the mark of a restore. `view` is the metadata before its epochs are skipped."""
    offsets = view.topic(OFFSETS_TOPIC)
    group_epoch = 0 if offsets is None else skip_epochs(offsets, skipped_epochs)[0].leader_epoch
    return RestoreMark(time_ms, first_producer_id, group_epoch)


def skip_lost_ids(
    controller: LocalController, known_producer_id: int, age_ms: int = 0, restored_ms: int | None = None
) -> None:
    """The broker must be registered. Raises `KafkaStorageError`.

    `known_producer_id` was the next id before the loss. It shows how often the lost metadata had skipped epochs too.

    After a restore, `restored_ms` is the time for its mark, and `age_ms` the cluster's age. One backup may be restored
    several times, and each copy hands out ids. The skip therefore grows with time, faster than a broker uses ids.
    """
    state = controller.state
    # A mirror moves the ids to the start of a new range. That is no skip, so only the ids within the range count.
    ids_in_range = known_producer_id % (1 << PRODUCER_ID_RANGE_BITS)
    lost_ids = max(min(known_producer_id - state.next_producer_id, ids_in_range), 0)
    # Each skip raises ids and epochs together. If the lost metadata was two margins of ids ahead, it had skipped
    # twice, so clients may know epochs that are two margins ahead, and this skip needs three.
    lost_skips = round(lost_ids / PRODUCER_ID_MARGIN)
    epochs = EPOCH_MARGIN * lost_skips + epochs_to_skip(age_ms)
    next_id = max(state.next_producer_id, known_producer_id) + PRODUCER_ID_MARGIN + ids_to_skip(age_ms)
    mark = [] if restored_ms is None else mark_restore(state, restored_ms, next_id, epochs).records()
    for topic in list(state.topics()):
        raised = skip_epochs(topic, epochs)
        controller.commit(Decision([partition_record(topic.topic_id, one) for one in raised], None))
    record = ProducerIdsRecord(broker_id=state.node_id, broker_epoch=controller.broker_epoch, next_producer_id=next_id)
    controller.commit(Decision([record, *mark], None))  # last, so that an interrupted skip is repeated in full
