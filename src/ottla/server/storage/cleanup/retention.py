"""Retention: deletes the oldest segments by log start offset, size and age.

`find_expired` applies three rules in Kafka's order (KAFKA-12177), so that one pass reaches a fixed point:

1. Segments entirely below the log start offset, under any `cleanup.policy`.
2. With `delete`: the oldest segment, while the rest still totals at least `retention.bytes`. A limit that the topic
   only inherits from the broker spares what a required group has not finished.
3. With `delete`: segments strictly older than `retention.ms`, which all required groups have finished.

Rules 2 and 3 never apply to `_schemas`, whatever its settings, because a registry would give the lost ids out again.

Nothing at or above the high watermark is deleted. If the active segment expires, the log rolls first.

The time between a backup and its restore does not count (`common/system/pauses.py`).

A segment's age comes from its largest timestamp. If that is in the future or missing (including 0, as in a corrupt
index), the file's modification time is used, so that one wrong clock cannot fill the disk (KAFKA-6482). Timestamps that
are too old are undetectable here; `message.timestamp.before.max.ms` rejects them.

`RetentionManager` scans directories on a thread and opens a log only if something expired. It then asks where the
groups stand, removes segments from the log on the event loop, renames them to `.deleted` on a thread, and deletes them
after `file.delete.delay.ms`.
"""

import logging
import struct
from collections import deque
from collections.abc import Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from functools import partial
from itertools import islice
from typing import Final, NamedTuple, Protocol

from ottla.common.config.log_config import LogConfig
from ottla.common.health.health import Problem, ProblemKind
from ottla.common.system.pauses import Pause, extend_retention
from ottla.errors import KafkaError, KafkaStorageError, UnknownTopicOrPartition
from ottla.model import NO_TIMESTAMP_MS, SCHEMAS_TOPIC, TopicPartition
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.flush.failure_marker import write_file_again
from ottla.server.storage.fs.delayed_delete import DeletionQueue
from ottla.server.storage.fs.file_names import DELETED_SUFFIX, LOG_SUFFIX, TIME_INDEX_SUFFIX, file_offsets
from ottla.server.storage.fs.files import FileSystem, may_exist
from ottla.server.storage.log.boundaries import snapshot_path
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import Segment, format_offset
from ottla.server.storage.logdir.directory import FUTURE_SUFFIX
from ottla.server.storage_interface import ALL_FINISHED, DeletionReview, PlannedDeletion

_log = logging.getLogger(__name__)

_LOGS_PER_STEP: Final = 50
_SEGMENTS_PER_STEP = 64  # not `Final`: the simulation lowers it
_PAUSE_FACTOR: Final = 2
"""Each rename syncs the directory, which delays the appends' fsyncs. So a pause this much longer follows each step."""
_MAX_PAUSE_SECONDS: Final = 1.0
_RETRY_SECONDS: Final = 10.0
_TIME_ENTRY: Final = struct.Struct(">qi")


class SegmentInfo(NamedTuple):
    """A segment as retention sees it. `end_offset` is exclusive; times are in epoch milliseconds."""

    end_offset: int
    size_bytes: int
    max_timestamp_ms: int
    modified_ms: int


class Expired(NamedTuple):
    """The number of expired segments and the rule that expired the last one, if any."""

    segments: int
    reason: str


def is_timestamp_in_future(segment: SegmentInfo, now_ms: int) -> bool:
    return segment.max_timestamp_ms > now_ms


def age_ms(segment: SegmentInfo, now_ms: int) -> int:
    """Return a segment's age. It is negative for a file modified in the future, which is retained."""
    timestamp_ms = segment.max_timestamp_ms
    if timestamp_ms <= 0 or is_timestamp_in_future(segment, now_ms):
        timestamp_ms = segment.modified_ms
    return now_ms - timestamp_ms


