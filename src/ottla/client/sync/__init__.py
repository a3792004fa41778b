"""Blocking versions of the producer, consumer, table view and admin client.

    with Producer("localhost:9092") as producer:
        producer.send("orders", "value")

    with Consumer("localhost:9092", group="printers") as consumer:
        consumer.subscribe("orders")
        consumer.process(print, stop_on_signal=True)

Threads may share a client; each process needs its own, which a `LazyProducer` makes on first use.

Network I/O runs on one background event loop. Serializers, deserializers, partitioners, iterables and plain listener
methods run on the calling thread, so they may block or use any client. Switching threads costs more than a record, so
use `enqueue` instead of `send` for throughput.
"""

from ottla.client.runtime import at_exit
from ottla.client.runtime.loop_thread import LoopThread, shared_loop
from ottla.client.sync.lazy import LazyProducer
from ottla.client.sync.producer import BlockingDelivery, Producer
lazy from ottla.client.sync.admin import Admin
lazy from ottla.client.sync.consumer import Consumer
lazy from ottla.client.sync.registry import RegistryClient
lazy from ottla.client.sync.share import ShareConsumer
lazy from ottla.client.sync.view import TableView

__all__ = [
    "Admin",
    "BlockingDelivery",
    "Consumer",
    "LazyProducer",
    "LoopThread",
    "Producer",
    "RegistryClient",
    "ShareConsumer",
    "TableView",
    "shared_loop",
]


at_exit.exit_flush.register_first_flush()
