"""A mirror of a Kafka-format log in Jafka's format, for clients that fetch by byte position.

Every flush is durably indexed before its data becomes readable. Recovery truncates everything after the last entry: no
client has seen it, and the records are still in the Kafka log.

Position 0 is the oldest record that the partition had when the mirror was created. An operator can discard a damaged
mirror instead of repairing it, by removing the partition's `*.jafka` files and `jafka.positions` while the broker is
stopped. The positions of the new mirror then start again at 0.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from typing import Final

from ottla.common.config.log_config import LogConfig
from ottla.common.health.health import Problem, ProblemKind
from ottla.errors import KafkaStorageError
from ottla.model import TopicPartition
from ottla.server.storage.flush.flusher import FlushWork
from ottla.server.storage.fs.file_cache import SegmentFile
from ottla.server.storage.fs.files import File
from ottla.server.storage.jafka.index import Flushed, append_entry
from ottla.server.storage.jafka.log import JafkaLog, JafkaLogSettings
from ottla.server.storage.jafka.segment import JafkaSegment
from ottla.server.storage.log.context import LogContext

_log = logging.getLogger(__name__)

_MAX_APPENDED_ENTRIES: Final = 4096
"""After this many flushes the index is rewritten without their entries, all of which opening it would read."""


class JafkaMirror(JafkaLog):
    """The mirror of one partition."""

    def __init__(
        self,
        context: LogContext,
        partition: TopicPartition,
        directory: str,
        config: LogConfig,
        settings: JafkaLogSettings,
        *,
        kafka_offset: int,
    ) -> None:
        """Open the mirror, or create one whose position 0 is `kafka_offset`. Raises the same errors as `JafkaLog`."""
        self._first_kafka_offset = kafka_offset
        self._index_error: OSError | None = None
        """Why the last flush could not append its index entry."""
        self._has_old_entries = False
        self._appended_entries = 0
        super().__init__(context, partition, directory, config, settings)

    def _find_end(self) -> Flushed:
        """Truncate the index and the last segment to the shorter of the two."""
        positions = self._positions
        end = self._segments[-1].end
        if not positions:
            positions.begin_at(Flushed(end, self._first_kafka_offset, self._context.clock.wall_ms()))
        positions.remove_after(end)
        found = positions.last
        self._truncate(found.position)
        if self._segments[-1].end != found.position:
            raise KafkaStorageError(f"{self._segments[-1].path} ends at {end}, and the log at {found.position}")
        if 2 * len(needed := self._needed_entries()) < len(positions) and not self._context.hold.is_active:
            positions.keep(needed)
        self.new_files.note_directory_change()  # the last shutdown may have been unclean
        return found

    def _needed_entries(self) -> list[Flushed]:
        """Return the entries at segment ends and the last one."""
        reached = (self._positions.reaching(segment.end) for segment in self._segments)
        return sorted({*(entry for entry in reached if entry is not None), self._positions.last})

    def _new_work(self, files: Sequence[SegmentFile]) -> FlushWork:
        """Sync the messages, then append and sync their index entry. Under the `os` policy, `_publish` appends it."""
        is_due = self._has_old_entries or self._appended_entries >= _MAX_APPENDED_ENTRIES
        if is_due and not self._context.hold.is_active:
            self.new_files.note_directory_change()
            with suppress(OSError):  # the next flush retries
                self._positions.keep(self._needed_entries())
                self._has_old_entries, self._appended_entries = False, 0
        work = super()._new_work(files)
        if self._context.syncs_appends and self._flushing.position != self._positions.last.position:
            index_file = self._positions.file
            try:
                work.add_last(partial(self._append_entry, index_file.lease(), self._flushing), index_file)
            except OSError:
                work.release()
                raise
            self._appended_entries += 1
        return work

    def _append_entry(self, file: File, entry: Flushed) -> None:
        try:
            append_entry(file, entry)
        except OSError as error:  # unlike a failed fsync, this can be repeated
            self._index_error = error
        else:
            file.sync()

    def _publish(self, reached: Flushed) -> None:
        error, self._index_error = self._index_error, None
        if not self._context.syncs_appends:
            try:
                self._positions.append(reached)
                error = None
            except OSError as failure:
                error = failure
        if error is not None:  # a restart would convert again what clients have already read
            message = f"{self.directory}: cannot write the position index: {error.strerror}"
            self._context.retries.report(
                Problem(ProblemKind.MIRROR, self.partition, message, is_outage=True), _log, self.flush
            )
            return
        self._context.health.resolve(ProblemKind.MIRROR, self.partition)
        self._positions.remember(reached)
        self._positions.forget_inner(self._segments[-1].start)
        self.readable = reached

    def fail_flush(self, error: BaseException) -> None:
        """Leave no marker: in this directory it would refer to the Kafka log."""
        self._guard.fail_flush(error, self.directory, None)

    def _before_truncation(self, segments: Sequence[JafkaSegment], position: int) -> None:
        """Allow it: the records are still in the Kafka log."""

    def _drop_index_before(self, position: int) -> None:
        """Leave it to the next flush: a running one may be appending to the index."""
        self._has_old_entries = True
