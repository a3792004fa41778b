"""Released import path of `ottla.client.producer.batching` and `ottla.client.producer.delivery`."""

from ottla.client.producer.batching import (
    HEADER_OVERHEAD_BYTES,
    RECORD_OVERHEAD_BYTES,
    PartitionQueue,
    ProducerBatch,
    max_record_bytes,
    restamped,
)
from ottla.client.producer.delivery import Delivery, RecordMetadata, Written, discard_acknowledged

__all__ = [
    "HEADER_OVERHEAD_BYTES",
    "RECORD_OVERHEAD_BYTES",
    "Delivery",
    "PartitionQueue",
    "ProducerBatch",
    "RecordMetadata",
    "Written",
    "discard_acknowledged",
    "max_record_bytes",
    "restamped",
]
