"""Tells transaction markers that compaction removed from those that were lost with a deleted or truncated segment.

Both leave gaps, so missing offsets prove nothing. But compaction keeps a marker as long as any batch of its
transaction, and the producer snapshot at the next segment's base offset shows which transactions had ended by then.
"""

from collections.abc import Mapping, Sequence
from contextlib import closing, suppress
from typing import Final

from ottla.common.records.batch import HEADER_BYTES, RecordBatch
from ottla.errors import KafkaStorageError
from ottla.server.storage.fs.file_names import LOG_SUFFIX, OFFSET_INDEX_SUFFIX, SNAPSHOT_SUFFIX
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.producer_state import CorruptSnapshot, ProducerStates, decode_snapshot
from ottla.server.storage.log.segment import CURRENT_MAGIC, Segment, format_offset, walk_batches

_POSITION_BYTES: Final = 4


def snapshot_path(directory: str, offset: int) -> str:
    return f"{directory}/{format_offset(offset)}{SNAPSHOT_SUFFIX}"


def ends_early(filesystem: FileSystem, segment: Segment) -> bool:
    """True if an inactive segment stops short of the next one. Raises `OSError`."""
    end_offset = indexed_end(filesystem, segment.path)
    return end_offset is not None and end_offset < segment.next_offset  # corruption is for the scrubber to report


def indexed_end(filesystem: FileSystem, stem: str) -> int | None:
    """Return the offset after a segment's last batch, reading only from its last index entry on. Raises `OSError`.

    `stem` is the segment's path without a suffix. The result is 0 if there is no such batch, and None if it is corrupt.
    """
    position = 0
    with suppress(FileNotFoundError), closing(filesystem.open(stem + OFFSET_INDEX_SUFFIX)) as index:
        position = int.from_bytes(index.pread(_POSITION_BYTES, max(index.size() - _POSITION_BYTES, 0)), "big")
    with suppress(KafkaStorageError), closing(filesystem.open(stem + LOG_SUFFIX)) as file:
        return max((span.last_offset + 1 for span in walk_batches(file, position, file.size())), default=0)
    return None


def skip_deleted_batches(
    filesystem: FileSystem, directory: str, producers: ProducerStates, segments: Sequence[Segment], following: int
) -> None:
    """Let each open transaction begin at its first batch in `segments`, and forget those that have none.

    An old snapshot can list a transaction whose batches were deleted since, and then its marker too. Replay would never
    end it. One that the snapshot at `following` confirms is kept, because a missing segment may yet be restored.
    Raises `KafkaStorageError`, `OSError`.
    """
    begun = producers.open_transactions
    for producer_id in _find_ended(filesystem, directory, following, begun, if_unknown=True):
        remaining = _find_transactional_batch(segments, producer_id, begun[producer_id])
        if remaining != begun[producer_id]:
            producers.move_txn_start(producer_id, remaining)


def _find_transactional_batch(segments: Sequence[Segment], producer_id: int, offset: int) -> int | None:
    """Return the base offset of a producer's first transactional data batch from `offset` on."""
    for segment in segments:
        if segment.next_offset > offset:
            for span in segment.batches_from(segment.position_from(offset)):
                if span.magic >= CURRENT_MAGIC:
                    batch = RecordBatch(segment.file.get().pread(HEADER_BYTES, span.position))
                    if batch.producer_id == producer_id and batch.is_transactional and not batch.is_control:
                        return span.base_offset
    return None


def find_lost_marker(filesystem: FileSystem, directory: str, producers: ProducerStates, following: int) -> str | None:
    """Describe a transaction that is open in `producers` and ended in the gap before a segment, if any."""
    begun = producers.open_transactions
    ended = ended_before(filesystem, directory, following, begun)
    if not ended:
        return None
    return (
        f"records before segment {following} are missing, including the marker of the transaction of "
        f"producer {ended[0]} from offset {begun[ended[0]]}"
    )


def ended_before(filesystem: FileSystem, directory: str, offset: int, first_offsets: Mapping[int, int]) -> list[int]:
    """Of open transactions, given by producer id, return those that the snapshot at `offset` shows to have ended.

    Raises `OSError`.
    """
    return _find_ended(filesystem, directory, offset, first_offsets, if_unknown=False)


def _find_ended(
    filesystem: FileSystem, directory: str, offset: int, first_offsets: Mapping[int, int], *, if_unknown: bool
) -> list[int]:
    if not first_offsets:
        return []
    try:
        states = decode_snapshot(filesystem.read(snapshot_path(directory, offset)))
    except FileNotFoundError, CorruptSnapshot:
        return list(first_offsets) if if_unknown else []
    later = {one.producer_id: one.current_txn_first_offset for one in states}
    return [one for one, first in first_offsets.items() if (begun := later.get(one)) is None or begun > first]
