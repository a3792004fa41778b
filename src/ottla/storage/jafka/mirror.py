"""A mirror of a Kafka-format log in Jafka's format, for clients that fetch by byte position.

Every flush is durably indexed before its data becomes readable. Recovery truncates everything after the last entry: no
client has seen it, and the records are still in the Kafka log.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from ottla.config.log_config import LogConfig
from ottla.errors import KafkaStorageError
from ottla.storage.flush.flusher import FlushWork
from ottla.storage.fs.file_cache import SegmentFile
from ottla.storage.fs.files import File
from ottla.storage.jafka.index import Flushed, encode_entry
from ottla.storage.jafka.log import JafkaLog, JafkaLogSettings
from ottla.storage.log.context import LogContext


class JafkaMirror(JafkaLog):
    """The mirror of one partition."""

    def __init__(
        self, context: LogContext, directory: str, config: LogConfig, settings: JafkaLogSettings, *, kafka_offset: int
    ) -> None:
        """Open the mirror, or create one whose position 0 is `kafka_offset`. Raises the same errors as `JafkaLog`."""
        self._first_kafka_offset = kafka_offset
        super().__init__(context, directory, config, settings)

    def _find_end(self) -> Flushed:
        """Truncate the index and the last segment to the shorter of the two."""
        positions = self._positions
        end = self._segments[-1].end
        if not positions:
            positions.begin_at(Flushed(end, self._first_kafka_offset, self._context.clock.wall_ms()))
        positions.cut(end)
        found = positions.last
        self._truncate(found.position)
        if self._segments[-1].end != found.position:
            raise KafkaStorageError(f"{self._segments[-1].path} ends at {end}, and the log at {found.position}")
        self._forget_old_entries()
        self._is_directory_dirty = True  # the last shutdown may have been unclean
        return found

    def _forget_old_entries(self) -> None:
        """Keep only the entries at segment ends and the last one, if that halves the index."""
        positions = self._positions
        reached = (positions.reaching(segment.end) for segment in self._segments)
        kept = sorted({*(entry for entry in reached if entry is not None), positions.last})
        if 2 * len(kept) < len(positions):
            positions.keep(kept)

    def _new_work(self, files: Sequence[SegmentFile]) -> FlushWork:
        """Sync the messages, then append and sync their index entry."""
        work = super()._new_work(files)
        if self._flushing.position != self._positions.last.position:
            index_file = self._positions.file
            try:
                work.add_last(partial(_append_entry, index_file.lease(), encode_entry(self._flushing)), index_file)
            except OSError:
                work.release()
                raise
        return work

    def _publish(self, reached: Flushed) -> None:
        if self._context.syncs_appends:
            self._positions.remember(reached)
        else:
            self._index(reached)
        self._positions.forget_inner(self._segments[-1].start)
        self.readable = reached

    def _index(self, reached: Flushed) -> None:
        try:
            self._positions.append(reached)
        except OSError as error:  # a restart would convert again what clients have already read
            self.fail(KafkaStorageError(f"{self._directory}: cannot write the position index: {error.strerror}"))

    def _drop_index_before(self, position: int) -> None:
        """Do nothing: the next startup drops obsolete entries."""


def _append_entry(file: File, entry: bytes) -> None:
    file.append(entry)
    file.sync()
