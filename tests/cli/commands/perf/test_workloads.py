"""Loads are as large as was asked for, and what is counted is what Kafka's tools count."""

import asyncio
import zlib
from collections.abc import Iterator

import pytest

from ottla.cli.commands.perf import workloads
from ottla.cli.commands.perf.workloads import consume_load, produce_load
from ottla.client import ProducerSettings, sync
from ottla.testing.cluster import broker_in_thread
from tests.support.polling import until


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    with broker_in_thread() as running:
        with sync.Admin(running.address) as admin:
            for topic in ("read", "letters", "slow"):
                admin.create_topic(topic, partitions=1)
        with sync.Producer(running.address) as producer:
            producer.send("read", b"12345", key=b"123")
            producer.send("read", None, key=b"1")
            producer.send_many("read", [b"x"] * 998)
        yield running.address


def quiet(line: str) -> None:
    """On a busy machine, the output may also report an interval."""


@pytest.mark.parametrize("requested", [1, 2, 500, 1000])
def test_a_consume_load_counts_exactly_the_requested_records(address: str, requested: int) -> None:
    """kafka-consumer-perf-test counts whole polls, up to 499 records more than were asked for."""
    count, size_bytes, seconds = asyncio.run(consume_load(address, "read", requested, quiet))
    assert count == requested
    assert size_bytes == {1: 8, 2: 9}.get(requested, requested + 7)
    assert seconds > 0


def test_a_consume_load_stops_at_the_end_of_the_topic(address: str) -> None:
    assert asyncio.run(consume_load(address, "read", None, quiet))[0] == 1000
    assert asyncio.run(consume_load(address, "read", 1001, quiet))[0] == 1000


def test_produced_values_are_random_letters_that_compress_poorly(address: str) -> None:
    settings = ProducerSettings(linger_ms=0)
    seconds, latencies = asyncio.run(produce_load(address, "letters", 400, 1000, None, settings, quiet))
    with sync.Consumer(address, auto_offset_reset="earliest") as consumer:
        consumer.assign_topics("letters")
        values: list[bytes] = []
        while len(values) < 400:
            batch = consumer.next_batch(5000)
            assert batch is not None
            values += [record.value or b"" for record in batch.records]
    assert {len(value) for value in values} == {1000}
    text = b"".join(values)
    assert text.isalpha()
    assert text.isupper()
    assert len(zlib.compress(text)) > len(text) / 2
    assert len(latencies) == 400
    assert 0 < latencies.figures()["max"] / 1000 <= seconds


def test_a_long_load_reports_its_progress(address: str, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(workloads, "INTERVAL_SECONDS", 0.02)
    told: list[str] = []
    settings = ProducerSettings(linger_ms=0)

    async def run() -> None:
        load = asyncio.create_task(produce_load(address, "slow", 999, 10, 20.0, settings, told.append))
        await until(lambda: len(told) > 1 and not told[-1].startswith("0 "), "two reports")
        load.cancel()
        with pytest.raises(asyncio.CancelledError):
            await load

    asyncio.run(run())
    assert all(line.endswith(" records/s") and " so far, " in line for line in told)
    counts = [int(line.split()[0]) for line in told]
    assert counts == sorted(counts)
    assert 0 < counts[-1] < 999
