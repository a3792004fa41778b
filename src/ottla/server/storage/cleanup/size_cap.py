"""The cap on the total size of a single broker's logs: gathers the facts, and carries out what `cap_rules` decides.

A check has four phases, as in a cluster (`server/cluster/data/size_cap.py`):

1. `_measure` adds up the sizes of the logs. That is cheap, because an open log knows its size, and a log that is not
   open needs only one scan of its directory. If the logs fit under the cap, phase 2 has nothing to do.
2. `_choose` looks up the segments' ages and the required groups' positions, and lets `decide` choose the topics to
   refuse and, under the policy `delete`, the segments to delete.
3. `_admit` refuses the producers of those topics, and lets other producers in again.
4. `_delete` asks the groups once more, and deletes. An active segment is rolled instead, which gives consumers until
   the next check to read it. A roll needs space for the segment's indexes, so on a full disk the segment is deleted at
   once.

Only segments count toward the cap. Indexes, the journal, the metadata log and logs that belong to no topic do not.

A check runs every few seconds. Nothing can take back what producers have written beyond the cap, so a check also begins
whenever they have written a twentieth of the cap.

Requests are served whenever a check waits (see `cap_waits`), so the facts can change under it:

* If the cap's settings change or the broker stops, the check is abandoned at the end of its wait.
* If a topic is deleted, the check leaves its partitions alone, because a new topic may already have the same name.
* If a topic's settings change or a group is reset, `deletable_end` spares what has become protected.

Refusals are not stored. So if the logs exceed the cap at a restart, every topic that can have kept records is refused
until a check accepts it.

A check can also fail. If one log cannot be read, the check goes on with the others, but it lifts no refusal that this
log could justify (see `_find_topics_in_doubt`). If a thread raises, the check ends and changes nothing more. Both
failures are reported as a problem, and the next check tries again.
"""

import logging
from collections import Counter
from collections.abc import Iterable, Sequence, Set
from contextlib import suppress
from dataclasses import dataclass, field
from functools import partial
from typing import Final, Protocol

from ottla.common.config.log_config import LogConfig
from ottla.common.config.size_cap import SINGLE_CAP, CapSettings
from ottla.common.health.health import Problem, ProblemKind
from ottla.errors import KafkaError, KafkaStorageError, UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.server.storage.background_tasks import BackgroundTasks
from ottla.server.storage.cleanup.blocked_topics import BlockedTopics
from ottla.server.storage.cleanup.cap_rules import (
    NOTHING_TO_DO,
    Choice,
    LogFacts,
    choose_rolls,
    decide,
    deletable_end,
    describe_unreadable,
)
from ottla.server.storage.cleanup.cap_waits import CapWaits, Waiting
from ottla.server.storage.cleanup.retention import (
    RetentionManager,
    RetentionTarget,
    RetentionTargets,
    Scan,
    can_remove_from,
    count_before_losses,
    describe_segments,
    scan_all,
)
from ottla.server.storage.fs.file_names import JAFKA_SUFFIX, LOG_SUFFIX, file_offsets
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.log.context import LogContext
from ottla.server.storage.log.partition_log import PartitionLog
from ottla.server.storage.log.segment import Segment, format_offset
from ottla.server.storage_interface import NO_DELETION, UNLIMITED_BYTES, DeletionReview, FixedDeletion

BACKUP_ALLOWANCE: Final = 1.1
"""The logs may reach this multiple of the cap while a backup holds them. A full broker could otherwise finish none."""
_LOGS_PER_STEP: Final = 50
_SCANS_PER_STEP: Final = 500
"""How many logs are judged from their last scans before requests get a turn."""

_log = logging.getLogger(__name__)


