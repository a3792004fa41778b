"""A range is read to its end, or the error says what is missing."""

import asyncio
import math

import pytest

from ottla.client import Admin, TopicPartition
from ottla.errors import OffsetOutOfRange, RequestTimedOut
from ottla.toolkit.search import fetching
from tests.support.empty_fetches import withhold_records

PARTITION = TopicPartition("t", 0)


@pytest.fixture
def read(ottla_broker, monkeypatch):
    ottla_broker.create_topic("t", partitions=1)
    for number in range(3):
        ottla_broker.produce("t", str(number))

    async def offsets(deadline, **options):
        async with Admin(ottla_broker.address) as admin:
            await admin.describe_topic("t")
            monkeypatch.setattr(admin.cluster, "deadline", lambda: asyncio.get_running_loop().time() + deadline)
            runs = fetching.read_ranges(admin.cluster, {PARTITION: range(1, 3)}, **options)
            return [record.offset async for run in runs for record in run.records]

    return lambda deadline=60, **options: asyncio.run(offsets(deadline, **options))


def lower_high_watermark(fetched):
    fetched.partitions[PARTITION].high_watermark = 1


@pytest.mark.parametrize("change", [lambda _: None, lower_high_watermark, lambda fetched: fetched.partitions.clear()])
def test_an_empty_response_is_retried(read, monkeypatch, change):
    withhold_records(monkeypatch, fetching, 2, change)
    assert read() == [1, 2]


@pytest.mark.parametrize(
    ("change", "error"), [(lambda _: None, RequestTimedOut), (lower_high_watermark, OffsetOutOfRange)]
)
def test_what_stays_unread_is_named(read, monkeypatch, change, error):
    monkeypatch.setattr(fetching, "MIN_EMPTY_FETCHES", 2)
    withhold_records(monkeypatch, fetching, math.inf, change)
    with pytest.raises(error, match="could not read t-0 from offset 1 to 2"):
        read(deadline=0)


def test_the_caller_chooses_the_size_of_a_fetch(read, ottla_broker):
    assert read(partition_bytes=1) == [1, 2]
    assert len(ottla_broker.requests("Fetch")) == 2
