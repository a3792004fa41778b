"""Released import path of `ottla.client.requests.list_offsets`."""

from ottla.client.requests.list_offsets import OffsetAndTimestamp, OffsetResults, list_offsets

__all__ = ["OffsetAndTimestamp", "OffsetResults", "list_offsets"]