@dataclass(slots=True)
class CapUsage:
    """The figures for metrics. `size_bytes` is that of the last check."""

    limit_bytes: int = -1
    size_bytes: int = 0
    deleted_bytes: Counter[str] = field(default_factory=Counter)
    """By topic."""
    occupied_bytes: int | None = None
    """Only in a cluster: the size with second copies, and with deleted data whose space cannot be reused yet."""

    def note_deletion(
        self, log: PartitionLog, start_offset: int, segments: int, size_bytes: int, setting: str = SINGLE_CAP
    ) -> None:
        """Count and log the loss of the records from `start_offset` to the log's new start."""
        self.deleted_bytes[log.partition.topic] += size_bytes
        self.size_bytes -= size_bytes
        _log.warning(
            "%s: deleted offsets %d to %d (%d segments, %d bytes) before their retention ended, due to %s",
            *(log.partition, start_offset, log.log_start_offset - 1, segments, size_bytes, setting),
        )


class CappedLogs(RetentionTargets, Protocol):
    def jafka_directories(self) -> list[str]:
        """Return the directories of the partitions in Jafka's format, which count but are not deleted."""

    def corrupt_targets(self) -> list[RetentionTarget]:
        """Return the logs that are offline until a repair, which `retention_targets` leaves out."""


@dataclass(slots=True)
class _Check:
    """What the phases of one check pass on to each other."""

    cap: CapSettings
    targets: Sequence[RetentionTarget]
    """The logs as they were when the check began."""
    to_roll: set[TopicPartition] = field(default_factory=set)
    """The logs whose active segment has grown too large for the cap."""
    unreadable: list[RetentionTarget] = field(default_factory=list)
    """The logs that could not be scanned or opened, or that have failed. Their kept records are unknown."""
    failures: list[str] = field(default_factory=list)
    """Messages for the operator."""


