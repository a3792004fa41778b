"""The durable end offset of the metadata log, persisted before any acknowledgement.

After a power loss, a log's tail can have holes followed by valid batches. Only this file shows whether a hole lost
acknowledged records. Kafka ignores the file and truncates at any hole. So if the directory comes from a Kafka broker
that crashed, nothing shows whether the last changes of its metadata log are missing.

Every flush appends a 16-byte big-endian entry: offset (8), leader epoch (4), CRC-32C of both (4). The last valid entry
applies if `quorum-state` has the same epoch; otherwise another broker has written since.
"""

import struct
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.common.records.crc32c import crc32c
from ottla.server.storage.fs.file_names import QUORUM_STATE, RECOVERY_POINT, SNAPSHOT_SUFFIX, file_offsets
from ottla.server.storage.fs.files import FileSystem, is_out_of_descriptors
from ottla.server.storage.logdir.quorum_state import CorruptQuorumState, read_quorum_state

_ENTRY: Final = struct.Struct(">qi")
_CRC: Final = struct.Struct(">I")
_ENTRY_BYTES: Final = _ENTRY.size + _CRC.size
_MAX_ENTRIES: Final = 4096
"""The file is rewritten after this many entries."""


class RecoveryPoint(NamedTuple):
    """All records below `offset` were durable in `leader_epoch`."""

    offset: int
    leader_epoch: int


class MetadataRecoveryPoint:
    """Call `read` at startup, `begin` for a new epoch, and `advance` from each flush."""

    __slots__ = ("_count", "_filesystem", "_leader_epoch", "_offset", "path")

    def __init__(self, filesystem: FileSystem, directory: str) -> None:
        self.path = f"{directory}/{RECOVERY_POINT}"
        self._filesystem = filesystem
        self._leader_epoch = 0
        self._offset = -1
        self._count = 0

    def read(self) -> RecoveryPoint | None:
        """Return the newest entry, None where there is none. Raises `OSError`."""
        if not self._filesystem.exists(self.path):
            return None
        data = self._filesystem.read(self.path)
        newest: RecoveryPoint | None = None
        for position in range(0, len(data) - _ENTRY_BYTES + 1, _ENTRY_BYTES):
            entry = data[position : position + _ENTRY_BYTES]
            if entry != _seal(entry[: _ENTRY.size]):
                break
            newest = RecoveryPoint(*_ENTRY.unpack_from(entry))
        return newest

    def begin(self, offset: int, leader_epoch: int) -> None:
        """Durably replace the file with a single entry. Raises `OSError`."""
        self._leader_epoch = leader_epoch
        self._replace(offset)

    def advance(self, offset: int) -> None:
        """Durably record that all records below `offset` are on disk.

        If the write fails, the file is deleted, so that recovery treats every record as acknowledged. Raises `OSError`
        if file descriptors ran out, which is retriable.
        """
        if offset <= self._offset:
            return
        try:
            if self._offset < 0 or self._count >= _MAX_ENTRIES:
                self._replace(offset)
            else:
                self._append(offset)
        except OSError as error:
            if is_out_of_descriptors(error):
                raise
            with suppress(OSError):  # the old entry is still a lower bound, and the next flush replaces the file
                self._delete()

    def _append(self, offset: int) -> None:
        file = self._filesystem.open(self.path)
        try:
            file.append(_seal(_ENTRY.pack(offset, self._leader_epoch)))
            file.sync()
        finally:
            file.close()
        self._offset = offset
        self._count += 1

    def _replace(self, offset: int) -> None:
        self._filesystem.replace(self.path, _seal(_ENTRY.pack(offset, self._leader_epoch)))
        self._offset, self._count = offset, 1

    def _delete(self) -> None:
        self._offset = -1
        self._filesystem.remove(self.path)
        self._filesystem.sync_directory(self.path.rpartition("/")[0])


def read_durable_offset(filesystem: FileSystem, directory: str, *, was_clean: bool) -> int:
    """Return an offset that the metadata log is known to have reached on disk. Raises `OSError`.

    Kafka keeps no recovery point for this log, but a clean shutdown leaves a producer snapshot at its end.
    """
    point = MetadataRecoveryPoint(filesystem, directory).read()
    offsets = [] if point is None or _is_superseded(filesystem, directory, point) else [point.offset]
    if was_clean and filesystem.exists(directory):
        offsets += file_offsets(filesystem.list(directory), SNAPSHOT_SUFFIX)
    return max(offsets, default=0)


def _is_superseded(filesystem: FileSystem, directory: str, point: RecoveryPoint) -> bool:
    try:
        state = read_quorum_state(filesystem, f"{directory}/{QUORUM_STATE}")
    except CorruptQuorumState:
        return False
    return state is not None and state.leader_epoch > point.leader_epoch


def _seal(entry: bytes) -> bytes:
    """Return an entry with its checksum."""
    return entry + _CRC.pack(crc32c(entry))
