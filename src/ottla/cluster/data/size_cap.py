"""The cap on a cluster's size: deletes the oldest segments by a single broker's rules, and makes producers wait.

Every broker measures the whole cluster, comes to the same choice, and carries out the part that concerns its own
partitions. So brokers need no agreement, and one that is late causes no extra deletion.

Deleted records occupy the database until they are collected and vacuumed. Each check therefore also allots a share of
the remaining room to this broker's producers, which wait once they have used it.
"""

from __future__ import annotations

import logging
import math
from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from ottla.cluster.data.collector import DELETE_DELAY, delete_delay_ms
from ottla.cluster.data.committer import Committer
from ottla.cluster.data.pager import Pager
from ottla.cluster.data.partition import LedPartition
from ottla.cluster.data.resources import KnownPartition, Resources
from ottla.cluster.data.retention import advance_log_start, apply_retention, review_plans
from ottla.cluster.data.usage import CAP_SETTING, LogUsage, Usage, read_oldest, read_usage
from ottla.cluster.data.wal import PartitionKey
from ottla.cluster.data.writer import LeaseWriter
from ottla.cluster.database.neighbours import HIDDEN_HOLDERS, SnapshotHolders
from ottla.cluster.database.sessions import DatabaseSession
from ottla.engine import Review
from ottla.health.health import Health, Problem, ProblemKind
from ottla.model import NO_TIMESTAMP_MS, TopicPartition
from ottla.storage.remote import (
    SegmentInfo,
    choose_oldest,
    choose_rolls,
    is_choice_valid,
    plan_below,
    size_of,
    split_expired,
)

MIN_HEADROOM_BYTES: Final = 8 << 20
"""Up to twice the cap may be occupied, but at least this much more than it, so that a few batches always fit."""
COPIES: Final = 2
"""A record is usually written to the WAL and then to its segment."""
CHECK_SECONDS: Final = 10.0
"""Checks are more frequent while room is scarce, or when producers have used half of their share."""
PAUSE_FACTOR: Final = 10
"""Between two checks, at least this many times as long as the measurement took, unless producers are waiting."""
REPORT_AFTER_SECONDS: Final = 15.0

_log = logging.getLogger(__name__)


class _Choice(NamedTuple):
    doomed: Mapping[TopicPartition, Sequence[SegmentInfo]]
    expired: Collection[TopicPartition]
    """The logs in which retention frees space."""
    kept_bytes: int
    """What neither the cap nor retention may delete."""
    known: Mapping[TopicPartition, KnownPartition]
    """The settings under which the choice was made."""


