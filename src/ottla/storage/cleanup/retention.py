"""Which of a log's oldest segments may go: a decision without side effects.

Three rules, applied one after the other from the oldest segment on, so that one pass reaches a fixed point (Kafka's
order since KAFKA-12177):

1. What lies wholly below the log start offset goes, under every `cleanup.policy`.
2. With `delete` in the policy: while the log without its oldest segment is still at least `retention.bytes` large.
3. With `delete` in the policy: what is older than `retention.ms`, strictly.

Nothing at or above the high watermark goes. The newest segment may go as well; its log then begins a new one at its
end, so that the end offset never falls.

A segment is as old as its newest record says. Where that lies in the future, or no record has a time (0 counts as none:
so does a damaged index speak), it is as old as its file: one wrong clock must not pin the disk (KAFKA-6482). Times that
are too early cannot be told from right ones; `message.timestamp.before.max.ms` keeps them out.

`Sweeper`: applies retention to every log, opened or not, a few at a time.

The decision is `retention`'s. What it needs of cold segments (newest timestamp, time of the file) is read on a thread;
logs that nobody has touched since the start are looked at there too, and opened only when something has to go. Segments
that go are taken out of their log on the loop, get a name that ends in `.deleted` on a thread, and lie in the trash for
`file.delete.delay.ms`.
"""

from __future__ import annotations

import logging
import struct
from collections import deque
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Final, NamedTuple, Protocol

from ottla.config.log_config import LogConfig
from ottla.errors import KafkaError
from ottla.model import NO_TIMESTAMP_MS, TopicPartition
from ottla.storage.background_tasks import Background
from ottla.storage.fs.delayed_delete import Trash
from ottla.storage.fs.files import FileSystem
from ottla.storage.log.context import LogHost
from ottla.storage.log.partition_log import PartitionLog
from ottla.storage.log.segment import (
    DELETED_SUFFIX,
    LOG_SUFFIX,
    TIME_INDEX_SUFFIX,
    Segment,
    format_offset,
)

_log = logging.getLogger(__name__)

_LOGS_AT_ONCE: Final = 50
_TIME_ENTRY: Final = struct.Struct(">qi")


class SegmentInfo(NamedTuple):
    """What retention knows of a segment. `end_offset` is one past its last; times in ms since 1970."""

    end_offset: int
    size_bytes: int
    max_timestamp_ms: int
    modified_ms: int


class Expired(NamedTuple):
    """How many of the oldest segments go, and by which rule the last of them does ("" when none)."""

    segments: int
    reason: str


def is_timestamp_in_future(segment: SegmentInfo, now_ms: int) -> bool:
    return segment.max_timestamp_ms > now_ms


def age_ms(segment: SegmentInfo, now_ms: int) -> int:
    """Return how old a segment counts; below zero for a file from the future, which then stays."""
    timestamp_ms = segment.max_timestamp_ms
    if timestamp_ms <= 0 or is_timestamp_in_future(segment, now_ms):
        timestamp_ms = segment.modified_ms
    return now_ms - timestamp_ms


def find_expired(
    segments: Sequence[SegmentInfo], config: LogConfig, *, log_start_offset: int, high_watermark: int, now_ms: int
) -> Expired:
    """Decide for the segments of one log, oldest first."""
    count, reason = 0, ""
    while count < len(segments) - 1 and segments[count].end_offset <= log_start_offset:
        count, reason = count + 1, "log start offset"
    if "delete" not in config.cleanup_policy:
        return Expired(count, reason)
    deletable = count + _count_deletable(segments[count:], high_watermark)
    if config.retention_bytes >= 0:
        excess_bytes = sum(segment.size_bytes for segment in segments[count:]) - config.retention_bytes
        while count < deletable and segments[count].size_bytes <= excess_bytes:
            excess_bytes -= segments[count].size_bytes
            count, reason = count + 1, "retention.bytes"
    if config.retention_ms >= 0:
        old = _count_old(segments[count:deletable], config.retention_ms, now_ms)
        if old:
            count, reason = count + old, "retention.ms"
    return Expired(count, reason)


def _count_old(segments: Sequence[SegmentInfo], retention_ms: int, now_ms: int) -> int:
    """Return how many at the front are too old; those that compaction has emptied go with what follows them."""
    count = 0
    for index, segment in enumerate(segments):
        if segment.size_bytes and age_ms(segment, now_ms) <= retention_ms:
            break
        if segment.size_bytes:
            count = index + 1
    return count


