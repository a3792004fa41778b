"""What `ottla mirror` adds to a Produce request and its response, in one tagged field of each.

The field holds a 16-bit version and a message. Its `partitions` match the partitions of the Produce message in order.
"""

from collections.abc import Sequence
from typing import Final

from ottla.common.protocol.codec import decode, encode
from ottla.common.protocol.mirror_tag import MIRROR_TAG
from ottla.common.protocol.schema import Message, Struct, UnknownTag, array, boolean, int16, int32, int64, string, uuid

VERSION: Final = 0
PRODUCE_VERSION: Final = 13
"""The version of the Produce request, which identifies topics by id."""
FILLER_OFFSETS: Final = 2**31 - 1
"""The most offsets that an empty batch fills, which is as many as a segment can span."""
_VERSION_BYTES: Final = 2


class CopiedPartition(Struct):
    """The copier's report. Without `expected_end` or a problem, the partition is only described.

    A copy is refused unless the log ends at `expected_end`. `fill_to` is where the log must end if that is past the
    batches. `probe_offset` requests `is_blank`. An empty `metadata_problem` clears the last one. `is_leaving` says
    that the copier is about to exit.
    """

    expected_end: int = int64(default=-1)
    fill_to: int = int64(default=-1)
    source_start: int = int64(default=-1)
    source_end: int = int64(default=-1)
    probe_offset: int = int64(default=-1)
    problem: str | None = string(nullable="0+", default=None)
    metadata_problem: str | None = string(nullable="0+", default=None)
    is_leaving: bool = boolean(tag=0)  # tag 1 has been used


class ChangedTopic(Struct):
    """Replaces or removes a topic's mark if it is still `expected_mark`, and grows the topic to `partitions`."""

    topic_id: bytes = uuid()
    expected_mark: str = string()
    mark: str | None = string(nullable="0+", default=None)
    partitions: int = int32()


class MirrorRequest(Message, versions="0", flexible="0+"):
    """Partitions to copy or describe, and changes to the metadata. All `topics` change together or none does.

    `skips_schema_ids` makes the registry leave a gap in its ids. `added_access` and `removed_access` change the record
    of the ACLs and quotas that the copier has made, and `reads_access` asks for that record.
    """

    partitions: list[CopiedPartition] = array(CopiedPartition)
    topics: list[ChangedTopic] = array(ChangedTopic)
    producer_ids_above: int = int64(default=-1)
    skips_schema_ids: bool = boolean(tag=0)
    reads_access: bool = boolean(tag=1)
    added_access: list[int] = array(int64, tag=2)
    removed_access: list[int] = array(int64, tag=3)


class MirrorPartitionState(Struct):
    """A partition as its leader sees it. `source_end` is -1 until a copier has reported to this leader.

    `is_blank` means that no batch lies between `probe_offset` and the high watermark. `is_unattended` means that no
    copier has reported lately.
    """

    is_mirror: bool = boolean()
    is_copying: bool = boolean()
    is_blank: bool = boolean()
    log_start: int = int64()
    high_watermark: int = int64()
    log_end: int = int64()
    source_end: int = int64(default=-1)
    lag_ms: int = int64(default=-1)
    problem: str | None = string(nullable="0+", default=None)
    metadata_problem: str | None = string(nullable="0+", default=None)
    is_unattended: bool = boolean(tag=0)  # tag 1 has been used


class MirrorResponse(Message, versions="0", flexible="0+"):
    """The error is that of the whole request. Those of partitions are in the Produce response.

    `mirror_count` is set for a request without partitions. It includes the mirrors that ACLs hide from the client.
    `is_read_only` tells a served backup from the cluster that it was taken of, which has the same id.
    """

    error_code: int = int16()
    error_message: str | None = string(nullable="0+", default=None)
    next_producer_id: int = int64()
    mirror_count: int = int32()
    partitions: list[MirrorPartitionState] = array(MirrorPartitionState)
    is_read_only: bool = boolean(tag=0)
    copied_access: list[int] = array(int64, tag=1)


def as_tags(message: Message) -> Sequence[UnknownTag]:
    """Return the tagged fields that carry a message."""
    return [UnknownTag(MIRROR_TAG, VERSION.to_bytes(_VERSION_BYTES) + encode(message, VERSION))]


def from_payload[M: Message](cls: type[M], payload: bytes) -> M:
    """Decode the tagged field's content. Raises `UnsupportedVersion` or `DecodeError`."""
    return decode(cls, int.from_bytes(payload[:_VERSION_BYTES]), payload, _VERSION_BYTES)