def find_expired(
    segments: Sequence[SegmentInfo],
    config: LogConfig,
    *,
    topic: str,
    log_start_offset: int,
    high_watermark: int,
    now_ms: int,
    finished_offset: int,
    pauses: Sequence[Pause] = (),
    before_losses: Collection[int] = (),
) -> Expired:
    """Return how many of a log's segments, oldest first, have expired. Retention and the size cap both ask this.

    Args:
        finished_offset: The topic's required groups, if it has any, have finished the records below it.
        before_losses: As from `count_before_losses`. The age of lost records is unknown, so they expire only together
            with the segment after them.
    """
    count, reason = 0, ""
    while count < len(segments) - 1 and segments[count].end_offset <= log_start_offset:
        count, reason = count + 1, "log start offset"
    if "delete" not in config.cleanup_policy or topic == SCHEMAS_TOPIC:
        return Expired(_stop_before_loss(count, before_losses), reason)
    deletable = count + _count_deletable(segments[count:], high_watermark)
    finished = deletable
    if config.ottla_required_groups:
        finished = count + _count_deletable(segments[count:], min(high_watermark, finished_offset))
    if config.retention_bytes >= 0:
        end = finished if config.inherits_retention_bytes else deletable
        excess_bytes = sum(segment.size_bytes for segment in segments[count:]) - config.retention_bytes
        while count < end and segments[count].size_bytes <= excess_bytes:
            excess_bytes -= segments[count].size_bytes
            count, reason = count + 1, "retention.bytes"
    if config.retention_ms >= 0:
        retention_ms = extend_retention(config.retention_ms, now_ms, pauses)
        old = _count_old(segments[count:finished], retention_ms, now_ms)
        if old:
            count, reason = count + old, "retention.ms"
    return Expired(_stop_before_loss(count, before_losses), reason)


def _stop_before_loss(count: int, before_losses: Collection[int]) -> int:
    while count and count in before_losses:
        count -= 1
    return count


def find_expired_in(log: PartitionLog, segments: Sequence[SegmentInfo], now_ms: int, finished_offset: int) -> Expired:
    """Apply `find_expired` to an open log."""
    return find_expired(
        segments,
        log.config,
        topic=log.partition.topic,
        log_start_offset=log.log_start_offset,
        high_watermark=log.high_watermark,
        now_ms=now_ms,
        finished_offset=finished_offset,
        pauses=log.pauses,
        before_losses=count_before_losses(log),
    )


def count_before_losses(log: PartitionLog) -> list[int]:
    """Return, for each range of lost records that a segment follows, how many segments come before that one."""
    losses = () if log.gaps is None else log.gaps.losses
    counts = (sum(segment.base_offset < loss.stop for segment in log.segments) for loss in losses)
    return [count for count in counts if count < len(log.segments)]


class PlannedRetention(NamedTuple):
    """The `PlannedDeletion` of a log's expired segments."""

    log: PartitionLog
    segments: Sequence[SegmentInfo]
    now_ms: int

    def deletable_before(self, protected_from: int) -> int:
        count = find_expired_in(self.log, self.segments, self.now_ms, protected_from).segments
        return self.segments[count - 1].end_offset if count else 0


def _count_old(segments: Sequence[SegmentInfo], retention_ms: int, now_ms: int) -> int:
    """Count the leading segments that are too old. Empty ones expire with their successor."""
    count = 0
    for index, segment in enumerate(segments):
        if segment.size_bytes and age_ms(segment, now_ms) <= retention_ms:
            break
        if segment.size_bytes:
            count = index + 1
    return count


def _count_deletable(segments: Sequence[SegmentInfo], high_watermark: int) -> int:
    """Count the segments below the high watermark, excluding an empty active segment."""
    for index, segment in enumerate(segments):
        is_newest = index == len(segments) - 1
        if segment.end_offset > high_watermark or (is_newest and not segment.size_bytes):
            return index
    return len(segments)


class RetentionTarget(NamedTuple):
    """A log to check for retention. `log` is None if it is not open."""

    partition: TopicPartition
    directory: str
    config: LogConfig
    log_start_offset: int
    log: PartitionLog | None