class SizeCap:
    """Runs one check at a time. Called on the event loop."""

    def __init__(
        self, logs: CappedLogs, retention: RetentionManager, context: LogContext, background: BackgroundTasks
    ) -> None:
        self.usage = CapUsage(context.cap.limit_bytes)
        self._logs = logs
        self._retention = retention
        self._context = context
        self._background = background
        self._waits = CapWaits(context, background)
        self._is_running = False
        self._is_due = False
        """Whether another check must follow the running one at once."""
        self._due_at_bytes = 0
        """The value of `Space.accepted_bytes` at which the next check is due."""
        self._scans: dict[TopicPartition, Scan] = {}
        """The last scan of each log. A log cannot change until it is opened, so its scan stays valid until then."""
        self._jafka_bytes = 0
        self._forgotten: set[TopicPartition] = set()
        """The partitions deleted during this check, whose names may have been reused."""
        context.space.add_guard(self._watch_growth)
        self.blocked = BlockedTopics(context, context.health, SINGLE_CAP, _log)

    def note_new_settings(self) -> None:
        """Follow a change of `LogContext.cap`. A running check is abandoned."""
        cap = self._context.cap
        self.usage.limit_bytes = cap.limit_bytes
        self._is_due = cap.is_set and self._is_running
        self._context.space.ask_guards_again()
        if not cap.is_set:
            self.blocked.update({})
            self._scans.clear()
            self._context.health.resolve(ProblemKind.SIZE_CAP, "size")
            self._context.health.resolve(ProblemKind.SIZE_CAP, "check")

    def resume_refusals(self) -> None:
        """Call this before the first client is served, or each restart would let producers in.

        It measures the logs on the event loop. To refuse all producers until a thread has done so would cost the
        records of those that do not retry, at every start of a broker that is far below its cap.
        """
        cap, filesystem = self._context.cap, self._context.filesystem
        targets = [*self._logs.retention_targets(), *self._logs.corrupt_targets()]
        with suppress(OSError):
            size_bytes = _size_on_disk(filesystem, (target.directory for target in targets), LOG_SUFFIX)
            if size_bytes + _size_on_disk(filesystem, self._logs.jafka_directories(), JAFKA_SUFFIX) <= cap.limit_bytes:
                return
        topics = {target.partition.topic for target in targets if cap.may_refuse(target.partition, target.config)}
        self.blocked.block_until_checked(topics)

    def forget(self, partition: TopicPartition) -> None:
        self._scans.pop(partition, None)
        self.usage.deleted_bytes.pop(partition.topic, None)
        self.blocked.forget(partition.topic)
        if self._is_running:
            self._forgotten.add(partition)

    def check(self) -> None:
        """Start a check, unless one is running. The next one repeats what fails."""
        cap = self._context.cap
        if not self._is_running and cap.is_set:
            self._forgotten.clear()
            self._is_due = False
            self._due_at_bytes = self._context.space.accepted_bytes + cap.step_bytes
            self._resume(self._run_phases(cap), cap, None)

    def _watch_growth(self, partition: TopicPartition, config: LogConfig, size_bytes: int) -> int:
        """A guard of `Space` that only makes a check due. Returns how many bytes may pass before it is asked again."""
        cap = self._context.cap
        if not cap.is_set:
            return UNLIMITED_BYTES
        accepted_bytes = self._context.space.accepted_bytes + size_bytes
        if accepted_bytes >= self._due_at_bytes and not self._is_due:
            self._is_due = True
            self._context.offload.call_soon(self.check)
        return cap.step_bytes if self._is_due else self._due_at_bytes - accepted_bytes

    def _resume(self, phases: Waiting[None], cap: CapSettings, error: BaseException | None) -> None:
        """Run a check until its next wait. The check began under `cap`, and `error` comes from its last wait."""
        self._is_running = False
        if self._background.is_stopping:
            return
        is_abandoned = cap != self._context.cap
        if error is not None and not is_abandoned:
            self._report("check", f"cannot measure the logs: {error}")
        wait = None if is_abandoned or error is not None else next(phases, None)
        if wait is not None:
            self._is_running = True
            wait(partial(self._resume, phases, cap))
        elif self._is_due:
            self.check()

    def _run_phases(self, cap: CapSettings) -> Waiting[None]:
        check = _Check(cap, list(self._logs.retention_targets()))
        yield from self._measure(check)
        choice = yield from self._choose(check)
        yield from self._admit(check, choice)
        yield from self._delete(check, choice)
        if check.failures:
            self._report("check", check.failures[0])
        else:
            self._context.health.resolve(ProblemKind.SIZE_CAP, "check")

    # -- 1. measure

    def _measure(self, check: _Check) -> Waiting[None]:
        """Set `usage.size_bytes` and `check.to_roll`."""
        without_size = [one for one in check.targets if one.log is None and one.partition not in self._scans]
        yield from self._scan(check, without_size)
        measure_jafka = partial(_size_on_disk, self._context.filesystem, self._logs.jafka_directories(), JAFKA_SUFFIX)
        self._jafka_bytes = yield from self._waits.on_thread(measure_jafka)
        active_bytes = {
            target.partition: self._active_bytes(target)
            for target in check.targets
            if check.cap.needs_small_segments(target.partition, target.config)
        }
        check.to_roll = choose_rolls(active_bytes, check.cap.limit_bytes)
        yield from self._waits.for_requests()
        self.usage.size_bytes = self._jafka_bytes + sum(map(self._size_of, check.targets))

    def _size_of(self, target: RetentionTarget) -> int:
        """Return 0 for a log that is not open and could not be scanned."""
        if target.log is not None and target.partition not in self._forgotten:
            return target.log.size_bytes
        scan = self._scans.get(target.partition)
        return 0 if scan is None else sum(info.size_bytes for info in scan.infos)

    def _active_bytes(self, target: RetentionTarget) -> int:
        if target.log is not None:
            return target.log.active.size_bytes
        scan = self._scans.get(target.partition)
        return scan.infos[-1].size_bytes if scan is not None and scan.infos else 0

    def _scan(self, check: _Check, targets: Sequence[RetentionTarget]) -> Waiting[None]:
        """Replace these logs' entries in `_scans`. A log whose scan fails is left without an entry."""
        for start in range(0, len(targets), _LOGS_PER_STEP):
            batch = targets[start : start + _LOGS_PER_STEP]
            found = yield from self._waits.on_thread(partial(_scan_directories, self._context.filesystem, batch))
            for target in batch:
                scan = found.get(target.partition) or Scan(target, [], [])  # a log without a segment has no scan
                self._scans.pop(target.partition, None)
                if scan.error is not None:
                    check.unreadable.append(target)
                    check.failures.append(f"cannot scan {target.directory}: {scan.error}")
                elif target.partition not in self._forgotten:
                    self._scans[target.partition] = scan

    # -- 2. choose

    def _choose(self, check: _Check) -> Waiting[Choice]:
        if self.usage.size_bytes <= check.cap.limit_bytes:
            return NOTHING_TO_DO
        logs = yield from self._describe_all(check)

        # A log that could not be described takes up room all the same, so it counts as exempt.
        described = {log.partition for log in logs}
        undescribed = [target for target in check.targets if target.partition not in described]
        other_bytes = self._jafka_bytes + sum(map(self._size_of, undescribed))

        now_ms, pauses = self._context.clock.wall_ms(), self._context.pauses
        apply_rules = partial(
            decide, logs, check.cap, now_ms, pauses=pauses, other_bytes=other_bytes, to_roll=check.to_roll
        )
        return (yield from self._waits.on_thread(apply_rules))

    def _describe_all(self, check: _Check) -> Waiting[list[LogFacts]]:
        """Return the facts of the logs that can be described."""
        logs: list[LogFacts] = []
        for first in range(0, len(check.targets), _SCANS_PER_STEP):
            batch = check.targets[first : first + _SCANS_PER_STEP]
            yield from self._waits.for_requests()
            yield from self._scan(check, self._changed_since_scan(batch))
            yield from self._open_partly_kept(check, batch)
            required = {target.partition: NO_DELETION for target in batch if target.config.ottla_required_groups}
            review = yield from self._waits.for_groups(required)
            for target in batch:
                if (facts := self._describe(target, review)) is not None:
                    logs.append(facts)
                elif self._size_of(target):  # an empty log has nothing to describe
                    check.unreadable.append(target)
        return [log for log in logs if log.partition not in self._forgotten]

    def _changed_since_scan(self, targets: Sequence[RetentionTarget]) -> list[RetentionTarget]:
        now_ms = self._context.clock.wall_ms()
        return [one for one in targets if one.log and _is_outdated(self._scans.get(one.partition), one.log, now_ms)]

    def _open_partly_kept(self, check: _Check, targets: Sequence[RetentionTarget]) -> Waiting[None]:
        """Open the logs whose kept records may begin in the active segment, because a scan cannot tell its end."""
        for target in targets:
            may_begin_later = target.config.ottla_required_groups or target.log_start_offset
            may_keep = check.cap.may_refuse(target.partition, target.config)
            if may_begin_later and may_keep and self._active_bytes(target):
                try:
                    while self._logs.find_opened(target.partition) is None:
                        self._logs.open_step(target.partition)
                        yield from self._waits.for_requests()
                except KafkaError:  # the loader reports it
                    check.unreadable.append(target)

    def _describe(self, target: RetentionTarget, review: DeletionReview) -> LogFacts | None:
        """Return None if nothing can be deleted from the log now."""
        partition = target.partition
        scan, log = self._scans.get(partition), self._logs.find_opened(partition)
        if scan is None or not scan.infos or (log is not None and log.failure is not None):
            return None
        if log is None:
            base_offset, segments = scan.bases[0], scan.infos
            offsets = range(target.log_start_offset, segments[-1].end_offset)
        else:
            base_offset = log.segments[0].base_offset
            segments = describe_segments(log, scan, self._context.clock.wall_ms())
            offsets = range(log.log_start_offset, log.high_watermark)
        finished_offset, groups = review.finished_offset(partition), review.slowest_groups(partition)
        before_losses = () if log is None else count_before_losses(log)
        return LogFacts(
            partition, target.config, base_offset, segments, offsets, finished_offset, groups, before_losses
        )

    # -- 3. admit

    def _admit(self, check: _Check, choice: Choice) -> Waiting[None]:
        """Refuse the producers of the chosen topics, and accept those of the other topics again if that is safe."""
        in_doubt = yield from self._find_topics_in_doubt(check, self.blocked.refused - choice.holders.keys())
        deleted_topics = {partition.topic for partition in self._forgotten}
        holders = {topic: holder for topic, holder in choice.holders.items() if topic not in deleted_topics}
        self.blocked.update(holders, in_doubt)
        self._report_excess(choice, check.cap)

    def _find_topics_in_doubt(self, check: _Check, to_accept: Set[str]) -> Waiting[Set[str]]:
        """Return the topics of `to_accept` that must stay refused because a log is unreadable, and note that reason.

        Suppose that the backlog of `orders` fills the cap, and that its log cannot be read after a restart. Phase 2
        finds no backlog, so producers could fill the cap a second time. Therefore `decide` is asked again, as if no
        group had read any record of that log. It then refuses `orders`, but not a topic whose group has caught up.

        This second choice rests on a guess, so it deletes nothing and begins no refusal.
        """
        if not to_accept:
            return frozenset()
        corrupt = self._logs.corrupt_targets()
        if not check.unreadable and not corrupt:
            return frozenset()
        logs = yield from self._describe_all(check)
        unreadable = [target for target in check.unreadable + corrupt if target.partition not in self._forgotten]
        now_ms = self._context.clock.wall_ms()

        def decide_worst_case() -> Choice:
            facts = {log.partition: log for log in logs}
            for target in unreadable:
                try:
                    size_bytes = _size_on_disk(self._context.filesystem, [target.directory], LOG_SUFFIX)
                except OSError:  # even the size is unknown, so this log alone may exceed the cap
                    size_bytes = check.cap.limit_bytes + 1
                facts[target.partition] = describe_unreadable(target.partition, target.config, size_bytes, now_ms)
            return decide(
                list(facts.values()), check.cap, now_ms, pauses=self._context.pauses, other_bytes=self._jafka_bytes
            )

        worst_case = yield from self._waits.on_thread(decide_worst_case)
        in_doubt = to_accept & worst_case.holders.keys()
        if in_doubt and unreadable:
            cause = check.failures[0] if check.failures else f"cannot read {unreadable[0].directory}"
            topics = ", ".join(sorted(in_doubt))
            remedy = "repair that log, delete its topic, or raise the cap"
            check.failures.insert(0, f"{cause}; so producers to {topics} have to wait; {remedy}")
        return in_doubt

    def _report_excess(self, choice: Choice, cap: CapSettings) -> None:
        # The kept records of blocked topics have a problem of their own.
        undeletable_bytes = choice.exempt_bytes + (0 if choice.holders else choice.spared_bytes)
        if undeletable_bytes > cap.limit_bytes:
            kinds = "internal, mirrored or Jafka topics"
            if cap.deletes:
                kinds = f"compacted, {kinds}, or the records that required groups or retention.ms=-1 protect"
            self._report(
                "size",
                f"{undeletable_bytes} bytes cannot be deleted, which exceeds the cap of {cap.limit_bytes}; "
                f"raise it, or shrink {kinds}",
            )
        else:
            self._context.health.resolve(ProblemKind.SIZE_CAP, "size")

    # -- 4. delete

    def _delete(self, check: _Check, choice: Choice) -> Waiting[None]:
        self._end_backup_if_far_above(choice, check.cap)
        if choice.expired:  # `decide` has counted these segments as free
            self._retention.apply_retention()
        deletions = {partition: FixedDeletion(end_offset) for partition, end_offset in choice.ends.items()}
        review = yield from self._waits.for_groups(deletions)
        chosen = [one for one in check.targets if one.partition in choice.ends or one.partition in check.to_roll]
        for count, target in enumerate(chosen, 1):
            try:
                self._shorten(target, choice, review, must_roll=target.partition in check.to_roll)
            except UnknownTopicOrPartition:
                pass
            except (KafkaError, OSError) as error:
                check.failures.append(f"cannot shorten {target.partition}: {error}")
            if count % _LOGS_PER_STEP == 0:
                yield from self._waits.for_requests()
        self._context.retention_guard().report()

    def _end_backup_if_far_above(self, choice: Choice, cap: CapSettings) -> None:
        """Nothing is deleted while a backup holds the logs. Kept records above the cap are no reason to end it."""
        is_far_above = self.usage.size_bytes - choice.overshoot_bytes > cap.limit_bytes * BACKUP_ALLOWANCE
        if is_far_above and (choice.expired or choice.ends):
            reason = f"the logs take {self.usage.size_bytes} bytes, and {SINGLE_CAP} is {cap.limit_bytes}"
            self._context.hold.end(reason)

    def _shorten(self, target: RetentionTarget, choice: Choice, review: DeletionReview, *, must_roll: bool) -> None:
        """Delete the chosen inactive segments, and roll the active one if it was chosen too."""
        if target.partition in self._forgotten or self._context.hold.defers(self.check):
            return
        log = self._logs.log(target.partition)
        if not can_remove_from(log) or log.is_compacting:
            return
        end_offset = deletable_end(choice, log.partition, target.config, log.config, review)
        active = log.active
        doomed = [one for one in log.segments if one.next_offset <= min(end_offset, log.high_watermark)]
        self._remove(log, [one for one in doomed if one is not active], review)
        if must_roll or active.base_offset < end_offset:
            self._roll_or_delete(log, review, is_active_doomed=active in doomed)

    def _roll_or_delete(self, log: PartitionLog, review: DeletionReview, *, is_active_doomed: bool) -> None:
        """Roll the active segment. If that fails and the segment was chosen for deletion, delete it at once.

        A roll writes indexes, so it fails on a full disk. If the active segment is all that the log has left, every
        later check would fail in the same way, and the cap would never free that space.
        """
        try:
            log.roll()
        except KafkaStorageError:
            is_space_coming = log.is_deleting  # once those files are gone, the next check can roll
            if not is_active_doomed or is_space_coming:
                raise
            self._remove(log, list(log.segments), review)

    def _remove(self, log: PartitionLog, doomed: Sequence[Segment], review: DeletionReview) -> None:
        """Delete a log's oldest segments, unless they are all empty."""
        start_offset = log.log_start_offset
        if size_bytes := sum(segment.size_bytes for segment in doomed):
            self._retention.remove_now(log, len(doomed))
            self.usage.note_deletion(log, start_offset, len(doomed), size_bytes)
            review.note_deleted(log.partition, range(start_offset, log.log_start_offset), SINGLE_CAP)

    def _report(self, subject: str, message: str) -> None:
        self._context.health.report(Problem(ProblemKind.SIZE_CAP, subject, f"{SINGLE_CAP}: {message}"), _log)


