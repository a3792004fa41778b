"""Paging returns every match exactly once, whatever the direction, filter or time limit."""

import pytest

from ottla.client.sync import Admin, Producer
from ottla.console.queries.browsing import Search, browse
from ottla.model import TopicPartition
from ottla.search.filtering import RecordFilter

SIZES = (300, 0, 7, 90)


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
            page, rest, _ = await browse(admin.cluster, rest, search)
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