class RetentionTargets(Protocol):
    """Gives retention access to the logs."""

    def retention_targets(self) -> Iterator[RetentionTarget]:
        """Yield the logs. Logs may be created and deleted while the iterator is in use."""

    def find_opened(self, partition: TopicPartition) -> PartitionLog | None:
        """Return the log if it is open."""

    def log(self, partition: TopicPartition) -> PartitionLog:
        """Return the log, opening it if necessary. Raises `KafkaError`."""

    def open_step(self, partition: TopicPartition) -> PartitionLog | None:
        """Do one step of opening a log, and return it after the last. Raises `KafkaError`."""


class Scan(NamedTuple):
    """The segments found on disk, oldest first, with their base offsets."""

    target: RetentionTarget
    bases: list[int]
    infos: list[SegmentInfo]
    error: OSError | None = None


class _Due(NamedTuple):
    """An open log that had expired segments at `now_ms`, unless required groups keep them."""

    log: PartitionLog
    scan: Scan
    now_ms: int
    deletion: PlannedDeletion


class RetentionManager:
    """Applies retention to all logs, one pass at a time. Called on the event loop."""

    __slots__ = (
        "_awaited",
        "_background",
        "_context",
        "_deletions",
        "_due",
        "_guard",
        "_has_failed",
        "_logs",
        "_queue",
        "_skipped",
        "_warned",
        "is_running",
    )

    def __init__(
        self, logs: RetentionTargets, context: LogContext, background: BackgroundTasks, deletions: DeletionQueue
    ) -> None:
        self._logs = logs
        self._context = context
        self._background = background
        self._deletions = deletions
        self._guard = context.retention_guard()
        self._due: deque[_Due] = deque()
        """The logs of the current step that wait for the review of their groups."""
        self._queue: Iterator[RetentionTarget] = iter(())
        """The rest of the current pass. Describing thousands of logs at once would stall the clients."""
        self._has_failed = False
        """True if the current pass has failed for any log."""
        self._skipped: set[PartitionLog] = set()
        """The logs whose expired segments the current pass had to leave to the cleaner."""
        self._awaited: set[PartitionLog] = set()
        """Those of the previous pass."""
        self._warned: set[str] = set()
        """Segments whose future timestamps were already logged."""
        self.is_running = False

    def apply_retention(self) -> None:
        """Start a retention pass, unless one is running."""
        if self.is_running:
            return
        self._has_failed = False
        self._queue = filter(_may_expire, self._logs.retention_targets())
        self._next()

    def awaits(self, log: PartitionLog) -> bool:
        """True if a log must not be compacted again yet, or a busy cleaner would keep its expired segments forever."""
        return log in self._awaited or log in self._skipped

    def resume(self) -> None:
        """Start a pass if the cleaner has finished with an awaited log."""
        if not all(log.is_compacting for log in self._awaited):
            self.apply_retention()

    def remove_now(self, log: PartitionLog, count: int) -> None:
        """Delete a log's oldest segments, without the usual delay for their files."""
        self._delete_files(log, log.take_oldest(count), 0)

    def _next(self) -> None:
        batch = [] if self._background.is_stopping else list(islice(self._queue, _LOGS_PER_STEP))
        self.is_running = bool(batch)
        if not self.is_running:
            self._guard.report()
            self._awaited, self._skipped = self._skipped, set()
            if not self._has_failed:
                self._context.health.resolve(ProblemKind.RETENTION, "pass")
            return
        scans: list[Scan] = []
        self._background.submit(
            partial(scan_all, self._context.filesystem, batch, scans, self._context.clock.wall_ms()),
            partial(self._on_scanned, scans, self._context.clock.monotonic()),
        )

    def _on_scanned(self, scans: Sequence[Scan], started_at: float, error: BaseException | None) -> None:
        """Pause as after a step on the loop, because a scan takes the GIL from the loop after every system call."""
        if error is not None:
            self._note_failure(f"retention pass failed: {error}")
        self._background.begin()
        self._context.continue_paced("retention", partial(self._apply_next, deque(scans)), started_at)

    def _apply_next(self, scans: deque[Scan]) -> None:
        """Apply the scans, with pauses while their logs are being opened."""
        started_at, is_opening = self._context.clock.monotonic(), False
        try:
            while scans and not self._background.is_stopping:
                if is_opening := not self._try_apply(scans[0]):
                    break
                scans.popleft()
        finally:
            if is_opening:
                self._context.continue_paced("retention", partial(self._apply_next, scans), started_at)
            else:
                self._guard.review({due.log.partition: due.deletion for due in self._due}, self._remove_next)

    def _remove_next(self, review: DeletionReview) -> None:
        """Shorten the next of the reviewed logs, or else end this step of the pass."""
        if not self._due or self._background.is_stopping:
            self._due.clear()
            self._next()
            self._background.end()
            return
        due = self._due.popleft()
        try:
            self._remove_expired(due, review)
        except (KafkaError, OSError) as error:
            self._note_failure(f"retention cannot be applied to {due.log.partition}: {error}")
        finally:
            self._context.offload.call_soon(partial(self._remove_next, review))

    def _try_apply(self, scan: Scan) -> bool:
        """Return False if this call was a step of opening the log, so that another must follow."""
        if scan.error is not None:
            self._note_failure(f"retention cannot scan {scan.target.directory}: {scan.error}")
            return True
        try:
            return self._apply(scan)
        except UnknownTopicOrPartition:  # deleted since the scan
            pass
        except (KafkaError, OSError) as error:
            self._note_failure(f"retention cannot be applied to {scan.target.partition}: {error}")
        return True

    def _note_failure(self, message: str) -> None:
        self._has_failed = True
        self._context.retries.report(
            Problem(ProblemKind.RETENTION, "pass", message), _log, self.apply_retention, _RETRY_SECONDS
        )

    def _apply(self, scan: Scan) -> bool:
        partition = scan.target.partition
        log = self._logs.find_opened(partition)
        if log is None:
            is_deleted = scan.target.log is not None
            if is_deleted or not self._decide(scan.target, scan.infos, scan.infos[-1].end_offset).segments:
                return True
            self._logs.open_step(partition)
            return False
        is_recreated = scan.target.log not in (None, log)
        if is_recreated or not can_remove_from(log):
            return True
        now_ms = self._context.clock.wall_ms()
        infos = describe_segments(log, scan, now_ms)
        self._warn_of_future(log, infos)
        if find_expired_in(log, infos, now_ms, ALL_FINISHED).segments:
            self._due.append(_Due(log, scan, now_ms, PlannedRetention(log, infos, now_ms)))
        return True

    def _remove_expired(self, due: _Due, review: DeletionReview) -> None:
        """Decide again, because the log and its settings may have changed during the review."""
        log, scan, now_ms, _ = due
        if self._logs.find_opened(log.partition) is not log or not can_remove_from(log):
            return
        infos = describe_segments(log, scan, now_ms)
        expired = find_expired_in(log, infos, now_ms, review.finished_offset(log.partition))
        if expired.segments and log.is_compacting:
            self._skipped.add(log)
        elif expired.segments and not self._context.hold.defers(self.apply_retention):
            self._remove(log, expired, review)

    def _decide(self, target: RetentionTarget, infos: Sequence[SegmentInfo], end: int) -> Expired:
        now_ms = self._context.clock.wall_ms()
        start = target.log_start_offset
        return find_expired(
            infos,
            target.config,
            topic=target.partition.topic,
            log_start_offset=start,
            high_watermark=end,
            now_ms=now_ms,
            finished_offset=ALL_FINISHED,
            pauses=self._context.pauses,
        )

    def _warn_of_future(self, log: PartitionLog, infos: Sequence[SegmentInfo]) -> None:
        """Warn once per segment about timestamps in the future."""
        for segment, info in zip(log.segments, infos, strict=True):
            if is_timestamp_in_future(info, self._context.clock.wall_ms()) and segment.path not in self._warned:
                self._warned.add(segment.path)
                _log.warning(
                    "%s%s has records from the future (%d ms); retention uses the file's modification time",
                    segment.path,
                    LOG_SUFFIX,
                    info.max_timestamp_ms,
                )

    def _remove(self, log: PartitionLog, expired: Expired, review: DeletionReview) -> None:
        start_offset = log.log_start_offset
        try:
            taken = log.take_oldest(expired.segments)
        except KafkaStorageError:  # no new segment can be created; deleting the inactive ones may change that
            if expired.segments > 1:
                self._remove(log, expired._replace(segments=expired.segments - 1), review)
            raise
        _log.info(
            "%s: deleting %d segments (%d bytes) due to %s; the log start offset is now %d",
            log.partition,
            len(taken),
            sum(segment.size_bytes for segment in taken),
            expired.reason,
            log.log_start_offset,
        )
        self._delete_files(log, taken, log.config.file_delete_delay_ms)
        review.note_deleted(log.partition, range(start_offset, log.log_start_offset), expired.reason)

    def _delete_files(
        self, log: PartitionLog, segments: Sequence[Segment], delay_ms: int, *, is_listed: bool = True
    ) -> None:
        """Take removed segments off the inventory, rename their files a few at a time, and schedule their deletion."""
        step, rest = segments[:_SEGMENTS_PER_STEP], segments[_SEGMENTS_PER_STEP:]
        self._warned.difference_update(segment.path for segment in step)
        renamed: list[str] = []
        started_at = self._context.clock.monotonic()

        def resume() -> None:
            try:
                self._delete_files(log, rest, delay_ms, is_listed=False)
            finally:
                self._background.end()

        def done(error: BaseException | None) -> None:
            self._deletions.add(renamed, delay_ms)
            if self._logs.find_opened(log.partition) is not log:
                return
            if error is None and rest:
                seconds = min(_PAUSE_FACTOR * (self._context.clock.monotonic() - started_at), _MAX_PAUSE_SECONDS)
                self._background.begin()
                self._context.offload.call_later(0 if self._background.is_stopping else seconds, resume)
            elif error is None:
                log.is_deleting = False
                self._context.health.resolve(ProblemKind.RETENTION, log.partition)
            else:
                problem = Problem(ProblemKind.RETENTION, log.partition, f"expired segments cannot be deleted: {error}")
                self._context.retries.report(problem, _log, partial(self._delete_files, log, segments, delay_ms))

        log.is_deleting = True
        for segment in step:
            segment.set_directory(log.directory)  # the log may have moved since the last attempt
        directory, kept_offset = log.directory, log.segments[0].base_offset
        update_inventory = log.prepare_removal() if is_listed else None

        def work() -> None:
            if update_inventory is not None:
                update_inventory()
            mark_deleted(self._context.filesystem, directory, step, kept_offset, renamed)

        self._background.submit(partial(log.rename_lock.run, work), done)


