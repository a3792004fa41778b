"""Completes downloaded logs into a log directory, as a cleanly stopped broker leaves it."""

import os
from collections.abc import Iterable, Mapping
from typing import NamedTuple

from ottla.common.records.control import ControlType
from ottla.model import METADATA_PARTITION, TopicId, TopicPartition
from ottla.server.storage.fs.file_names import PARTITION_METADATA, QUORUM_STATE
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.server.storage.kraft.snapshots import ControlBodies, MetadataSnapshots, SnapshotId
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.logdir.checkpoint_files import (
    HIGH_WATERMARKS,
    LOG_START_OFFSETS,
    RECOVERY_POINTS,
    format_partition_metadata,
)
from ottla.server.storage.logdir.directory import (
    META_PROPERTIES,
    NO_BROKER_EPOCH,
    LocalLogDirectory,
    MetaProperties,
    format_meta_properties,
)
from ottla.server.storage.logdir.quorum_state import QuorumState, write_quorum_state
from ottla.server.storage_interface import StateRecord


class ExportedMetadata(NamedTuple):
    """A metadata snapshot. The caller encodes its records and the bodies of its control records."""

    end_offset: int
    values: Iterable[bytes]
    bodies: ControlBodies
    voters: dict[ControlType, bytes]
    timestamp_ms: int


def finish_exported_log(log: PartitionLog, topic_id: TopicId) -> None:
    """Close a restored log with its indexes, producer state and leader epochs, and sync it. Raises `OSError`."""
    filesystem, directory = LocalFileSystem(), log.directory
    filesystem.make_directory(directory)
    log.roll().create(log.config)  # a later recovery needs a producer snapshot at the active segment's base
    log.epochs.store(durable=False)
    log.close()
    filesystem.write(f"{directory}/{PARTITION_METADATA}", format_partition_metadata(topic_id).encode())
    for name in os.listdir(directory):
        filesystem.sync_file(f"{directory}/{name}")
    filesystem.sync_directory(directory)


def finish_exported_directory(
    path: str, identity: MetaProperties, metadata: ExportedMetadata, offsets: Mapping[TopicPartition, range]
) -> None:
    """Write all but the partitions' files. Raises `OSError`."""
    filesystem = LocalFileSystem()
    directory = LocalLogDirectory(filesystem, path)
    _write_metadata(directory.partition_path(METADATA_PARTITION), metadata)
    directory.write_checkpoint(LOG_START_OFFSETS, {partition: one.start for partition, one in offsets.items()})
    for name in (RECOVERY_POINTS, HIGH_WATERMARKS):
        directory.write_checkpoint(name, {partition: one.stop for partition, one in offsets.items()})
    filesystem.replace(f"{path}/{META_PROPERTIES}", format_meta_properties(identity).encode())
    directory.write_clean_shutdown(NO_BROKER_EPOCH)


def _write_metadata(path: str, metadata: ExportedMetadata) -> None:
    filesystem, snapshot = LocalFileSystem(), SnapshotId(metadata.end_offset, 1)
    filesystem.make_directory(path)
    snapshots = MetadataSnapshots(filesystem, path, metadata.bodies)
    snapshots.voters = metadata.voters
    records = (StateRecord(None, value) for value in metadata.values)
    snapshots.write(snapshot, records, contained_ms=metadata.timestamp_ms, now_ms=metadata.timestamp_ms)
    write_quorum_state(filesystem, f"{path}/{QUORUM_STATE}", QuorumState(leader_epoch=snapshot.epoch))
