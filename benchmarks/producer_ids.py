"""The memory of many producer ids in one partition, and how long their snapshot blocks the broker at a segment roll."""

import time
from typing import Final

from benchmarks.report import Sheet
from benchmarks.systems import SYSTEMS
from benchmarks.target import started
from benchmarks.wire import Connection, Frame, check_produced, produce_request

PRODUCERS: Final = 300_000
PIPELINED: Final = 500
SEGMENT_MS: Final = 3_600_000
SYSTEM: Final = "ottla-os"
"""Without a flush, the latency of the request that rolls is the time for which the event loop is blocked."""


def measure_producer_ids(rounds: int) -> Sheet:
    sheet = Sheet(f"{PRODUCERS:,} producer ids")
    with started(SYSTEMS[SYSTEM]) as target, Connection(target.address) as connection:
        configs = {"segment.ms": str(SEGMENT_MS), "message.timestamp.after.max.ms": str(2**62)}
        topic = target.create_topic("producers", 1, configs)
        before = target.server.resident_mb()
        for first in range(0, PRODUCERS, PIPELINED):
            frames = [
                Frame(produce_request(topic, range(1), producer_id=number, producer_epoch=0, base_sequence=0), 12)
                for number in range(first, first + PIPELINED)
            ]
            connection.send(*frames)
            for frame in frames:
                check_produced(frame.decode(connection.receive()))
        sheet.put(SYSTEM, "memory per id, bytes", (target.server.resident_mb() - before) * 2**20 / PRODUCERS)
        for number in range(1, rounds + 1):
            request = produce_request(topic, range(1), ahead_ms=2 * number * SEGMENT_MS)
            begin = time.monotonic()
            check_produced(connection.call(request, 12))
            sheet.put(SYSTEM, "pause at a segment roll, ms", (time.monotonic() - begin) * 1e3)
    return sheet
