"""Write records to stdout at the reader's pace, while heartbeats and signals are still handled."""

import asyncio
import os
import select
import sys
import time
from bisect import bisect_right
from collections.abc import Mapping, Sequence
from contextlib import suppress
from functools import partial
from itertools import accumulate
from typing import Final

from ottla.cli.common.formats import Writer
from ottla.cli.common.output import say_stopped
from ottla.common.records.record import Record
from ottla.common.system.pipes import blocking_descriptor, call_on_thread, wait_ready
from ottla.common.system.system import IS_WINDOWS, writable_bytes
from ottla.model import TopicPartition
from ottla.toolkit.errors import Refused

WRITE_SECONDS: Final = 0.2
YIELD_SECONDS: Final = 0.01
FINISH_SECONDS: Final = 2.0
"""After a stop signal, the time allowed for completing a partly written record."""

SHOWN_POSITIONS: Final = 20

WINDOWS_PIECE_BYTES: Final = 4096
"""The default capacity of a pipe. A larger write could be aborted halfway."""


def reader_exited(outcome: str) -> Refused:
    """Return the error for a group whose output was cut off. `outcome` says what that means for its records."""
    return Refused(f"the program that reads the output has exited, so {outcome}; to read only some, use --count")


class PendingBatch:
    """Formatted records of one partition, and how much of them has been written."""

    def __init__(self, partition: TopicPartition, records: Sequence[Record], next_offset: int, write: Writer) -> None:
        formatted = write(partition, records)
        self.partition = partition
        self.data = memoryview(b"".join(formatted))
        self.written_bytes = 0
        self._boundaries = list(accumulate(map(len, formatted), initial=0))
        self._records = records
        self._next_offset = next_offset

    @property
    def written_records(self) -> int:
        return bisect_right(self._boundaries, self.written_bytes) - 1

    @property
    def is_done(self) -> bool:
        return self.written_bytes == len(self.data)

    @property
    def is_inside_record(self) -> bool:
        return self._boundaries[self.written_records] != self.written_bytes

    @property
    def position(self) -> int:
        """The offset to resume from."""
        return self._next_offset if self.is_done else self._records[self.written_records].offset

    def advance(self, size_bytes: int) -> None:
        self.written_bytes += size_bytes

    def next_piece(self, max_bytes: int) -> memoryview:
        """Return at most `max_bytes`, ending at a record boundary if there is one."""
        limit = self.written_bytes + max_bytes
        boundary = self._boundaries[bisect_right(self._boundaries, limit) - 1]
        return self.data[self.written_bytes : boundary if boundary > self.written_bytes else limit]


class Printer:
    """Writes batches to stdout.

    Attributes:
        count: The number of records written completely.
        has_lost_reader: Whether the pipe, socket or terminal has failed. It has then discarded the records that were
            written but not yet read, so no further progress may be committed.
    """

    def __init__(self) -> None:
        self.count = 0
        self.has_lost_reader = False
        self._stream = sys.stdout.buffer
        self._descriptor = blocking_descriptor(self._stream)
        self._yield_at = 0.0

    async def write_some(self, batch: PendingBatch) -> None:
        """Write until the batch is done, or until a record boundary after `WRITE_SECONDS`. Raises `OSError`."""
        if not batch.data:  # while a filter matches nothing, no write would notice
            self.check_reader()
        before = batch.written_records if batch.written_bytes else 0  # a format may produce no bytes
        deadline = time.monotonic() + WRITE_SECONDS
        try:
            while not batch.is_done and (time.monotonic() < deadline or batch.is_inside_record):
                await self._write_piece(batch)
        except asyncio.CancelledError:
            with suppress(TimeoutError):
                async with asyncio.timeout(FINISH_SECONDS):
                    while batch.is_inside_record:
                        await self._write_piece(batch)
            raise
        finally:
            self.count += batch.written_records - before

    async def _write_piece(self, batch: PendingBatch) -> None:
        if time.monotonic() >= self._yield_at:
            await asyncio.sleep(0)
            self._yield_at = time.monotonic() + YIELD_SECONDS
        if self._descriptor is None:
            written = self._stream.write(batch.data[batch.written_bytes :])
            self._stream.flush()
            batch.written_bytes += written
            return
        try:
            await self._write_to_reader(self._descriptor, batch)
        except OSError:
            self.has_lost_reader = True
            raise

    async def _write_to_reader(self, descriptor: int, batch: PendingBatch) -> None:
        if IS_WINDOWS:
            write = getattr(self._stream, "raw", self._stream).write  # for a console, it converts UTF-8
            await call_on_thread(descriptor, partial(write, batch.next_piece(WINDOWS_PIECE_BYTES)), batch.advance)
        elif await wait_ready(descriptor, for_writing=True):
            with suppress(BlockingIOError):
                batch.written_bytes += os.write(descriptor, batch.next_piece(writable_bytes(descriptor)))

    def left_of(self, limit: int | None) -> int | None:
        """Return how many more records may be written."""
        return None if limit is None else limit - self.count

    def check_reader(self) -> None:
        """Raise `BrokenPipeError` if the reader has exited, so that `consume | head` ends on an idle topic too."""
        if sys.platform != "win32" and self._descriptor is not None:
            poller = select.poll()
            poller.register(self._descriptor, select.POLLOUT)
            if any(events & (select.POLLERR | select.POLLHUP) for _, events in poller.poll(0)):
                self.has_lost_reader = True
                raise BrokenPipeError

    def report_stop(self, positions: Mapping[TopicPartition, int]) -> None:
        """Report the record count and the offsets to resume from."""
        shown = [f"{partition} at {offset}" for partition, offset in sorted(positions.items())]
        say_stopped(self.count, ", ".join(shown[:SHOWN_POSITIONS]) + (" ..." if len(shown) > SHOWN_POSITIONS else ""))
