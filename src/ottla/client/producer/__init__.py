"""The producer: batching, sending, retries and idempotence."""

from typing import TYPE_CHECKING

from ottla.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from ottla.client.producer.producer import ACKS, Producer, ProducerSettings
    from ottla.client.producer.router import LAST_TIMESTAMP_MS, TopicQueues

__all__ = ["ACKS", "LAST_TIMESTAMP_MS", "Producer", "ProducerSettings", "TopicQueues"]

__getattr__ = lazy_exports(__name__, dict.fromkeys(__all__, "producer"))
