"""The cap on the total size of a broker's logs: deletes the oldest segments before their retention ends.

All segments count, but only topics with the plain `delete` policy lose any, and neither internal topics nor mirrors.
Segments that retention is about to delete count as free. An active segment is rolled instead of deleted, which gives
consumers one more interval to read it.

A check adds up sizes in memory. Only if they exceed the cap does it scan the directories, on a thread.
"""

from __future__ import annotations

import heapq
import logging
from collections import Counter
from collections.abc import Callable, Generator, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, NamedTuple, Protocol

from ottla.config.log_config import LogConfig
from ottla.errors import KafkaError, UnknownTopicOrPartition
from ottla.health import Problem
from ottla.model import TopicPartition
from ottla.storage.background_tasks import BackgroundTasks
from ottla.storage.cleanup.retention import (
    RetentionManager,
    RetentionTarget,
    RetentionTargets,
    Scan,
    SegmentInfo,
    age_ms,
    can_remove_from,
    describe_segments,
    find_expired,
    scan_all,
)
from ottla.storage.fs.file_names import file_offsets
from ottla.storage.log.context import LogContext
from ottla.storage.log.segment import format_offset
from ottla.storage.logdir.directory import JAFKA_SUFFIX

SETTING: Final = "ottla.log.max.total.bytes"
MIN_SEGMENTS: Final = 10
"""An active segment is rolled at this fraction of the cap, so that one deletion does not take most of the data."""
_LOGS_PER_STEP: Final = 50
_KIND: Final = "size-cap"

_log = logging.getLogger(__name__)

_Steps = Generator[Callable[[], None], None, None]
"""Runs on the event loop, and yields the work for a thread."""


@dataclass(slots=True)
class CapUsage:
    """The figures for metrics. `size_bytes` is that of the last check."""

    limit_bytes: int = -1
    size_bytes: int = 0
    deleted_bytes: Counter[str] = field(default_factory=Counter)
    """By topic."""


class CappedLogs(RetentionTargets, Protocol):
    def jafka_directories(self) -> list[str]:
        """Return the directories of the partitions in Jafka's format, which count but are not deleted."""


class Candidate(NamedTuple):
    """A log's segments that may be deleted early, oldest first. The last is the active one."""

    partition: TopicPartition
    segments: Sequence[SegmentInfo]


def may_delete_early(partition: TopicPartition, config: LogConfig) -> bool:
    return config.cleanup_policy == {"delete"} and not config.ottla_mirror and not partition.topic.startswith("__")


def choose_oldest(candidates: Sequence[Candidate], excess_bytes: int, now_ms: int) -> dict[TopicPartition, int]:
    """Return the offsets below which to delete, so that the oldest `excess_bytes` go.

    If even all of the candidates are too few, their active segments are spared: losing those would not help.
    """

    def by_age(candidate: Candidate) -> Iterator[tuple[int, TopicPartition, SegmentInfo]]:
        for segment in candidate.segments if is_reachable else candidate.segments[:-1]:
            if segment.size_bytes:
                yield -age_ms(segment, now_ms), candidate.partition, segment

    is_reachable = excess_bytes <= _size_of(candidates)
    chosen: dict[TopicPartition, int] = {}
    for _, partition, segment in heapq.merge(*map(by_age, candidates)):  # keeps each log's own order
        if excess_bytes <= 0:
            break
        chosen[partition] = segment.end_offset
        excess_bytes -= segment.size_bytes
    return chosen


