"""Encode the partitions of a Fetch response directly from their reads.

A sessionless response lists every requested partition, and building four message objects for each costs several times
more than reading it. A test compares these bytes with the declared codec's in every version.
"""

import struct
from typing import Final, cast, final

from librt.strings import write_i16_be, write_i32_be, write_i64_be
from mypy_extensions import i64

from ottla.common.protocol.headers import build_frame
from ottla.common.protocol.messages.fetch import FetchableTopicResponse, FetchResponse
from ottla.common.protocol.plans import write_tags
from ottla.common.protocol.primitives import Writer
from ottla.common.protocol.schema import EncodedArray
from ottla.errors import FencedLeaderEpoch, NotLeaderOrFollower
from ottla.server.broker.fetch.plan import FetchEntry
from ottla.server.broker.partition import PartitionRead
from ottla.server.dialects.kafka.errors import error_code
from ottla.server.dialects.session import Part

LOG_START_FROM_VERSION: Final = 5
SESSIONS_FROM_VERSION: Final = 7
READ_REPLICA_FROM_VERSION: Final = 11
FLEXIBLE_FROM_VERSION: Final = 12
TOPIC_IDS_FROM_VERSION: Final = 13
LEADER_FROM_VERSION: Final = 16
LEADER_ERRORS: Final = (NotLeaderOrFollower, FencedLeaderEpoch)
"""Errors that are accompanied by the current leader (KIP-951)."""

NO_READ_REPLICA: Final = -1
DIVERGING_EPOCH_TAG: Final = 0
CURRENT_LEADER_TAG: Final = 1
_DIVERGING_EPOCH: Final = struct.Struct(">iqx")
_CURRENT_LEADER: Final = struct.Struct(">iix")


@final
class TopicsEncoder:
    """Encodes `FetchResponse.responses`. Consecutive entries of one topic share a topic element."""

    __slots__ = ("_is_flexible", "_next", "_topic_count", "_topic_end", "_version", "_writer", "entries", "reads")

    def __init__(self, entries: list[FetchEntry], reads: list[PartitionRead], version: int) -> None:
        self.entries = entries
        self.reads = reads
        self._version: i64 = version
        self._is_flexible = version >= FLEXIBLE_FROM_VERSION
        self._writer = Writer()
        self._next = 0
        self._topic_end = 0
        self._topic_count = 0

    def write(self, count: int) -> bool:
        """Encode up to `count` more partitions, and return whether any remain."""
        end = min(self._next + count, len(self.entries))
        for index in range(self._next, end):
            if index == self._topic_end:
                self._begin_topic(index)
            self._write_partition(self.entries[index].partition, self.reads[index])
            if self._is_flexible and index + 1 == self._topic_end:
                self._writer.merged.append(0)  # no tagged fields
        self._next = end
        return end < len(self.entries)

    def finish(self) -> list[FetchableTopicResponse]:
        """Encode the remaining partitions and return the array."""
        self.write(len(self.entries))
        return self._writer.finish_array(self._topic_count, self)

    def finish_frame(self, correlation_id: int, session_id: int) -> list[Part]:
        """Encode the remaining partitions and return the frame of a response that has no other content."""
        self.write(len(self.entries))
        head = Writer()
        head.int32(correlation_id)
        if self._is_flexible:  # neither the header nor the body has tagged fields
            head.merged.append(0)
            self._writer.merged.append(0)
        head.int32(0)  # throttle time
        if self._version >= SESSIONS_FROM_VERSION:
            head.int16(0)  # error code
            head.int32(session_id)
        head.length(self._topic_count, self._is_flexible)
        return cast("list[Part]", build_frame(head.merged.getvalue(), self._writer.finish()))

    def _begin_topic(self, start: int) -> None:
        entries, writer = self.entries, self._writer
        first, end = entries[start], start + 1
        if self._version >= TOPIC_IDS_FROM_VERSION:
            writer.uuid(first.topic_id)
            while end < len(entries) and entries[end].topic_id == first.topic_id:
                end += 1
        else:
            writer.string(first.topic, self._is_flexible)
            while end < len(entries) and entries[end].topic == first.topic:
                end += 1
        writer.length(end - start, self._is_flexible)
        self._topic_end = end
        self._topic_count += 1

    def _write_partition(self, partition: int, read: PartitionRead) -> None:
        writer, offsets, is_flexible = self._writer, read.offsets, self._is_flexible
        out = writer.merged
        write_i32_be(out, partition)
        write_i16_be(out, 0 if read.error is None else error_code(read.error))
        write_i64_be(out, offsets.high_watermark)
        write_i64_be(out, offsets.last_stable_offset)
        if self._version >= LOG_START_FROM_VERSION:
            write_i64_be(out, offsets.log_start_offset)
        self._write_aborted_transactions(read)
        if self._version >= READ_REPLICA_FROM_VERSION:
            write_i32_be(out, NO_READ_REPLICA)
        writer.length(read.size_bytes, is_flexible)
        if read.size_bytes:
            writer.splice(read.spans)
        if is_flexible:
            if read.error is None and read.diverging_epoch is None:
                writer.merged.append(0)
            else:
                self._write_tagged_fields(read)

    def _write_aborted_transactions(self, read: PartitionRead) -> None:
        writer, aborted = self._writer, read.aborted_transactions
        writer.length(-1 if aborted is None else len(aborted), self._is_flexible)
        if aborted:
            for transaction in aborted:
                writer.int64(transaction.producer_id)
                writer.int64(transaction.first_offset)
                if self._is_flexible:
                    writer.merged.append(0)

    def _write_tagged_fields(self, read: PartitionRead) -> None:
        tagged: list[tuple[int, bytes]] = []
        if read.diverging_epoch is not None:
            tagged.append((DIVERGING_EPOCH_TAG, _DIVERGING_EPOCH.pack(*read.diverging_epoch)))
        if self._version >= LEADER_FROM_VERSION and isinstance(read.error, LEADER_ERRORS):
            tagged.append((CURRENT_LEADER_TAG, _CURRENT_LEADER.pack(read.leader_id, read.leader_epoch)))
        write_tags(self._writer, tagged, (), flexible=True)


def fetched_partitions(response: FetchResponse) -> list[tuple[FetchEntry, PartitionRead]]:
    """Return the partitions that the Fetch handler encoded into a response, with their sizes and errors."""
    topics = response.responses
    if isinstance(topics, EncodedArray) and isinstance(topics.source, TopicsEncoder):
        return list(zip(topics.source.entries, topics.source.reads, strict=True))
    return []
