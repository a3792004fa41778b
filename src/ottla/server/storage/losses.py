"""Finds out at startup which partitions have lost records, from the evidence outside their segments.

Two things show that a partition has had records: its row in a checkpoint, and entries that a journal could not apply.
If its directory is gone, it stays offline. To start it empty would use its offsets again, and the directory could not
be put back from a backup any more. Without such evidence, a crash may just have interrupted the partition's creation.
"""

import logging
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import NamedTuple

from ottla.common.health.health import Problem, ProblemKind
from ottla.errors import KafkaStorageError
from ottla.model import TopicId, TopicPartition
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.journal.file import read_unapplied_ends
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.gaps import LOSS_REMEDY
from ottla.server.storage.log.inventory import has_known_loss
from ottla.server.storage.logdir.directory import LocalLogDirectory, list_partitions
from ottla.server.storage.partitions.location import read_recovery_points
from ottla.server.storage.partitions.registry import PartitionRegistry
from ottla.server.storage.partitions.stale_offsets import RemovedLogs

_log = logging.getLogger(__name__)


class _KnownEnd(NamedTuple):
    """A partition has had records up to `offset`, in this log directory."""

    offset: int
    directory: LocalLogDirectory


def review_losses(
    registry: PartitionRegistry, context: LogContext, topic_ids: Mapping[TopicPartition, TopicId]
) -> None:
    """`topic_ids` has the partitions of the metadata. Raises `OSError`."""
    filesystem = context.filesystem
    missing = [partition for partition in topic_ids if partition not in registry.by_partition]
    ends: dict[TopicPartition, _KnownEnd] = {}
    for directory in registry.directories:
        journaled = read_unapplied_ends(filesystem, directory.path)
        offsets = [(partition, end) for (partition, one), end in journaled.items() if topic_ids.get(partition) == one]
        for partition, offset in [*offsets, *_checkpointed_ends(filesystem, directory, missing)]:
            if partition not in ends or ends[partition].offset < offset:
                ends[partition] = _KnownEnd(offset, directory)

    for partition, location in registry.by_partition.items():
        if partition in ends:
            location.acknowledged_offset = max(location.acknowledged_offset, ends[partition].offset)
            location.is_clean = False
        with suppress(OSError):  # opening the log reports it
            if has_known_loss(filesystem, location.directory.partition_path(partition)):
                location.is_clean = False  # so that it is opened now, on a thread: it may need a full validation

    for partition in filter(ends.__contains__, missing):
        _keep_offline(registry, context, partition, topic_ids[partition], ends[partition])
    if unused := [partition for partition in missing if partition not in ends]:
        _log.warning(
            "the logs of %d partitions are missing and start empty (%s): nothing shows that they had records, so "
            "probably their creation was interrupted",
            len(unused),
            list_partitions(unused),
        )


def _checkpointed_ends(
    filesystem: FileSystem, directory: LocalLogDirectory, missing: list[TopicPartition]
) -> Iterable[tuple[TopicPartition, int]]:
    """Leave out the rows that may be those of a deleted topic of the same name."""
    if not missing:
        return ()
    points, removed = read_recovery_points(directory), RemovedLogs(filesystem, directory)
    return [(one, points[one]) for one in filter(points.get, missing) if not removed.may_own(one, points[one])]


def _keep_offline(
    registry: PartitionRegistry, context: LogContext, partition: TopicPartition, topic_id: TopicId, end: _KnownEnd
) -> None:
    message = (
        f"{end.directory.partition_path(partition)} is missing, and had records below offset {end.offset}. "
        f"The partition is offline: {LOSS_REMEDY}"
    )
    registry.add_missing(partition, topic_id, end.directory)
    location = registry.location(partition)
    location.recovery_point = end.offset  # later checkpoints keep the evidence
    location.log_start_offset = end.directory.read_log_start_offsets().get(partition, 0)
    location.corruption = KafkaStorageError(message)
    location.is_clean = False  # the next start must recover whatever the operator puts back
    context.health.report(Problem(ProblemKind.DATA_LOSS, partition, message, is_outage=True), _log)