class SizeCap:
    """Runs one check at a time. Called on the event loop."""

    def __init__(
        self, logs: CappedLogs, retention: RetentionManager, context: LogContext, background: BackgroundTasks
    ) -> None:
        self.usage = CapUsage()
        self._logs = logs
        self._retention = retention
        self._context = context
        self._background = background
        self._is_running = False
        self._unopened_bytes: dict[TopicPartition, int] = {}
        """A log cannot grow until it is opened."""
        self._jafka_bytes = 0
        self._forgotten: set[TopicPartition] = set()
        """The partitions deleted during this check, whose names may have been reused."""

    def configure(self, limit_bytes: int) -> None:
        """Change the cap, which abandons a running check. -1 removes it."""
        self.usage.limit_bytes = limit_bytes
        if limit_bytes < 0:
            self._context.health.resolve(_KIND, "size")
            self._context.health.resolve(_KIND, "check")

    def forget(self, partition: TopicPartition) -> None:
        self._unopened_bytes.pop(partition, None)
        self.usage.deleted_bytes.pop(partition.topic, None)
        if self._is_running:
            self._forgotten.add(partition)

    def check(self) -> None:
        """Start a check, unless one is running. The next one repeats what fails."""
        if not self._is_running and self.usage.limit_bytes >= 0:
            self._forgotten.clear()
            self._resume(self._check(self.usage.limit_bytes), self.usage.limit_bytes, None)

    def _resume(self, steps: _Steps, limit_bytes: int, error: BaseException | None) -> None:
        self._is_running = False
        if self._background.is_stopping or limit_bytes != self.usage.limit_bytes:
            return
        if error is not None:
            self._report("check", f"cannot measure the logs: {error}")
        elif (work := next(steps, None)) is not None:
            self._is_running = True
            self._background.submit(work, partial(self._resume, steps, limit_bytes))

    def _check(self, limit_bytes: int) -> _Steps:
        targets = self._logs.retention_targets()
        failures: list[str] = []
        unknown = [one for one in targets if one.log is None and one.partition not in self._unopened_bytes]
        yield from self._scan(unknown, failures, lambda _: None)
        yield partial(self._measure_jafka, self._logs.jafka_directories())
        to_roll = [one for one in targets if one.log and one.log.active.size_bytes > limit_bytes // MIN_SEGMENTS]
        chosen = {target.partition: 0 for target in to_roll}
        if self._measure(targets) > limit_bytes:
            yield from self._choose(targets, limit_bytes, chosen, failures)
        else:
            self._context.health.resolve(_KIND, "size")
        for count, (partition, end_offset) in enumerate(chosen.items(), 1):
            try:
                self._delete_below(partition, end_offset)
            except UnknownTopicOrPartition:
                pass
            except (KafkaError, OSError) as error:
                failures.append(f"cannot shorten {partition}: {error}")
            if count % _LOGS_PER_STEP == 0:
                yield lambda: None  # lets requests run
        if failures:
            self._report("check", failures[0])
        else:
            self._context.health.resolve(_KIND, "check")

    # -- measuring

    def _measure(self, targets: Sequence[RetentionTarget]) -> int:
        self.usage.size_bytes = self._jafka_bytes + sum(
            self._unopened_bytes.get(target.partition, 0) if target.log is None else target.log.size_bytes
            for target in targets
            if target.partition not in self._forgotten
        )
        return self.usage.size_bytes

    def _measure_jafka(self, directories: Sequence[str]) -> None:
        filesystem, total = self._context.filesystem, 0
        for directory in directories:
            with suppress(FileNotFoundError):  # deleted meanwhile
                for offset in file_offsets(filesystem.list(directory), JAFKA_SUFFIX):
                    total += filesystem.size(f"{directory}/{format_offset(offset)}{JAFKA_SUFFIX}")
        self._jafka_bytes = total

    def _scan(self, targets: Sequence[RetentionTarget], failures: list[str], take: Callable[[Scan], None]) -> _Steps:
        for start in range(0, len(targets), _LOGS_PER_STEP):
            batch = targets[start : start + _LOGS_PER_STEP]
            scans: list[Scan] = []
            yield partial(scan_all, self._context.filesystem, batch, scans)
            sizes = {target.partition: 0 for target in batch}  # a log without a segment has no scan
            for scan in scans:
                sizes[scan.target.partition] = sum(info.size_bytes for info in scan.infos)
                if scan.error is not None:
                    del sizes[scan.target.partition]
                    failures.append(f"cannot scan {scan.target.directory}: {scan.error}")
                elif scan.target.partition not in self._forgotten:
                    take(scan)
            self._unopened_bytes.update({key: size for key, size in sizes.items() if key not in self._forgotten})

    # -- deleting

    def _choose(
        self,
        targets: Sequence[RetentionTarget],
        limit_bytes: int,
        chosen: dict[TopicPartition, int],
        failures: list[str],
    ) -> _Steps:
        """Add to `chosen` the offset below which each log is to be deleted."""
        candidates: list[Candidate] = []
        expired: list[Candidate] = []
        now_ms = self._context.clock.wall_ms()

        def take(scan: Scan) -> None:
            target, log = scan.target, self._logs.find_opened(scan.target.partition)
            if log is not None and log.failure is not None:
                return
            infos = scan.infos if log is None else describe_segments(log, scan, now_ms)
            start = target.log_start_offset if log is None else log.log_start_offset
            end = infos[-1].end_offset if log is None else log.high_watermark
            count = find_expired(
                infos, target.config, log_start_offset=start, high_watermark=end, now_ms=now_ms
            ).segments
            expired.append(Candidate(target.partition, infos[:count]))
            if may_delete_early(target.partition, target.config):
                candidates.append(Candidate(target.partition, infos[count:]))

        yield from self._scan(targets, failures, take)
        candidates = [one for one in candidates if one.partition not in self._forgotten]
        excess_bytes = self._measure(targets) - _size_of(expired) - limit_bytes
        if _size_of(expired):
            self._retention.apply_retention()
        if (missing_bytes := excess_bytes - _size_of(candidates)) > 0:
            self._report(
                "size",
                f"{limit_bytes + missing_bytes} bytes cannot be deleted, which exceeds the cap of {limit_bytes}; "
                "raise it, or shrink compacted, internal, mirrored or Jafka topics",
            )
        else:
            self._context.health.resolve(_KIND, "size")
        yield lambda: chosen.update(choose_oldest(candidates, excess_bytes, self._context.clock.wall_ms()))

    def _delete_below(self, partition: TopicPartition, end_offset: int) -> None:
        """Delete the inactive segments below an offset. Roll the active one if it is among them, or large."""
        if partition in self._forgotten:
            return
        log = self._logs.log(partition)
        if not may_delete_early(partition, log.config) or not can_remove_from(log) or log.is_compacting:
            return
        active, start_offset = log.active, log.log_start_offset
        doomed = [one for one in log.segments[:-1] if one.next_offset <= min(end_offset, log.high_watermark)]
        if size_bytes := sum(segment.size_bytes for segment in doomed):
            self._retention.remove_now(log, len(doomed))
            self.usage.deleted_bytes[partition.topic] += size_bytes
            self.usage.size_bytes -= size_bytes
            _log.warning(
                "%s: deleted offsets %d to %d (%d segments, %d bytes) before their retention ended, due to %s",
                partition,
                start_offset,
                log.log_start_offset - 1,
                len(doomed),
                size_bytes,
                SETTING,
            )
        if active.base_offset < end_offset or active.size_bytes > self.usage.limit_bytes // MIN_SEGMENTS:
            log.roll()

    def _report(self, subject: str, message: str) -> None:
        self._context.health.report(Problem(_KIND, subject, f"{SETTING}: {message}"), _log)


def _size_of(candidates: Sequence[Candidate]) -> int:
    return sum(segment.size_bytes for candidate in candidates for segment in candidate.segments)