class ClusterCap:
    """Its coroutines raise `DatabaseError`, or as the commits of `LeaseWriter` do."""

    def __init__(
        self,
        resources: Resources,
        session: DatabaseSession,
        writer: LeaseWriter,
        committer: Committer,
        pager: Pager,
        partitions: Collection[LedPartition],
    ) -> None:
        self.needs_space = False
        """Whether deleted data should be collected and vacuumed at once."""
        self.is_exceeded = False
        """Whether undeletable data alone exceeds the cap. Producers then wait, so no dirty ratio can rise."""
        self._resources = resources
        self._clock = resources.context.clock
        self._usage = resources.cap_usage
        self._session = session
        self._writer = writer
        self._committer = committer
        self._pager = pager
        self._partitions = partitions
        self._health = Health()
        self._checked_at = self._paused_until = -math.inf
        self._share = range(0)
        """The part of `Committer.accepted_bytes` that the last check allotted."""
        self._full_since = math.inf
        self._holders = SnapshotHolders(self._clock.monotonic)

    def hold_until_checked(self) -> None:
        """Call this when the checks begin. Producers that have been waiting for a leader could overrun a full cap."""
        if self._resources.settings.integer(CAP_SETTING) >= 0:
            self._committer.accept_up_to(0)

    def problems(self) -> Iterator[Problem]:
        yield from self._health.problems()

    async def check_if_due(self) -> None:
        now, accepted_bytes = self._clock.monotonic(), self._committer.accepted_bytes
        is_wanted = (
            self.needs_space
            or now - self._checked_at >= CHECK_SECONDS
            or 2 * (accepted_bytes - self._share.start) >= len(self._share)
        )
        has_run_out = bool(self._share) and accepted_bytes >= self._share.stop
        has_changed = self._resources.settings.integer(CAP_SETTING) != self._usage.limit_bytes
        if has_changed or has_run_out or (is_wanted and now >= self._paused_until):
            await self.check()

    async def check(self) -> None:
        limit_bytes = self._resources.settings.integer(CAP_SETTING)
        if limit_bytes < 0:
            self._usage.limit_bytes, self._share = limit_bytes, range(0)
            self.needs_space = self.is_exceeded = False
            self._committer.accept_up_to(math.inf)
            self._report(None)
            return
        started_at = self._clock.monotonic()
        committed_bytes = self._committer.accepted_bytes - self._committer.uncommitted_bytes
        seconds = self._session.database.limits.long_query_seconds
        async with self._session.transaction(seconds, is_snapshot=True) as connection:
            usage = await read_usage(connection, is_in_database=self._resources.services.store.is_in_database)
            oldest = await read_oldest(connection, usage) if usage.size_bytes > limit_bytes else {}
        holder = await self._find_snapshot_holder()
        self._checked_at = self._clock.monotonic()
        self._paused_until = self._checked_at + (self._checked_at - started_at) * PAUSE_FACTOR
        self._usage.limit_bytes = limit_bytes
        self._usage.size_bytes, self._usage.occupied_bytes = usage.size_bytes, usage.occupied_bytes
        known, readers = dict(self._resources.known), self._resources.context.readers()
        keys = {name: key for name, one in known.items() if (key := (one.topic_id, name.partition)) in usage.logs}
        to_roll = _choose_rolls(usage, keys, limit_bytes)
        choice = _Choice({}, (), 0, known)
        if oldest:
            logs = {name: (usage.logs[key], oldest[key]) for name, key in keys.items()}
            required = {name: plan_below(0) for name in keys if known[name].config.ottla_required_groups}
            review = await review_plans(readers, required)
            choice = _choose(logs, known, limit_bytes, to_roll, self._clock.wall_ms(), review)
        was_exceeded, self.is_exceeded = self.is_exceeded, choice.kept_bytes > limit_bytes
        if self.is_exceeded and not was_exceeded:  # compaction skips active segments
            to_roll |= {name for name in keys if known[name].config.is_compacted}
        self._admit(usage, choice.kept_bytes, committed_bytes, holder)
        led = {one.log.partition: one for one in self._partitions if keys.get(one.log.partition) == one.key}
        expired = [one for name, one in led.items() if name in choice.expired]
        await apply_retention(self._writer, self._pager, readers, expired, self._clock)
        plans = {name: plan_below(chosen[-1].end_offset) for name in led if (chosen := choice.doomed.get(name))}
        review = await review_plans(readers, plans)
        for name, partition in led.items():
            if self._resources.settings.integer(CAP_SETTING) != limit_bytes:
                break
            await self._shorten(partition, choice, usage.logs[partition.key], review, name in to_roll)
        readers.report()

    async def _find_snapshot_holder(self) -> str | None:
        """Name the session that may be the reason why producers have been waiting."""
        if self._full_since == math.inf:
            return None
        async with self._session.use() as connection:
            return await self._holders.describe_oldest(connection, self._session.database.limits.stall_seconds)

    def _admit(self, usage: Usage, kept_bytes: int, committed_bytes: int, holder: str | None) -> None:
        """Allot room to producers. `committed_bytes` is the part of their bytes that `usage` includes."""
        limit_bytes, now = self._usage.limit_bytes, self._clock.monotonic()
        headroom_bytes = max(limit_bytes, MIN_HEADROOM_BYTES)
        room_bytes = limit_bytes + headroom_bytes - usage.occupied_bytes
        self.needs_space = 2 * room_bytes < headroom_bytes
        share_bytes = 0 if self.is_exceeded else max(room_bytes, 0) // (COPIES * max(usage.brokers, 1))
        self._share = range(committed_bytes, committed_bytes + share_bytes)
        self._committer.accept_up_to(self._share.stop)
        self._full_since = math.inf if share_bytes else min(self._full_since, now)
        if self.is_exceeded:
            self._report(
                f"producers wait, because {kept_bytes} bytes cannot be deleted, which exceeds the cap of "
                f"{limit_bytes}; raise it, or shrink compacted, internal or mirrored topics"
            )
        elif now - self._full_since >= REPORT_AFTER_SECONDS:
            services = self._resources.services
            delay_ms = delete_delay_ms(self._resources.settings, services, is_urgent=True)
            is_delayed = services.store.is_in_database and delay_ms > services.database.limits.short_delete_delay_ms
            remedy = f"unset {DELETE_DELAY}, " if is_delayed else ""
            remedy += f"end {holder}, whose snapshot keeps them" if holder else f"look for {HIDDEN_HOLDERS}"
            self._report(
                f"producers wait, because deleted records are not freed yet: {usage.occupied_bytes} bytes are occupied "
                f"under a cap of {limit_bytes}; {remedy}, or raise the cap"
            )
        else:
            self._report(None)

    async def _shorten(
        self, partition: LedPartition, choice: _Choice, stored: LogUsage, review: Review, must_roll: bool
    ) -> None:
        """Delete the chosen segments. The active one is only rolled, which leaves consumers until the next check."""
        log = partition.log
        if not partition.is_serving:
            return
        is_allowed = is_choice_valid(log, choice.known[log.partition].config)
        chosen = choice.doomed.get(log.partition, ()) if is_allowed else ()
        active_base = log.active.base_offset
        was_rolled = bool(stored.tail) and stored.tail[-1].end_offset <= active_base
        if (must_roll and not was_rolled) or any(active_base < one.end_offset for one in chosen):
            log.roll()
        start_offset, end_offset = log.log_start_offset, min(active_base, log.high_watermark)
        if doomed := [one for one in chosen if start_offset < one.end_offset <= end_offset]:
            await advance_log_start(self._writer, self._pager, partition, doomed[-1].end_offset)
            if log.log_start_offset > start_offset:
                size_bytes = sum(one.size_bytes for one in doomed)
                self._usage.note_deletion(log, start_offset, len(doomed), size_bytes, CAP_SETTING)
                review.note_deleted(log.partition, range(start_offset, log.log_start_offset), CAP_SETTING)

    def _report(self, message: str | None) -> None:
        if message is None:
            self._health.resolve(ProblemKind.SIZE_CAP, "size")
        else:
            self._health.report(Problem(ProblemKind.SIZE_CAP, "size", f"{CAP_SETTING}: {message}"), _log)


