"""Recovers from a write error that `close` has reported, as it can on NFS when a quota is exceeded."""

from contextlib import suppress

from ottla.common.records.batch import RecordBatch
from ottla.errors import KafkaError
from ottla.server.storage.log.segment import Segment


def resolve_close_error(segment: Segment, flushed_offset: int) -> None:
    """After such an error, write the unflushed batches again, so that a sync covers them. Raises `OSError`.

    If they are no longer intact, the error stays and fails that sync.
    """
    with suppress(KafkaError):  # an invalid batch header
        is_in_doubt = segment.file.close_error is not None and segment.next_offset > flushed_offset
        if not is_in_doubt or _write_again(segment, flushed_offset):
            segment.file.close_error = None


def _write_again(segment: Segment, offset: int) -> bool:
    end = segment.position_from(offset)
    file = segment.file.get()
    for span in segment.batches_from(end):
        data = file.pread(span.size_bytes, span.position)
        if len(data) != span.size_bytes or not RecordBatch(data).is_crc_valid():
            return False
        file.pwrite(data, span.position)
        end += span.size_bytes
    return end == segment.size_bytes
