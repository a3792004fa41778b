"""Snapshots of the metadata log, named `<end offset>-<epoch>.checkpoint`.

A snapshot has a header control batch (with the voters, if any), the records, and a footer that proves it complete. Its
own offsets start at 0 and have no meaning. As in Kafka, files have mode 0400.
"""

import struct
from collections.abc import Callable, Iterator, Sequence
from typing import Final, NamedTuple

from ottla.common.records.batch import RecordBatch, split_batches
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.control import ControlType, kraft_control_batch
from ottla.common.records.record import Record
from ottla.errors import KafkaError, KafkaStorageError
from ottla.server.storage.fs.file_names import METADATA_SNAPSHOT_SUFFIX, OFFSET_DIGITS, TEMPORARY_SUFFIX
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage_interface import StateRecord

_UNFINISHED_SUFFIX: Final = METADATA_SNAPSHOT_SUFFIX + TEMPORARY_SUFFIX
_EPOCH_DIGITS: Final = 10
_BATCH_BYTES: Final = 1 << 20
_CONTROL_KEY: Final = struct.Struct(">hh")


class ControlBodies(NamedTuple):
    """The encoded values of KRaft's control records.

    `snapshot_header` takes the timestamp of the last record in the snapshot.
    """

    leader_change: bytes
    snapshot_header: Callable[[int], bytes]
    snapshot_footer: bytes


class SnapshotId(NamedTuple):
    """Identifies the snapshot of all records below `end_offset`, the last of which has `epoch`."""

    end_offset: int
    epoch: int

    @property
    def file_name(self) -> str:
        return f"{self.end_offset:0{OFFSET_DIGITS}d}-{self.epoch:0{_EPOCH_DIGITS}d}{METADATA_SNAPSHOT_SUFFIX}"


def parse_snapshot_name(file_name: str) -> SnapshotId | None:
    """Parse a snapshot's file name. Returns None for other files."""
    stem = file_name.removesuffix(METADATA_SNAPSHOT_SUFFIX)
    offset, _, epoch = stem.partition("-")
    is_valid = len(offset) == OFFSET_DIGITS and len(epoch) == _EPOCH_DIGITS and (offset + epoch).isdecimal()
    return SnapshotId(int(offset), int(epoch)) if is_valid and stem != file_name else None


class MetadataSnapshots:
    """The snapshots in one directory. `voters` holds the voter records for the next snapshot."""

    __slots__ = ("_control", "_filesystem", "_path", "voters")

    def __init__(self, filesystem: FileSystem, path: str, control: ControlBodies) -> None:
        self._filesystem = filesystem
        self._path = path
        self._control = control
        self.voters: dict[ControlType, bytes] = {}

    def find_all(self) -> list[SnapshotId]:
        return sorted(snapshot for name in self._names() if (snapshot := parse_snapshot_name(name)) is not None)

    def remove_unfinished(self) -> None:
        """Delete snapshots whose write was interrupted."""
        for name in self._names():
            if name.endswith(_UNFINISHED_SUFFIX):
                self._filesystem.remove(f"{self._path}/{name}")

    def remove(self, snapshot: SnapshotId) -> None:
        self._filesystem.remove(f"{self._path}/{snapshot.file_name}")

    def size(self, snapshot: SnapshotId) -> int:
        return self._filesystem.size(f"{self._path}/{snapshot.file_name}")

    def modified_ms(self, snapshot: SnapshotId) -> int:
        return self._filesystem.modified_ms(f"{self._path}/{snapshot.file_name}")

    def read(self, snapshot: SnapshotId) -> list[RecordBatch]:
        """Return a snapshot's batches. Raises `KafkaStorageError` if it is corrupt or incomplete."""
        return read_snapshot(self._filesystem, f"{self._path}/{snapshot.file_name}")

    def write(self, snapshot: SnapshotId, records: Iterator[StateRecord], *, contained_ms: int, now_ms: int) -> None:
        """Write a snapshot; durable on return. `contained_ms` is the time of its last record. Raises `OSError`."""
        header = [
            (ControlType.SNAPSHOT_HEADER, self._control.snapshot_header(contained_ms)),
            *sorted(self.voters.items()),
        ]
        data = bytearray(kraft_control_batch(header, timestamp_ms=now_ms, base_offset=0, leader_epoch=snapshot.epoch))
        offset = len(header)
        for builder in _record_batches(records, now_ms, offset, snapshot.epoch):
            data += builder.build()
            offset += builder.count
        data += kraft_control_batch(
            [(ControlType.SNAPSHOT_FOOTER, self._control.snapshot_footer)],
            timestamp_ms=now_ms,
            base_offset=offset,
            leader_epoch=snapshot.epoch,
        )
        path = f"{self._path}/{snapshot.file_name}"
        try:
            self._filesystem.replace(path, bytes(data))
        except OSError:
            self.remove_unfinished()  # each attempt has another name
            raise
        self._filesystem.make_read_only(path)

    def keep_voters(self, batch: RecordBatch) -> None:
        """Keep a control batch's voter records for future snapshots."""
        for record in batch.records():
            control_type = _control_type(record)
            if control_type in (ControlType.KRAFT_VERSION, ControlType.KRAFT_VOTERS) and record.value is not None:
                self.voters[ControlType(control_type)] = record.value

    def _names(self) -> Sequence[str]:
        return self._filesystem.list(self._path) if self._filesystem.exists(self._path) else ()


def read_snapshot(filesystem: FileSystem, path: str) -> list[RecordBatch]:
    """Return the batches of a snapshot file. Raises `KafkaStorageError` if it is corrupt or incomplete."""
    batches = check_batches(filesystem.read(path), path)
    if not batches or control_types(batches[-1]) != [ControlType.SNAPSHOT_FOOTER]:
        raise KafkaStorageError(f"{path} has no footer, so it is incomplete")
    return batches


def control_types(batch: RecordBatch) -> list[int | None]:
    """Return the types of a control batch's records; empty for any other batch."""
    return [_control_type(record) for record in batch.records()] if batch.is_control else []


def check_batches(data: bytes, where: str) -> list[RecordBatch]:
    """Split data into batches. Raises `KafkaStorageError` unless all are complete and valid."""
    try:
        batches = list(split_batches(data))
    except KafkaError as error:
        raise KafkaStorageError(f"{where} is corrupt: {error}") from error
    if sum(batch.size_in_bytes for batch in batches) != len(data):
        raise KafkaStorageError(f"{where} ends within a batch")
    for batch in batches:
        if not batch.is_crc_valid():
            raise KafkaStorageError(f"{where} is corrupt: the batch at offset {batch.base_offset} fails its checksum")
    return batches


def _record_batches(
    records: Iterator[StateRecord], now_ms: int, base_offset: int, epoch: int
) -> Iterator[BatchBuilder]:
    builder = BatchBuilder(base_offset=base_offset, leader_epoch=epoch)
    for record in records:
        if builder.size_in_bytes > _BATCH_BYTES:
            yield builder
            base_offset += builder.count
            builder = BatchBuilder(base_offset=base_offset, leader_epoch=epoch)
        builder.append(now_ms, record.key, record.value)
    if builder.count:
        yield builder


def _control_type(record: Record) -> int | None:
    return None if record.key is None else int(_CONTROL_KEY.unpack_from(record.key)[1])
