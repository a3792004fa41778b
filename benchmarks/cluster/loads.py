"""Loads of pre-encoded requests with acks=all, so that the client takes little of the machine."""

import os
import signal
import time
from collections.abc import Mapping, Sequence
from concurrent.futures import ThreadPoolExecutor
from threading import Semaphore
from typing import Final

from benchmarks.cluster.brokers import Brokers
from benchmarks.target import LoadFailed
from benchmarks.wire import TIMEOUT_S, Frame, check_produced, fetch_request, produce_request
from ottla.common.records.batch import split_batches
from ottla.common.records.builder import BatchBuilder

type Leaders = Mapping[int, Sequence[int]]

STEADY_REQUESTS_PER_SECOND: Final = 10
STEADY_REQUEST_KILOBYTES: Final = 334
"""For each broker: 10 MB/s in total, and one record for each of 1,000 partitions."""


def small_produces(brokers: Brokers, topic: str, seconds: float) -> list[float]:
    """Return the latencies of consecutive 100-byte records."""
    (leader,), frame, latencies = brokers.leaders(topic), Frame(produce_request(topic, range(1)), 7), []
    with brokers.connect(leader) as connection:
        end = time.perf_counter() + seconds
        while (started := time.perf_counter()) < end:
            connection.send(frame)
            response = connection.receive()
            latencies.append(time.perf_counter() - started)
            check_produced(frame.decode(response))
    return latencies


def inline_produce(brokers: Brokers, topic: str) -> int:
    """Write for a second within the inline budget, and return the number of bytes."""
    (leader,), frame, count = brokers.leaders(topic), _frame(topic, [0], 20), 50
    _run_streams(brokers, [(leader, frame)], count, 1 / count)
    return count * len(frame.data)


def paced_produce(
    brokers: Brokers, topic: str, leaders: Leaders, bytes_per_second: float, seconds: float, *, kilobytes: int = 16
) -> float:
    """Send small batches on two connections per broker, at most at this rate, and return the bytes per second."""
    streams = 2 * [(node, _frame(topic, led, kilobytes)) for node, led in leaders.items()]
    round_bytes, started = sum(len(frame.data) for _, frame in streams), time.perf_counter()
    count = round(bytes_per_second * seconds / round_bytes)
    _run_streams(brokers, streams, count, seconds / count)
    return count * round_bytes / (time.perf_counter() - started)


def bulk_produce(brokers: Brokers, topic: str, leaders: Leaders, megabytes: int) -> float:
    """Send batches of 1 MB on two connections per partition, and return the MB/s."""
    streams = 2 * [(node, _frame(topic, [number], 1000)) for node, led in leaders.items() for number in led]
    count, started = -(-megabytes // len(streams)), time.perf_counter()
    _run_streams(brokers, streams, count, 0)
    return count * len(streams) / (time.perf_counter() - started)


def steady_produce(brokers: Brokers, topic: str, leaders: Leaders, seconds: float) -> list[float]:
    """Write 10 MB/s, each request to all of its broker's partitions, and return the latencies."""
    streams = [(node, _frame(topic, led, round(STEADY_REQUEST_KILOBYTES / len(led)))) for node, led in leaders.items()]
    return _run_streams(brokers, streams, int(seconds * STEADY_REQUESTS_PER_SECOND), 1 / STEADY_REQUESTS_PER_SECOND)


def read_all(brokers: Brokers, topic: str) -> None:
    for node, led in brokers.leaders(topic).items():
        offsets = dict.fromkeys(led, 0)
        with brokers.connect(node) as connection:
            while offsets:
                for row in (
                    connection.call(fetch_request({topic: offsets}, max_wait_ms=500), 11).responses[0].partitions
                ):
                    if row.error_code:
                        raise LoadFailed(f"Fetch failed with error {row.error_code}")
                    for batch in split_batches(row.records or b""):
                        offsets[row.partition_index] = batch.next_offset
                    if offsets[row.partition_index] >= row.high_watermark:
                        del offsets[row.partition_index]


def takeover_seconds(brokers: Brokers, topic: str, node: int, stop: signal.Signals) -> float:
    """Return the time from signalling a broker until others have acknowledged a record for all its partitions."""
    partitions, process = set(brokers.leaders(topic)[node]), brokers.processes[node].process
    started = time.perf_counter()
    process.send_signal(stop)
    brokers.write_to_each(topic, partitions, avoided=node)
    seconds = time.perf_counter() - started
    process.wait(TIMEOUT_S)
    return seconds


def _frame(topic: str, partitions: Sequence[int], kilobytes: int) -> Frame:
    request, builder = produce_request(topic, partitions), BatchBuilder()
    for _ in range(kilobytes):
        builder.append(int(time.time() * 1000), None, os.urandom(1000))
    records = bytes(builder.build())
    for data in request.topic_data[0].partition_data:
        data.records = records
    return Frame(request, 7)


def _run_streams(brokers: Brokers, streams: Sequence[tuple[int, Frame]], count: int, interval: float) -> list[float]:
    """Send each frame `count` times on its own connection, five in flight. Latencies count from the planned time."""

    def run(node: int, frame: Frame) -> list[float]:
        def send() -> None:
            for number in range(count):
                window.acquire()
                time.sleep(max(0, started + number * interval - time.perf_counter()))
                connection.send(frame)

        window, latencies = Semaphore(5), []
        with brokers.connect(node) as connection:
            started = time.perf_counter()
            pool.submit(send)
            try:
                for number in range(count):
                    response = connection.receive()
                    latencies.append(time.perf_counter() - started - number * interval)
                    window.release()
                    check_produced(frame.decode(response))
            finally:
                window.release(count)
        return latencies

    with ThreadPoolExecutor(2 * len(streams)) as pool:
        return [latency for latencies in pool.map(run, *zip(*streams, strict=True)) for latency in latencies]
