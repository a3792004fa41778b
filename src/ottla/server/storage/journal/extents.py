"""A journal's entries, merged by segment, and the rules for writing them back."""

from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from ottla.common.records.batch import HEADER_BYTES, RecordBatch
from ottla.errors import KafkaError
from ottla.model import TopicId, TopicPartition
from ottla.server.storage.fs.file_names import LOG_SUFFIX
from ottla.server.storage.fs.files import File, FileSystem
from ottla.server.storage.journal.layout import (
    BLOCK_BYTES,
    Frame,
    FrameBuilder,
    Header,
    decode_entries,
    decode_key,
    encode_header,
    encode_key,
)
from ottla.server.storage.log.scan import intact_prefix
from ottla.server.storage.log.segment import CURRENT_MAGIC, format_offset, walk_batches
from ottla.server.storage.partitions.future_log import segment_bases


@dataclass
class Extent:
    """Consecutive entries of one segment, joined: `data` belongs at `position` of the segment's file."""

    position: int
    data: bytearray
    end_offset: int


class JournaledSegment(NamedTuple):
    """A segment and its extents, oldest first."""

    partition: TopicPartition
    topic_id: TopicId
    base_offset: int
    extents: list[Extent]

    def path_in(self, directory: str) -> str:
        return f"{directory}/{format_offset(self.base_offset)}{LOG_SUFFIX}"


def merge_entries(frames: Sequence[Frame]) -> list[JournaledSegment]:
    merged: dict[tuple[bytes, int], list[Extent]] = {}
    for frame in frames:
        for key, base_offset, position, end_offset, data in decode_entries(frame.entries):
            extents = merged.setdefault((key, base_offset), [])
            if extents and extents[-1].position + len(extents[-1].data) == position:
                extents[-1].data += data
                extents[-1].end_offset = end_offset
            else:
                extents.append(Extent(position, bytearray(data), end_offset))
    return [JournaledSegment(*decode_key(key), base_offset, extents) for (key, base_offset), extents in merged.items()]


def encode_journal(journal_id: bytes, quorum_epoch: int, segments: Iterable[JournaledSegment]) -> bytes:
    """Return a journal file with these segments' extents in a single frame."""
    frame = FrameBuilder(BLOCK_BYTES)  # only `fits` heeds the limit
    for segment in segments:
        key = encode_key(segment.partition, segment.topic_id)
        for extent in segment.extents:
            frame.add(key, segment.base_offset, extent.position, extent.end_offset, [bytes(extent.data)])
    return b"".join([encode_header(Header(journal_id, quorum_epoch, 0)), *frame.build(journal_id, 0)])


def is_replaced(filesystem: FileSystem, directory: str, base_offset: int, extent: Extent, found: bytes) -> bool:
    """True if other valid batches have taken the extent's place, so that writing it back would destroy them.

    That happens in a copy that was made while the broker ran. `found` is what the segment has in that place.
    """
    if any(base_offset < other < extent.end_offset for other in segment_bases(filesystem, directory)):
        return True
    if not int.from_bytes(found, "little") & ~int.from_bytes(extent.data, "little"):
        return False  # only zeroed or cut short, so there is no need to read the whole segment
    valid_bytes = intact_prefix(filesystem, directory, base_offset).size_bytes
    return not extent.data.startswith(found[: max(valid_bytes - extent.position, 0)])


def continues(file: File, base_offset: int, extent: Extent) -> bool:
    """True if the segment's batches end where the extent starts, with lower offsets and no later leader epoch.

    The epoch exposes a log that was lost and has restarted empty: its new batches can end at the same position.
    """
    first, last = RecordBatch(bytes(extent.data[:HEADER_BYTES])), None
    with suppress(KafkaError):  # an invalid batch header
        for span in walk_batches(file, 0, extent.position):
            last = span
    if last is None:
        return not extent.position and first.base_offset >= base_offset
    if last.position + last.size_bytes != extent.position or last.last_offset >= first.base_offset:
        return False
    if last.magic < CURRENT_MAGIC:
        return True
    return RecordBatch(file.pread(HEADER_BYTES, last.position)).partition_leader_epoch <= first.partition_leader_epoch
