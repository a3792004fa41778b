"""Released import path of `ottla.client.list_offsets`."""

from ottla.client.list_offsets import OffsetAndTimestamp, OffsetResults, list_offsets

__all__ = ["OffsetAndTimestamp", "OffsetResults", "list_offsets"]
