"""A partition's history: its older sealed segments, whose rows stay in the database.

A partition seals a segment at least every hour, so its rows would eventually fill the leader's memory and slow down
every failover. The leader keeps only the newest, and a summary of each page of older ones. `pager.py` loads the rest.
"""

import asyncio
from collections.abc import Sequence
from dataclasses import dataclass
from typing import Final

from ottla.server.storage.remote import SealedSegment, SegmentInfo

RESIDENT_ROWS: Final = 8
PAGE_ROWS: Final = 64


@dataclass(eq=False, slots=True)
class Page:
    """A summary of consecutive rows. It is replaced when they change, because they are cached under its identity."""

    base_offset: int
    end_offset: int
    rows: int
    log_bytes: int
    max_timestamp_ms: int
    has_aborted: bool

    @classmethod
    def of(cls, rows: Sequence[SealedSegment]) -> Page:
        return cls(
            rows[0].base_offset,
            rows[-1].end_offset,
            len(rows),
            sum(row.log_bytes for row in rows),
            max(row.max_timestamp_ms for row in rows),
            any(row.aborted for row in rows),
        )

    def followed_by(self, later: Page) -> Page:
        return Page(
            self.base_offset,
            later.end_offset,
            self.rows + later.rows,
            self.log_bytes + later.log_bytes,
            max(self.max_timestamp_ms, later.max_timestamp_ms),
            self.has_aborted or later.has_aborted,
        )


class History:
    """The segments below `end_offset`, which is 0 if there are none."""

    def __init__(self, end_offset: int) -> None:
        self.end_offset = end_offset
        self.pages: list[Page] | None = None if end_offset else []
        """None until the rows have been summarised."""
        self.oldest: SegmentInfo | None = None
        """Remembered by retention, which need not load a page while this segment is kept."""
        self.lock = asyncio.Lock()
        """Held while rows are read or deleted, so that the pages always describe what a query finds."""

    @property
    def log_bytes(self) -> int:
        """Zero until the summaries are loaded, so a new leader reports too small a size for a while."""
        return sum(page.log_bytes for page in self.pages or ())

    def extend(self, rows: Sequence[SealedSegment]) -> None:
        """Add the segments that follow a summarised history."""
        assert self.pages is not None
        for start in range(0, len(rows), PAGE_ROWS):
            page = Page.of(rows[start : start + PAGE_ROWS])
            if self.pages and self.pages[-1].rows + page.rows <= PAGE_ROWS:
                page = self.pages.pop().followed_by(page)
            self.pages.append(page)
            self.end_offset = page.end_offset

    def clear(self) -> None:
        self.end_offset, self.pages, self.oldest = 0, [], None
