"""A clock that runs normally but can jump, and the matching correction of clients' timestamps."""

import struct
from typing import Final

from ottla.common.clock import SystemClock
from ottla.common.protocol.messages.produce import ProduceRequest
from ottla.common.records.batch import ATTRIBUTES_AT, BASE_TIMESTAMP_AT, CRC_AT, CURRENT_MAGIC, HEADER_BYTES, MAGIC_AT
from ottla.common.records.crc32c import crc32c
from ottla.server.dialects.kafka.admission import Exchange, Interceptor
from ottla.server.dialects.kafka.responses import RequestContext

RECENT_MS: Final = 300_000
"""How long a client may hold a record before sending it: librdkafka's default delivery timeout."""

_SYSTEM: Final = SystemClock()
TIMESTAMPS: Final = struct.Struct(">qq")
_CRC: Final = struct.Struct(">I")


class OffsetClock:
    """The system's clock plus `offset_seconds`."""

    def __init__(self) -> None:
        self.offset_seconds = 0.0

    def wall_ms(self) -> int:
        return _SYSTEM.wall_ms() + int(self.offset_seconds * 1000)

    def monotonic(self) -> float:
        return _SYSTEM.monotonic() + self.offset_seconds


class TimestampShift(Interceptor):
    """Moves batches that clients stamped with the real time to the broker's time.

    Otherwise new records would look as old as the jump: retention would delete them, their producer's state would
    expire, and their segment would never roll.
    """

    def __init__(self, clock: OffsetClock) -> None:
        self._clock = clock

    def allows_fast_path(self, context: RequestContext) -> bool:
        return not self._clock.offset_seconds

    def on_request(self, exchange: Exchange) -> None:
        if isinstance(exchange.request, ProduceRequest):
            for topic in exchange.request.topic_data:
                for partition in topic.partition_data:
                    if isinstance(partition.records, memoryview):
                        _shift(partition.records, int(self._clock.offset_seconds * 1000))


def _shift(batch: memoryview, offset_ms: int) -> None:
    """Shift a valid batch in place. Its records store their timestamps relative to the header's."""
    if len(batch) < HEADER_BYTES or batch[MAGIC_AT] != CURRENT_MAGIC:
        return
    first_ms, max_ms = TIMESTAMPS.unpack_from(batch, BASE_TIMESTAMP_AT)
    now_ms = _SYSTEM.wall_ms() + 1  # some clients round up
    is_recent = now_ms - RECENT_MS <= first_ms <= now_ms and max_ms <= now_ms
    if is_recent and _CRC.unpack_from(batch, CRC_AT)[0] == crc32c(batch[ATTRIBUTES_AT:]):
        TIMESTAMPS.pack_into(batch, BASE_TIMESTAMP_AT, first_ms + offset_ms, max_ms + offset_ms)
        _CRC.pack_into(batch, CRC_AT, crc32c(batch[ATTRIBUTES_AT:]))
