"""The consumer: subscriptions, positions and fetching."""

from typing import TYPE_CHECKING

from ottla.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from ottla.client.consumer.consumer import Consumer

__all__ = ["Consumer"]

__getattr__ = lazy_exports(__name__, dict.fromkeys(__all__, "consumer"))
