"""Record batches as producers send them."""

import time

from ottla.common.records.builder import BatchBuilder
from ottla.testing.clock import START_WALL_MS


def batch(*values, key=None, keys=(), timestamp_ms=None, timestamps=(), headers=(), producer=None, **header) -> bytes:
    """Return a batch with one record for each value.

    `key` and `timestamp_ms` (by default the real time) apply to all records, `keys` and `timestamps` to one each.
    `producer` is the id, epoch and base sequence. Other arguments are those of `BatchBuilder`.
    """
    if timestamp_ms is None:
        timestamp_ms = int(time.time() * 1000)
    if producer is not None:
        header |= zip(("producer_id", "producer_epoch", "base_sequence"), producer, strict=True)
    builder = BatchBuilder(**header)
    for index, value in enumerate(values):
        builder.append(timestamps[index] if timestamps else timestamp_ms, keys[index] if keys else key, value, headers)
    return builder.build()


def writable_batch(*values, timestamp_ms=START_WALL_MS, **options) -> bytearray:
    """Return a batch for a log or a `Broker`, which stamp it in place. Its bytes are the same in every run."""
    return bytearray(batch(*values, timestamp_ms=timestamp_ms, **options))


def append_values(broker, topic, *values, **options):
    """Append one batch to partition 0 of a `Broker`, at the broker's time, and return its ticket."""
    records = writable_batch(*values, **{"timestamp_ms": broker.clock.wall_ms(), **options})
    return broker.append(broker.partition(topic, 0), memoryview(records))
