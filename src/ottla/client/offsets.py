"""Released import path of `ottla.client.list_offsets`."""

from ottla.client.list_offsets import OffsetAndTimestamp, OffsetAnswers, list_offsets

__all__ = ["OffsetAndTimestamp", "OffsetAnswers", "list_offsets"]