def _choose_rolls(usage: Usage, keys: Mapping[TopicPartition, PartitionKey], limit_bytes: int) -> set[TopicPartition]:
    """Unlike on a single broker, any log may be rolled: producers may be waiting for its compaction.

    A WAL row stays until all its records are sealed, so quiet or trimmed partitions can keep much that is obsolete.
    """
    if 2 * usage.obsolete_wal_bytes > max(limit_bytes, MIN_HEADROOM_BYTES):
        return set(keys)
    active_bytes = {name: tail[-1].size_bytes for name, key in keys.items() if (tail := usage.logs[key].tail)}
    return choose_rolls(active_bytes, limit_bytes)


def _choose(
    logs: Mapping[TopicPartition, tuple[LogUsage, list[SegmentInfo]]],
    known: Mapping[TopicPartition, KnownPartition],
    limit_bytes: int,
    to_roll: Collection[TopicPartition],
    now_ms: int,
    review: Review,
) -> _Choice:
    """`logs` has the first sealed segments of each log. If those are too few, the next check deletes more."""
    candidates, expired, size_bytes = [], set(), 0
    for name, (log, oldest) in logs.items():
        segments, config = _outline(log, oldest), known[name].config
        offsets = range(log.start_offset, segments[-1].end_offset)
        count, candidate = split_expired(name, config, segments, offsets, now_ms, review)
        if count:
            expired.add(name)
        size_bytes += sum(one.size_bytes for one in segments[count:])
        candidates.append(candidate)
    ends = choose_oldest(candidates, size_bytes - limit_bytes, now_ms, to_roll)
    doomed = {}
    for name, end_offset in ends.items():
        log, oldest = logs[name]
        is_whole = not oldest or oldest[-1].end_offset == log.sealed_end
        doomed[name] = [one for one in ([*oldest, *log.tail] if is_whole else oldest) if one.end_offset <= end_offset]
    return _Choice(doomed, expired, size_bytes - size_of(candidates), known)


def _outline(log: LogUsage, oldest: Sequence[SegmentInfo]) -> list[SegmentInfo]:
    """Return a log's segments, ending with the active one. Those that were not loaded count as one.

    That one is as old as its predecessor, so that no other log loses newer records in its place.
    """
    segments = list(oldest)
    if rest_bytes := log.sealed_bytes - sum(one.size_bytes for one in oldest):
        segments.append(oldest[-1]._replace(end_offset=log.sealed_end, size_bytes=rest_bytes))
    return [*segments, *(log.tail or [SegmentInfo(log.sealed_end, 0, NO_TIMESTAMP_MS, 0)])]