def _count_deletable(segments: Sequence[SegmentInfo], high_watermark: int) -> int:
    """Return how many consumers have been able to see in full. An empty newest segment is not worth replacing."""
    for index, segment in enumerate(segments):
        is_newest = index == len(segments) - 1
        if segment.end_offset > high_watermark or (is_newest and not segment.size_bytes):
            return index
    return len(segments)


class SweptLog(NamedTuple):
    """One log as a sweep sees it. `log` is None while nobody has opened it."""

    partition: TopicPartition
    directory: str
    config: LogConfig
    log_start_offset: int
    log: PartitionLog | None


class SweptLogs(Protocol):
    """Where a sweep finds its logs."""

    def swept_logs(self) -> list[SweptLog]: ...

    def find_opened(self, partition: TopicPartition) -> PartitionLog | None:
        """Return the log as it is opened now, None when it is not, or gone."""

    def log(self, partition: TopicPartition) -> PartitionLog:
        """Return the log, opened if need be. Raises `KafkaError`."""


class _Look(NamedTuple):
    """What a thread found: facts of the segments that are on disk, oldest first, with their base offsets."""

    swept: SweptLog
    bases: list[int]
    facts: list[SegmentInfo]


class Sweeper:
    """Retention over all logs. One sweep at a time; all methods run on the loop."""

    __slots__ = ("_background", "_host", "_logs", "_queue", "_trash", "_warned", "is_running")

    def __init__(self, logs: SweptLogs, host: LogHost, background: Background, trash: Trash) -> None:
        self._logs = logs
        self._host = host
        self._background = background
        self._trash = trash
        self._queue: deque[SweptLog] = deque()
        self._warned: set[str] = set()
        """Segments about whose future timestamps was spoken."""
        self.is_running = False

    def sweep(self) -> None:
        """Begin a sweep; nothing happens while the last one still runs."""
        if self.is_running:
            return
        self._queue.extend(swept for swept in self._logs.swept_logs() if _may_expire(swept))
        self._next()

    def _next(self) -> None:
        self.is_running = bool(self._queue) and not self._background.is_stopping
        if not self.is_running:
            self._queue.clear()
            return
        batch = [self._queue.popleft() for _ in range(min(_LOGS_AT_ONCE, len(self._queue)))]
        looks: list[_Look] = []
        self._background.submit(partial(self._look, batch, looks), partial(self._apply_all, looks))

    def _look(self, batch: Iterable[SweptLog], looks: list[_Look]) -> None:
        """Read what there is to know, on a thread. A log that goes away, or has no segment yet, is passed over."""
        for swept in batch:
            try:
                looks.append(look_at(self._host.filesystem, swept))
            except FileNotFoundError:
                continue
            except OSError as error:
                if self._host.filesystem.exists(swept.directory):
                    _log.warning("retention cannot look at %s: %s", swept.directory, error)

    def _apply_all(self, looks: Sequence[_Look], error: BaseException | None) -> None:
        for look in looks:
            try:
                self._apply(look)
            except (KafkaError, OSError) as failure:
                _log.warning("retention cannot be applied to %s: %s", look.swept.partition, failure)
        if error is not None:
            _log.error("retention ended early: %s", error)
        self._next()

    def _apply(self, look: _Look) -> None:
        partition = look.swept.partition
        log = self._logs.find_opened(partition)
        if log is None:
            is_gone = look.swept.log is not None
            if is_gone or not self._decide(look.swept, look.facts, look.facts[-1].end_offset).segments:
                return
            log = self._logs.log(partition)
        is_another = look.swept.log not in (None, log)
        if is_another or log.is_compacting or log.failure is not None:
            return
        known = dict(zip(look.bases, look.facts, strict=True))
        now_ms = self._host.clock.wall_ms()
        facts = [_merge(segment, known.get(segment.base_offset), now_ms) for segment in log.segments]
        self._warn_of_future(log, facts)
        expired = find_expired(
            facts,
            log.config,
            log_start_offset=log.log_start_offset,
            high_watermark=log.high_watermark,
            now_ms=now_ms,
        )
        if expired.segments:
            self._remove(log, expired)

    def _decide(self, swept: SweptLog, facts: Sequence[SegmentInfo], end: int) -> Expired:
        now_ms = self._host.clock.wall_ms()
        start = swept.log_start_offset
        return find_expired(facts, swept.config, log_start_offset=start, high_watermark=end, now_ms=now_ms)

    def _warn_of_future(self, log: PartitionLog, facts: Sequence[SegmentInfo]) -> None:
        """Say once per segment that its records' times cannot be what retention goes by."""
        for segment, fact in zip(log.segments, facts, strict=True):
            if is_timestamp_in_future(fact, self._host.clock.wall_ms()) and segment.path not in self._warned:
                self._warned.add(segment.path)
                _log.warning(
                    "%s%s has records from the future (%d ms); retention goes by the time of its file",
                    segment.path,
                    LOG_SUFFIX,
                    fact.max_timestamp_ms,
                )

    def _remove(self, log: PartitionLog, expired: Expired) -> None:
        taken = log.take_oldest(expired.segments)
        _log.info(
            "%s: %d segments of %d bytes go by %s; the log starts at %d",
            log.partition,
            len(taken),
            sum(segment.size_bytes for segment in taken),
            expired.reason,
            log.log_start_offset,
        )
        self._warned.difference_update(segment.path for segment in taken)
        self._throw_away(log, taken)

    def _throw_away(self, log: PartitionLog, segments: Sequence[Segment]) -> None:
        """Rename the files of segments that the log has no more, and have them removed after a delay."""
        renamed: list[str] = []
        paths = [path for segment in segments for path in segment.all_paths()]

        def done(error: BaseException | None) -> None:
            if error is not None:
                _log.warning("files of deleted segments cannot be renamed: %s", error)
            self._trash.add(renamed, log.config.file_delete_delay_ms)

        work = partial(mark_deleted, self._host.filesystem, paths, renamed)
        self._background.submit(partial(log.names.change, work), done)


