"""The bounded workloads of `ottla perf`."""

import asyncio
import shlex
import time
from collections.abc import AsyncIterator, Callable, Iterator, Mapping
from contextlib import asynccontextmanager
from functools import partial
from itertools import cycle
from random import Random
from string import ascii_uppercase
from typing import Final

from ottla.cli.commands.perf.latencies import Latencies, timed_each
from ottla.cli.common.client_config import client_properties
from ottla.cli.common.options import cluster_settings, producer_settings
from ottla.cli.common.output import count_text, say_stopped
from ottla.client.consumer.consumer import Consumer
from ottla.client.producer.delivery import Delivery
from ottla.client.producer.producer import Producer, ProducerSettings
from ottla.errors import UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.toolkit.errors import Refused

POLL_MS: Final = 100
"""Poll timeout. The last offsets may be transaction markers or compacted, in which case no record arrives."""

LATE_SECONDS: Final = 10.0
"""Records not received this long after the last send count as lost."""

INTERVAL_SECONDS: Final = 5.0
"""The progress interval, the same as in Kafka's tools."""

TEXT_BYTES: Final = 1_048_576
"""Size of the value pool. It exceeds the default batch size, so no batch repeats a value."""

_TO_LETTERS: Final = bytes(ord(ascii_uppercase[byte % len(ascii_uppercase)]) for byte in range(256))

type Reporter = Callable[[str], None]
"""Receives a progress line."""


async def produce_load(
    bootstrap: str,
    topic: str,
    records: int,
    size_bytes: int,
    rate: float | None,
    settings: ProducerSettings,
    report: Reporter,
) -> tuple[float, Latencies]:
    """Send `records` records, at `rate` per second if given.

    Returns the seconds until the last acknowledgement and the sampled latencies. Raises the first delivery error.
    """
    latencies = Latencies()
    timed = timed_each(records)
    values = _values(size_bytes)
    async with Producer(bootstrap, settings=settings, cluster=cluster_settings()) as producer:
        await _check_topic(producer, topic)

        def acknowledged(sent: float, delivery: Delivery) -> None:
            latencies.note(time.perf_counter() - sent)

        started = time.perf_counter()
        async with _interval_lines(lambda: producer.delivered_count, report):
            for number, value in zip(range(records), values, strict=False):
                if rate is not None:
                    await _keep_pace(started, number, rate)
                if number % timed:
                    await producer.enqueue(topic, value)
                else:
                    sent = time.perf_counter()
                    delivery = await producer.enqueue(topic, value)
                    delivery.add_done_callback(partial(acknowledged, sent))
                if producer.failed_count:
                    break  # flush raises the error
            await producer.flush()
        return time.perf_counter() - started, latencies


async def _check_topic(client: Producer | Consumer, topic: str) -> None:
    """Raise `Refused` if the topic does not exist; a benchmark never creates one."""
    try:
        await (client.partitions_of(topic, 0) if isinstance(client, Producer) else client.partitions_of(topic))
    except UnknownTopicOrPartition:
        raise Refused(f"topic {topic!r} does not exist; try: ottla topics create {shlex.quote(topic)}") from None