def _scan_directories(filesystem: FileSystem, targets: Iterable[RetentionTarget]) -> dict[TopicPartition, Scan]:
    scans: list[Scan] = []
    scan_all(filesystem, targets, scans)
    return {scan.target.partition: scan for scan in scans}


def _size_on_disk(filesystem: FileSystem, directories: Iterable[str], suffix: str) -> int:
    """Add up the segment files in these directories, without opening any. Raises `OSError`."""
    total_bytes = 0
    for directory in directories:
        with suppress(FileNotFoundError):  # deleted meanwhile
            for offset in file_offsets(filesystem.list(directory), suffix):
                total_bytes += filesystem.size(f"{directory}/{format_offset(offset)}{suffix}")
    return total_bytes


def _is_outdated(scan: Scan | None, log: PartitionLog, now_ms: int) -> bool:
    """Return whether a log must be scanned again. Appends alone need no scan, if their timestamps give their age."""
    if scan is None or scan.bases != [segment.base_offset for segment in log.segments]:
        return True
    has_grown = scan.infos[-1].size_bytes != log.active.size_bytes
    # Without a timestamp, or with one in the future, a segment is as old as its file. Only a scan reads that time.
    has_usable_timestamp = 0 < log.active.max_timestamp_ms <= now_ms
    return has_grown and not has_usable_timestamp