def mark_deleted(filesystem: FileSystem, paths: Iterable[str], renamed: list[str]) -> None:
    """Give files the ending `.deleted`, in order; `renamed` gets those that there were. Raises `OSError`."""
    for path in paths:
        try:
            filesystem.rename(path, path + DELETED_SUFFIX)
        except FileNotFoundError:
            continue
        renamed.append(path + DELETED_SUFFIX)


def look_at(filesystem: FileSystem, swept: SweptLog) -> _Look:
    """Read the facts of a log's segments from its directory. Raises `OSError`, also where it has none (yet)."""
    names = filesystem.list(swept.directory)
    stems = (name.removesuffix(LOG_SUFFIX) for name in names if name.endswith(LOG_SUFFIX))
    bases = sorted(int(stem) for stem in stems if stem.isdecimal())
    if not bases:
        raise FileNotFoundError(f"{swept.directory} has no segments")
    facts: list[SegmentInfo] = []
    for base_offset, following in zip(bases, [*bases[1:], None], strict=True):
        path = f"{swept.directory}/{format_offset(base_offset)}"
        size_bytes = filesystem.size(path + LOG_SUFFIX)
        end_offset = base_offset + bool(size_bytes) if following is None else following
        newest_ms = _newest_timestamp(filesystem, path + TIME_INDEX_SUFFIX)
        facts.append(SegmentInfo(end_offset, size_bytes, newest_ms, filesystem.modified_ms(path + LOG_SUFFIX)))
    return _Look(swept, bases, facts)


def _newest_timestamp(filesystem: FileSystem, path: str) -> int:
    """Return the timestamp of a time index's last entry; none where that cannot be told."""
    try:
        file = filesystem.open(path)
    except FileNotFoundError:
        return NO_TIMESTAMP_MS
    try:
        size_bytes = file.size()
        if size_bytes < _TIME_ENTRY.size or size_bytes % _TIME_ENTRY.size:
            return NO_TIMESTAMP_MS
        entry = file.pread(_TIME_ENTRY.size, size_bytes - _TIME_ENTRY.size)
    finally:
        file.close()
    timestamp_ms: int = _TIME_ENTRY.unpack(entry)[0]
    return timestamp_ms


def _may_expire(swept: SweptLog) -> bool:
    log, config = swept.log, swept.config
    if log is not None and log.log_start_offset > log.segments[0].base_offset:
        return True
    if log is not None and len(log.segments) == 1 and not log.active.size_bytes:
        return False
    return "delete" in config.cleanup_policy and (config.retention_ms >= 0 or config.retention_bytes >= 0)


def _merge(segment: Segment, found: SegmentInfo | None, now_ms: int) -> SegmentInfo:
    """Prefer what the log itself knows: the newest segment's index is not on disk yet."""
    timestamp_ms = segment.max_timestamp_ms
    modified_ms = now_ms
    if found is not None:
        timestamp_ms = max(timestamp_ms, found.max_timestamp_ms)
        modified_ms = found.modified_ms
    return SegmentInfo(segment.next_offset, segment.size_bytes, timestamp_ms, modified_ms)
