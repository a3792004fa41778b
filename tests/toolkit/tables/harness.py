"""A topic in memory, for tests of columns and queries that need no broker."""

import json

from ottla.common.records.record import Record
from ottla.model import TopicPartition
from ottla.toolkit.tables.ranges import RecordChunk
from ottla.toolkit.tables.sampling import ScanOptions
from ottla.toolkit.tables.scan import TopicScan
from ottla.toolkit.tables.topic import TopicTable

PARTITION = TopicPartition("t", 0)


class Topic:
    """Records in memory, in the place of a `TopicSource`. The sample has the first and the last ten."""

    topic = "t"

    def __init__(self, values, keys=()):
        keys = [key.encode() for key in keys] or [None] * len(values)
        self.records = [Record(at, 0, keys[at], text.encode("latin-1")) for at, text in enumerate(values)]
        self.reads = 0

    def resolve(self, *_, waits=True):
        return {PARTITION: range(len(self.records))}

    def read(self, ranges, *, keeps_receipts=False):
        offsets = ranges[PARTITION]
        self.reads += offsets == range(len(self.records))
        for start in offsets[::10]:
            chunk = RecordChunk()
            chunk.add(0, self.records[start : min(start + 10, offsets.stop)])
            yield chunk

    def scan(self, **options):
        return TopicScan.sampled(self, self.resolve(), ScanOptions(sample=1, **options))

    def table(self, **options):
        return TopicTable(self.scan(**options))


def hidden(texts, usual="null", shape="%s"):
    """Put values where the sample does not reach."""
    return Topic([shape % text for text in [*[usual] * 10, *texts, *[usual] * 10]])


def cells(*values):
    """Return a topic whose field `x` has these values."""
    return Topic([json.dumps({"x": value}) for value in values])


def columns(**fields):
    """Return a topic whose fields have these values."""
    return Topic([json.dumps(dict(zip(fields, row, strict=True))) for row in zip(*fields.values(), strict=True)])
