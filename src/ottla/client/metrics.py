"""Released import path of `ottla.client.sync.metrics`."""

from ottla.client.sync.metrics import ConsumerCollector

__all__ = ["ConsumerCollector"]
