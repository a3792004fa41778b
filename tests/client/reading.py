"""Read a topic with our client."""

from ottla.client import (
    IsolationLevel,
    TopicPartition,
    sync,
)
from ottla.model import LATEST_TIMESTAMP


def committed_values(address, topic):
    """Read partition 0 up to its high watermark, which requires that no transaction stays open."""
    partition, values = TopicPartition(topic, 0), []
    with sync.Admin(address) as admin:
        end = admin.list_offsets({partition: LATEST_TIMESTAMP})[partition].offset
    with sync.Consumer(
        address, auto_offset_reset="earliest", isolation_level=IsolationLevel.READ_COMMITTED
    ) as consumer:
        consumer.assign([partition])
        for _ in range(2000):
            if consumer.position(partition) >= end:
                return values
            if batch := consumer.next_batch(10):
                values += [record.value.decode() for record in batch.records]
    raise AssertionError("a transaction is still open")
