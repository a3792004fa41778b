"""Paging returns every match exactly once, whatever the direction, filter or time limit."""

import asyncio
from collections import Counter

import pytest

from ottla import client
from ottla.client.sync import Admin, Producer
from ottla.model import TopicPartition
from ottla.server.console.queries import browsing
from ottla.server.console.queries.browsing import Search, browse
from ottla.toolkit.search import fetching
from ottla.toolkit.search.decoding import Decoder
from ottla.toolkit.search.filtering import RecordFilter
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
            await producer.enqueue("t", f"Ä{offset}".encode(), partition=partition, timestamp_ms=at)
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


def fill_with_ages(broker, *ages_by_partition):
    """Give each partition records that are this many seconds old, with their ages as values. Return the sizes."""
    broker.create_topic("t", partitions=len(ages_by_partition))
    now_ms = broker.now_ms

    async def fill(producer):
        for partition, ages in enumerate(ages_by_partition):
            for age in ages:
                await producer.enqueue("t", b"<%d>" % age, partition=partition, timestamp_ms=now_ms - 1000 * age)
        await producer.flush()

    with Producer(broker.address) as producer:
        producer.call(fill)
    return [len(ages) for ages in ages_by_partition]


DAY = 86_400
EVEN_AGES, ODD_AGES = list(range(200, 0, -2)), list(range(199, 0, -2))


@pytest.mark.parametrize(("copies", "later_records"), [(1, 0), (1, 1), (1, 7), (1, 8), (20, 0), (20, 3)])
def test_records_with_old_timestamps_do_not_hide_their_partition(ottla_broker, copies, later_records):
    copied_at = len(ODD_AGES) - later_records
    sizes = fill_with_ages(ottla_broker, EVEN_AGES, [*ODD_AGES[:copied_at], *[DAY] * copies, *ODD_AGES[copied_at:]])
    found = pages(ottla_broker, sizes, Search(50, seconds=60))
    assert Counter(row.partition for row in found[0].rows) == {0: (50 - copies) // 2, 1: (51 + copies) // 2}
    for partition, size in enumerate(sizes):
        offsets = [row.offset for page in found for row in page.rows if row.partition == partition]
        assert offsets == list(reversed(range(size)))


def test_an_old_record_that_does_not_match_does_not_hide_the_matches_before_it(ottla_broker):
    """The old record is the last of the first window, which has no match."""
    sizes = fill_with_ages(ottla_broker, [*range(199, 99, -1)], [15, DAY, *range(9, 2, -1)])
    first_page = pages(ottla_broker, sizes, Search(5, filter=RecordFilter("<1"), seconds=60))[0]
    assert (first_page.rows[0].partition, first_page.rows[0].offset) == (1, 0)


def test_a_timestamp_in_the_future_does_not_lift_the_later_records_of_its_partition(ottla_broker):
    sizes = fill_with_ages(ottla_broker, EVEN_AGES, [-1800, *[DAY] * 10])
    assert {row.partition for row in pages(ottla_broker, sizes, Search(50, seconds=60))[0].rows} == {0}


def test_records_that_are_too_large_to_look_back_on_are_all_shown(ottla_broker, monkeypatch):
    monkeypatch.setattr(browsing, "RESPONSE_BYTES", 1)
    sizes = fill_with_ages(ottla_broker, EVEN_AGES[-10:], ODD_AGES[-10:])
    rows = [row for page in pages(ottla_broker, sizes, Search(50, seconds=60)) for row in page.rows]
    assert [(row.offset, row.partition) for row in rows] == [(n, p) for n in range(9, -1, -1) for p in (1, 0)]