def _values(size_bytes: int) -> Iterator[bytes]:
    """Cycle through seeded random values. Capital letters, as in kafka-producer-perf-test, keep them compressible."""
    pieces = max(1, TEXT_BYTES // max(1, size_bytes))
    text = Random(0).randbytes(pieces * size_bytes).translate(_TO_LETTERS)
    return cycle([text[at * size_bytes : (at + 1) * size_bytes] for at in range(pieces)])


async def _keep_pace(started: float, number: int, rate: float) -> None:
    """Wait until record `number` is due. Very short waits are skipped because a timer costs more than a record."""
    early = started + number / rate - time.perf_counter()
    if early > 0.002:
        await asyncio.sleep(early)


async def consume_load(bootstrap: str, topic: str, records: int | None, report: Reporter) -> tuple[int, int, float]:
    """Read a topic from its beginning to its current end, or at most `records` records.

    Returns the record count, the bytes of keys and values, and the elapsed seconds.
    """
    count = size_bytes = 0
    fetch = client_properties().fetch_settings()
    async with Consumer(
        bootstrap, settings=fetch, auto_offset_reset="earliest", cluster=cluster_settings()
    ) as consumer:
        await _check_topic(consumer, topic)
        await consumer.assign_topics(topic)
        ends = await consumer.end_offsets(consumer.assignment)
        started = finished = time.perf_counter()
        async with _interval_lines(lambda: count, report):
            while (records is None or count < records) and not _has_read_to(consumer, ends):
                batch = await consumer.next_batch(POLL_MS)
                if batch is None:
                    continue
                counted = batch.records if records is None else batch.records[: records - count]
                count += len(counted)
                size_bytes += sum(len(record.key or b"") + len(record.value or b"") for record in counted)
                finished = time.perf_counter()
        return count, size_bytes, finished - started


def _has_read_to(consumer: Consumer, ends: Mapping[TopicPartition, int]) -> bool:
    return all((consumer.known_position(partition) or 0) >= end for partition, end in ends.items())


@asynccontextmanager
async def _interval_lines(count: Callable[[], int], report: Reporter) -> AsyncIterator[None]:
    """Report the count and rate periodically, and the final count on cancellation."""
    reporting = asyncio.create_task(_report_intervals(count, report))
    try:
        yield
    except asyncio.CancelledError:
        say_stopped(count())
        raise
    finally:
        reporting.cancel()


async def _report_intervals(count: Callable[[], int], report: Reporter) -> None:
    then, count_then = time.perf_counter(), 0
    while True:
        await asyncio.sleep(INTERVAL_SECONDS)
        now, count_now = time.perf_counter(), count()
        rate = (count_now - count_then) / (now - then)
        report(f"{count_text(count_now, 'record')} so far, {rate:,.0f} records/s")
        then, count_then = now, count_now


async def measure_latency(
    bootstrap: str, topic: str, records: int, size_bytes: int, rate: float, acks: str
) -> tuple[Latencies, Latencies]:
    """Return the acknowledgement and end-to-end latencies of records sent to partition 0."""
    partition = TopicPartition(topic, 0)
    acknowledged, received = Latencies(), Latencies()
    values = _values(size_bytes)
    fetch = client_properties().fetch_settings()
    sent_at: dict[int, float] = {}
    async with (
        Producer(bootstrap, settings=producer_settings(acks=acks, linger_ms=0), cluster=cluster_settings()) as producer,
        Consumer(bootstrap, settings=fetch, auto_offset_reset="latest", cluster=cluster_settings()) as consumer,
    ):
        await _check_topic(consumer, topic)
        await consumer.assign([partition])
        await consumer.position(partition)

        async def read() -> None:
            while len(received) < records:
                batch = await consumer.next_batch()
                now = time.perf_counter()
                for record in batch.records if batch is not None else ():
                    number = int.from_bytes((record.key or b"")[:8], "big")
                    if number in sent_at:
                        received.note(now - sent_at.pop(number))

        def on_acknowledged(sent: float, delivery: Delivery) -> None:
            acknowledged.note(time.perf_counter() - sent)

        reader = asyncio.create_task(read())
        started = time.perf_counter()
        try:
            for number in range(records):
                await _keep_pace(started, number, rate)
                sent = sent_at[number] = time.perf_counter()
                delivery = await producer.enqueue(topic, next(values), key=number.to_bytes(8, "big"), partition=0)
                delivery.add_done_callback(partial(on_acknowledged, sent))
                if producer.failed_count:
                    break  # flush raises the error
            await producer.flush()
            async with asyncio.timeout(LATE_SECONDS):
                await reader
        except asyncio.CancelledError:
            say_stopped(len(received))
            raise
        except TimeoutError:
            raise Refused(f"only {len(received):,} of {count_text(records, 'record')} were received") from None
        finally:
            reader.cancel()
    return acknowledged, received
