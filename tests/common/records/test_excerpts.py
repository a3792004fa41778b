"""An excerpt has exactly the records that decoding its whole batch would give."""

from random import Random

import pytest

from ottla.common.records.batch import RecordBatch
from ottla.common.records.builder import BatchBuilder
from ottla.common.records.compression import Codec
from ottla.common.records.excerpts import MAX_PAYLOAD_BYTES, Excerpts
from tests.support.batches import batch

JOBS = [b"job %d" % number for number in range(20)]


def values(data):
    return [record.value for record in RecordBatch(data).decode()]


@pytest.mark.parametrize("is_append_time", [False, True])
@pytest.mark.parametrize("codec", Codec)
def test_ranges_in_any_order_equal_those_of_the_whole_batch(codec, is_append_time):
    random, excerpts = Random(codec), Excerpts()
    builder = BatchBuilder(codec=codec, base_offset=1000, producer_id=7, producer_epoch=1, base_sequence=30)
    for delta in sorted(random.sample(range(60), 40)):  # as after compaction
        builder.append_at(delta, random.randrange(9000), b"k", random.randbytes(delta) or None, (("h", b"v"),))
    if is_append_time:
        builder.set_append_time(5)
    data = memoryview(builder.build())
    records, last = RecordBatch(data).decode(), 999
    for _ in range(100):
        first = random.choice((last, last + 1, random.randrange(1000, 1060)))
        last = first + random.randrange(4)
        excerpt = RecordBatch(excerpts.extract("reader", data, first, last))
        wanted = [record for record in records if first <= record.offset <= last]
        assert excerpt.is_crc_valid()
        assert excerpt.decode(is_strict=True) == (wanted or records)


UNSUITABLE = {
    "nothing": lambda: b"",
    "few records": lambda: batch(*JOBS[:3]),
    "two batches": lambda: batch(*JOBS) + batch(*JOBS, base_offset=20),
    "truncated": lambda: batch(*JOBS)[:-1],
    "wrong checksum": lambda: batch(*JOBS).replace(b"job 0", b"JOB 0"),
    "too large when decompressed": lambda: batch(*JOBS, bytes(MAX_PAYLOAD_BYTES), codec=Codec.ZSTD),
}


@pytest.mark.parametrize("case", UNSUITABLE)
def test_other_data_is_returned_unchanged_and_not_kept(case):
    data, excerpts = memoryview(UNSUITABLE[case]()), Excerpts()
    assert excerpts.extract("reader", data, 0, 0) is data
    assert excerpts.size_bytes == 0


def test_a_kept_batch_does_not_stand_in_for_another_at_the_same_offsets():
    excerpts = Excerpts()
    excerpts.extract("reader", memoryview(batch(*JOBS, timestamp_ms=1)), 0, 0)
    other = memoryview(batch(*map(bytes.upper, JOBS), timestamp_ms=1))
    assert values(excerpts.extract("reader", other, 1, 1)) == [b"JOB 1"]


def test_a_reader_without_room_gets_whole_batches_until_another_reaches_its_last_record():
    data, excerpts = memoryview(batch(*JOBS)), Excerpts(capacity_bytes=1)
    assert values(excerpts.extract("first", data, 0, 0)) == JOBS[:1]
    assert excerpts.extract("second", data, 0, 0) is data
    assert values(excerpts.extract("first", data, 19, 19)) == JOBS[19:]
    assert values(excerpts.extract("second", data, 1, 1)) == JOBS[1:2]