def mark_deleted(
    filesystem: FileSystem, directory: str, segments: Iterable[Segment], kept_offset: int, renamed: list[str]
) -> None:
    """Rename the segments' files to `.deleted`, adding the new paths to `renamed`. Raises `OSError`.

    The syncs ensure that a power cut leaves no gap between segments, and no log without any. The producer snapshot
    at `kept_offset`, where the remaining segments begin, is synced because it can no longer be rebuilt. An earlier
    sync of it may have failed.
    """
    write_file_again(filesystem, snapshot_path(directory, kept_offset))
    with suppress(FileNotFoundError):
        filesystem.sync_file(snapshot_path(directory, kept_offset))
    filesystem.sync_directory(directory)
    for segment in segments:
        for path in segment.all_paths():
            try:
                filesystem.rename(path, path + DELETED_SUFFIX)
            except FileNotFoundError:
                continue
            except OSError:  # a longer name can need space
                filesystem.remove(path)
            else:
                renamed.append(path + DELETED_SUFFIX)
            if path == segment.file.path:  # it must not come back without its transaction index
                filesystem.sync_directory(directory)


def can_remove_from(log: PartitionLog) -> bool:
    """A `-future` directory is about to be renamed, which the queued deletions would miss."""
    return not log.is_deleting and log.failure is None and not log.directory.endswith(FUTURE_SUFFIX)


