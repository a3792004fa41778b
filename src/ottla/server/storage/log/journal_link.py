"""The journal as one log sees it."""

from abc import ABC, abstractmethod


class JournalLink(ABC):
    """Connects a log to the journal of its directory. All methods are called on the event loop."""

    __slots__ = ()

    @abstractmethod
    def commit(self, batches: list[memoryview | bytearray]) -> None:
        """Make everything appended so far durable, through the journal or a flush. Every append passes its batches."""

    @abstractmethod
    def begin_flush(self) -> None:
        """Note that a flush of everything appended so far starts."""

    @abstractmethod
    def end_flush(self, end_offset: int) -> None:
        """Note that the flush succeeded."""

    @abstractmethod
    def discard(self) -> None:
        """Note that the log is being deleted, and will not be flushed again."""

    @abstractmethod
    def first_live_offset(self) -> int | None:
        """Return the base offset of the first segment that a replay would write to, if any.

        From there on, segments may be appended to or deleted, but not rewritten or moved.
        """

    @abstractmethod
    def release_soon(self) -> None:
        """Start a checkpoint if the log has entries, so that its segments can soon be compacted or moved."""
