"""The cursor and reading in pieces agree with decoding a whole batch."""

import pytest

from ottla.common.records.batch import RecordBatch
from ottla.common.records.compression import Codec, deflate, inflate
from ottla.common.records.cursor import RecordCursor
from ottla.common.records.reading import RecordReader
from ottla.common.records.rules import MAX_RECORD_ERRORS, ProduceRules
from ottla.common.records.validation import validate_produced
from ottla.errors import InvalidRecord, RecordValidationFailed
from tests.support.batches import batch

TIMESTAMPS = [5, 9, 3, 9, 7]
BATCH = RecordBatch(
    batch(b"a", None, b"c", b"", b"e", timestamps=TIMESTAMPS, headers=(("h", b"v"),), base_offset=10, codec=Codec.GZIP)
)


def cursor():
    return RecordCursor(BATCH, BATCH.payload())


def test_each_record_is_decoded_as_with_the_batch():
    position = cursor()
    for record in BATCH.decode():
        assert position.advance()
        assert position.decode() == record
        record.headers = ()
        assert position.without_headers() == record
    assert not position.advance()


def test_searches_by_offset_and_time():
    position = cursor()
    assert position.seek(12, 6)
    assert (position.offset, position.timestamp) == (13, 9)
    assert not position.seek(0, 8)
    assert [cursor().find_newest(offset) for offset in (0, 12, 14, 15)] == [(9, 11), (9, 13), (7, 14), None]


def test_a_truncated_payload_is_invalid():
    payload = BATCH.payload()
    for size in range(len(payload)):
        with pytest.raises(InvalidRecord):
            RecordCursor(BATCH, payload[:size]).find_newest(0)


@pytest.mark.parametrize("limit", [13, 15])
@pytest.mark.parametrize("piece_bytes", [0, 15])
def test_pieces_cover_the_visible_records_once(piece_bytes, limit):
    reader, pieces = RecordReader([BATCH], 11, limit=limit, piece_bytes=piece_bytes), []
    while records := reader.next_records():
        pieces.append([record.offset for record in records])
        assert reader.next_fetch_offset == records[-1].offset + 1
    assert [offset for piece in pieces for offset in piece] == list(range(11, limit))
    assert len(pieces[0]) == (2 if piece_bytes else 1)


def test_corrupt_zstd_data_is_not_reported_as_too_large():
    packed = deflate(Codec.ZSTD, b"ab" * 1000)
    with pytest.raises(InvalidRecord, match="corrupt"):
        inflate(Codec.ZSTD, memoryview(packed[:-2]), 5000)


def test_the_list_of_record_errors_is_bounded():
    records = bytearray(batch(*[b""] * (MAX_RECORD_ERRORS + 1), timestamp_ms=1))
    with pytest.raises(RecordValidationFailed) as failure:
        validate_produced(records, ProduceRules(is_compacted=True), 1)
    assert len(failure.value.record_errors) == MAX_RECORD_ERRORS