def describe_segments(log: PartitionLog, scan: Scan, now_ms: int) -> list[SegmentInfo]:
    """Return the current segments of an open log, with the times that only a scan knows."""
    known = dict(zip(scan.bases, scan.infos, strict=True))
    return [_merge(segment, known.get(segment.base_offset), now_ms) for segment in log.segments]


def scan_all(
    filesystem: FileSystem, targets: Iterable[RetentionTarget], scans: list[Scan], now_ms: int | None = None
) -> None:
    """Scan directories on a thread, skipping logs that were deleted or have no segment yet."""
    for target in targets:
        try:
            scans.append(scan_segments(filesystem, target, now_ms))
        except FileNotFoundError:
            continue
        except OSError as error:
            if may_exist(filesystem, target.directory):
                scans.append(Scan(target, [], [], error))


def scan_segments(filesystem: FileSystem, target: RetentionTarget, now_ms: int | None) -> Scan:
    """Read segment sizes and times from a log's directory. Raises `OSError`, also if it has no segment.

    With `now_ms`, the scan ends at the first segment that is certain to stay, since all later ones stay too.
    """
    names = filesystem.list(target.directory)
    bases = file_offsets(names, LOG_SUFFIX)
    if not bases:
        raise FileNotFoundError(f"{target.directory} has no segments")
    infos: list[SegmentInfo] = []
    for base_offset, following in zip(bases, [*bases[1:], None], strict=True):
        path = f"{target.directory}/{format_offset(base_offset)}"
        size_bytes = filesystem.size(path + LOG_SUFFIX)
        end_offset = base_offset + bool(size_bytes) if following is None else following
        newest_ms = _newest_timestamp(filesystem, path + TIME_INDEX_SUFFIX)
        infos.append(SegmentInfo(end_offset, size_bytes, newest_ms, filesystem.modified_ms(path + LOG_SUFFIX)))
        if now_ms is not None and _is_retained(target, infos[-1], now_ms):
            break
    return Scan(target, bases[: len(infos)], infos)


