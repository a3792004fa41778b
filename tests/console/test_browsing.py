"""Paging returns every match exactly once, whatever the direction, filter or time limit."""

import asyncio
from collections import Counter

import pytest

from ottla import client
from ottla.client.sync import Admin, Producer
from ottla.console.queries import browsing
from ottla.console.queries.browsing import Search, browse
from ottla.model import TopicPartition
from ottla.search import fetching
from ottla.search.decoding import Decoder
from ottla.search.filtering import RecordFilter
from tests.support.empty_fetches import withhold_records

SIZES = (100, 0, 7, 40)


@pytest.mark.slow
@pytest.mark.parametrize("is_newest_first", [True, False])
def test_pages_cover_all_matches_in_order(ottla_broker, is_newest_first):
    ottla_broker.create_topic("t", partitions=len(SIZES))
    start = ottla_broker.now_ms
    records = sorted((start + n * (p + 1), n, p) for p, size in enumerate(SIZES) for n in range(size))

    async def fill(producer):
        for at, offset, partition in records:
            await producer.send("t", f"Ä{offset}".encode(), partition=partition, timestamp_ms=at)
        await producer.flush()

    async def read_all(admin, search):
        rows, rest = [], {TopicPartition("t", partition): range(size) for partition, size in enumerate(SIZES)}
        while rest:
            page, rest, *_ = await browse(admin.cluster, rest, search)
            assert len(page) <= search.limit
            rows += [row[:3] for row in page]
        return rows

    async def check(admin):
        for text in ("", "ä2", "77", "absent"):
            expected = [row for row in records if text in f"ä{row[1]}"]
            complete = await read_all(admin, Search(13, is_newest_first, RecordFilter(text), seconds=60))
            assert complete == sorted(expected, reverse=is_newest_first)
            assert await read_all(admin, Search(13, is_newest_first, RecordFilter(text), seconds=0)) == complete

    with Producer(ottla_broker.address) as producer, Admin(ottla_broker.address) as admin:
        producer.call(fill)
        admin.call(check)


class Counting(Decoder):
    def __init__(self):
        super().__init__()
        self.seen = Counter()

    async def decode(self, record):
        self.seen[record.value] += 1
        return await super().decode(record)


def pages(broker, sizes, search, decoder=None):
    async def read():
        found, rest = [], {TopicPartition("t", partition): range(size) for partition, size in enumerate(sizes)}
        async with client.Admin(broker.address) as admin:
            while rest:
                found.append(await browse(admin.cluster, rest, search, decoder))
                assert found[-1].rest != rest
                rest = found[-1].rest
        return found

    return asyncio.run(read())


@pytest.mark.slow
@pytest.mark.parametrize("is_newest_first", [True, False])
@pytest.mark.parametrize(("seconds", "round_bytes"), [(0, 2**20), (60, 1), (60, 40), (0, 1)])
def test_no_work_is_discarded_when_time_or_memory_runs_out(
    ottla_broker, monkeypatch, is_newest_first, seconds, round_bytes
):
    monkeypatch.setattr(browsing, "RESPONSE_BYTES", round_bytes)
    ottla_broker.create_topic("t", partitions=2)
    for number in range(30):
        padding = " " * 200 * (10 < number < 20)
        ottla_broker.produce("t", f'{{"n": {number}{padding}}}', partition=number % 2)
    decoder = Counting()
    pages(ottla_broker, (15, 15), Search(5, is_newest_first, RecordFilter("absent"), seconds=seconds), decoder)
    assert list(decoder.seen.values()) == [1] * 30


@pytest.mark.parametrize("is_newest_first", [True, False])
def test_each_unexamined_record_is_counted_on_one_page(ottla_broker, is_newest_first):
    ottla_broker.create_topic("t", partitions=1)
    for number in range(20):
        ottla_broker.produce("t", '{"at": 1}' if number % 2 else '{"at": "2026-03-01"}')
    found = pages(ottla_broker, [20], Search(3, is_newest_first, RecordFilter("", "", "at > 2026-01-01"), seconds=60))
    assert sum(len(page.rows) for page in found) == sum(page.unexamined.count for page in found) == 10
    assert found[0].unexamined.first.offset == (19 if is_newest_first else 1)


def test_a_stalled_fetch_ends_the_page_with_what_was_found(ottla_broker, monkeypatch):
    class Stalling(Decoder):
        async def decode(self, record):
            if record.offset == 0:
                withhold_records(monkeypatch, fetching, 1)
            return await super().decode(record)

    monkeypatch.setattr(browsing, "OVERRUN_SECONDS", -60)
    ottla_broker.create_topic("t", partitions=1)
    for _ in range(10):
        ottla_broker.produce("t", "v")
    found = pages(ottla_broker, [10], Search(50, False, seconds=60), Stalling())
    assert [(len(page.rows), page.is_partial) for page in found] == [(8, True), (2, False)]