def _is_retained(target: RetentionTarget, segment: SegmentInfo, now_ms: int) -> bool:
    config, start = target.config, (target.log or target).log_start_offset
    is_young = config.retention_ms < 0 or age_ms(segment, now_ms) <= config.retention_ms
    return is_young and config.retention_bytes < 0 and segment.size_bytes > 0 and segment.end_offset > start


def _newest_timestamp(filesystem: FileSystem, path: str) -> int:
    """Return the last timestamp in a time index, or `NO_TIMESTAMP_MS` if it is unusable."""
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


def _may_expire(target: RetentionTarget) -> bool:
    log, config = target.log, target.config
    if log is not None and log.is_deleting:  # a scan would visit all of the segments that are being renamed
        return False
    if log is not None and log.log_start_offset > log.segments[0].base_offset:
        return True
    if log is None and target.log_start_offset:
        return True
    if log is not None and len(log.segments) == 1 and not log.active.size_bytes:
        return False
    return "delete" in config.cleanup_policy and (config.retention_ms >= 0 or config.retention_bytes >= 0)


def _merge(segment: Segment, found: SegmentInfo | None, now_ms: int) -> SegmentInfo:
    """Combine the scan with in-memory state, as the active segment's index is not on disk yet."""
    timestamp_ms = segment.max_timestamp_ms
    modified_ms = now_ms
    if found is not None:
        timestamp_ms = max(timestamp_ms, found.max_timestamp_ms)
        if found.size_bytes >= segment.size_bytes:  # otherwise it was appended to since
            modified_ms = found.modified_ms
    return SegmentInfo(segment.next_offset, segment.size_bytes, timestamp_ms, modified_ms)
