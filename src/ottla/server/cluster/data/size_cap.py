"""The cap on a cluster's size: refuses producers and deletes segments by a single broker's rules.

Every broker measures the whole cluster, chooses by the same rules, and carries out the part that concerns its own
partitions. Brokers need no agreement, because each measurement shows what the other brokers have already deleted.
Every broker refuses the same topics, also those that it does not lead, so a handover lifts no block.
When a broker joins, all its producers wait for its first check.

A check has four phases, as on a single broker (`server/storage/cleanup/size_cap.py`):

1. `_measure` reads the sizes of all logs in one snapshot of the database. Only if they exceed the cap does it also
   load the oldest segments of each log.
2. `_choose` looks up the required groups' positions, and lets `decide` choose the segments to delete and the topics to
   refuse.
3. `_admit` refuses the producers of those topics. It also limits all other producers, because deleted records occupy
   the database until they are collected and vacuumed. This broker gets a *share* of the room that is left. Once its
   producers have used the share, they wait for the next check, and get no error.
4. `_delete` asks the groups once more, and deletes from the partitions that this broker leads.

For example, take a cap of 100 MB and two brokers. The *headroom* is as large as the cap, so 200 MB may be occupied. If
120 MB are, the room is 80 MB. Each record is written twice, to the WAL and then to its segment, so each broker gets a
share of 20 MB. Its next check is due after `CHECK_SECONDS`, or when its producers have used half of the share or a
twentieth of the cap. Once more than 150 MB are occupied, which leaves less than half of the headroom, the brokers
collect and vacuum without a pause.

Kept records above the cap add to the room. Otherwise a cap that is set below an existing backlog would make all
producers wait, including the worker that drains the backlog and has to write its outputs.

If the database fails, the check raises, and `maintenance.py` repeats it. The refusals and the share of the last
successful measurement stay in force meanwhile, so a failed check lets no producer in. If the cap's settings change
during a check, phase 4 deletes nothing more, and the next check begins at once.

Unlike a single broker's cap, this one's policy `delete` can delete the records of a transaction that is still open.
"""

import logging
import math
from collections.abc import Collection, Iterator, Mapping, Sequence, Set
from typing import Final, NamedTuple

from ottla.common.config.log_config import LogConfig
from ottla.common.config.size_cap import CLUSTER_CAP, CapSettings
from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.model import NO_TIMESTAMP_MS, TopicPartition
from ottla.server.cluster.data.collector import DELETE_DELAY, delete_delay_ms
from ottla.server.cluster.data.committer import Committer
from ottla.server.cluster.data.pager import Pager
from ottla.server.cluster.data.partition import LedPartition
from ottla.server.cluster.data.resources import Resources
from ottla.server.cluster.data.retention import advance_log_start, apply_retention, review_deletions
from ottla.server.cluster.data.usage import LogUsage, Usage, read_oldest, read_usage
from ottla.server.cluster.data.wal import PartitionKey
from ottla.server.cluster.data.writer import LeaseWriter
from ottla.server.cluster.database.neighbours import HIDDEN_HOLDERS, SnapshotHolders
from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.storage.remote import (
    NOTHING_TO_DO,
    BlockedTopics,
    Choice,
    LogFacts,
    SegmentInfo,
    choose_rolls,
    decide,
    deletable_end,
)
from ottla.server.storage_interface import NO_DELETION, DeletionReview, FixedDeletion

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


class _Measurement(NamedTuple):
    """What the first phase of a check passes on to the others."""

    cap: CapSettings
    usage: Usage
    oldest: Mapping[PartitionKey, Sequence[SegmentInfo]]
    """The first sealed segments of each log. Empty if the logs fit under the cap."""
    keys: Mapping[TopicPartition, PartitionKey]
    """The measured logs whose topics this broker knows."""
    configs: Mapping[TopicPartition, LogConfig]
    """The settings of those logs at the time of the measurement."""
    to_roll: Set[TopicPartition]
    """The logs whose active segment has grown too large for the cap."""
    committed_bytes: int
    """The part of `Committer.accepted_bytes` that `usage` includes."""
    snapshot_holder: str | None
    """The database session that may be the reason why producers have been waiting."""


class _Share(NamedTuple):
    """How many bytes of records this broker may accept until its next check."""

    counted_from: int
    """The value of `Committer.accepted_bytes` at which the share begins."""
    size_bytes: int


_NO_SHARE: Final = _Share(counted_from=0, size_bytes=0)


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
        """Whether exempt data alone exceeds the cap. All producers then wait."""
        self.needs_compaction = False
        """Whether the producers of a compacted topic wait, so that its dirty ratio cannot rise."""
        self._resources = resources
        self._clock = resources.context.clock
        self._usage = resources.cap_usage
        self._session = session
        self._writer = writer
        self._committer = committer
        self._pager = pager
        self._partitions = partitions
        self._health = Health()
        self._blocked = BlockedTopics(resources.context, self._health, CLUSTER_CAP, _log)
        self._checked_cap: CapSettings | None = None
        self._checked_at = self._paused_until = -math.inf
        self._share = _NO_SHARE
        self._full_since = math.inf
        """Since when the checks have found no room for a share."""
        self._snapshot_holders = SnapshotHolders(self._clock.monotonic)

    def close(self) -> None:
        self._blocked.close()

    def hold_until_checked(self) -> None:
        """Call this when the checks begin. Producers that have been waiting for a leader could overrun a full cap."""
        if self._resources.context.cap.is_set:
            self._committer.accept_up_to(0)

    def problems(self) -> Iterator[Problem]:
        yield from self._health.problems()

    async def check_if_due(self) -> None:
        now, cap, share = self._clock.monotonic(), self._resources.context.cap, self._share
        used_bytes = self._committer.accepted_bytes - share.counted_from
        is_wanted = (
            self.needs_space
            or now - self._checked_at >= CHECK_SECONDS
            or 2 * used_bytes >= share.size_bytes
            or used_bytes >= cap.step_bytes
        )
        has_run_out = share.size_bytes > 0 and used_bytes >= share.size_bytes
        has_changed = cap != self._checked_cap
        if has_changed or has_run_out or (is_wanted and now >= self._paused_until):
            await self.check()

    async def check(self) -> None:
        cap = self._resources.context.cap
        if not cap.is_set:  # this needs no measurement, so it also works while the database is failing
            self._admit_everything(cap)
            return
        measured = await self._measure(cap)
        choice = await self._choose(measured)
        needed_compaction = self.needs_compaction
        self._admit(measured, choice)
        await self._delete(measured, choice, rolls_compacted=self.needs_compaction and not needed_compaction)

    # -- 1. measure

    async def _measure(self, cap: CapSettings) -> _Measurement:
        started_at = self._clock.monotonic()
        committed_bytes = self._committer.accepted_bytes - self._committer.uncommitted_bytes
        seconds = self._session.database.limits.long_query_seconds
        async with self._session.transaction(seconds, is_snapshot=True) as connection:
            usage = await read_usage(connection, is_in_database=self._resources.services.store.is_in_database)
            oldest = await read_oldest(connection, usage) if usage.size_bytes > cap.limit_bytes else {}
        snapshot_holder = await self._find_snapshot_holder()

        self._checked_cap = cap
        self._checked_at = self._clock.monotonic()
        self._paused_until = self._checked_at + (self._checked_at - started_at) * PAUSE_FACTOR
        self._usage.limit_bytes = cap.limit_bytes
        self._usage.size_bytes = usage.size_bytes
        self._usage.occupied_bytes = usage.occupied_bytes

        keys, configs = {}, {}
        for name, known in self._resources.known.items():
            key = (known.topic_id, name.partition)
            if key in usage.logs:
                keys[name] = key
                configs[name] = known.config
        to_roll = _choose_rolls(usage, keys, cap.limit_bytes)
        return _Measurement(cap, usage, oldest, keys, configs, to_roll, committed_bytes, snapshot_holder)

    async def _find_snapshot_holder(self) -> str | None:
        if self._full_since == math.inf:
            return None
        stall_seconds = self._session.database.limits.stall_seconds
        async with self._session.use() as connection:
            return await self._snapshot_holders.describe_oldest(connection, stall_seconds)

    # -- 2. choose

    async def _choose(self, measured: _Measurement) -> Choice:
        if measured.usage.size_bytes <= measured.cap.limit_bytes:
            return NOTHING_TO_DO
        required = {name: NO_DELETION for name, config in measured.configs.items() if config.ottla_required_groups}
        review = await review_deletions(self._resources.context.retention_guard(), required)
        logs = [
            describe_log(name, measured.configs[name], measured.usage.logs[key], measured.oldest[key], review)
            for name, key in measured.keys.items()
        ]
        pauses = self._resources.context.pauses
        return decide(logs, measured.cap, self._clock.wall_ms(), pauses=pauses, to_roll=measured.to_roll)

    # -- 3. admit

    def _admit(self, measured: _Measurement, choice: Choice) -> None:
        """Refuse the chosen topics, and give the other producers a new share. The top of the module has an example."""
        self._blocked.update(choice.holders)
        usage, limit_bytes = measured.usage, measured.cap.limit_bytes
        headroom_bytes = max(limit_bytes, MIN_HEADROOM_BYTES)
        room_bytes = limit_bytes + choice.overshoot_bytes + headroom_bytes - usage.occupied_bytes
        self.needs_space = 2 * room_bytes < headroom_bytes
        self.is_exceeded = choice.exempt_bytes > limit_bytes
        self.needs_compaction = self.is_exceeded or any(
            config.is_compacted for name, config in measured.configs.items() if name.topic in choice.holders
        )
        share_bytes = 0 if self.is_exceeded else max(room_bytes, 0) // (COPIES * max(usage.brokers, 1))
        # Records that were accepted but not yet committed are missing from the measurement, so they use up the share.
        self._share = _Share(measured.committed_bytes, share_bytes)
        self._committer.accept_up_to(measured.committed_bytes + share_bytes)
        self._full_since = math.inf if share_bytes else min(self._full_since, self._clock.monotonic())
        self._report(self._explain_wait(measured, choice))

    def _admit_everything(self, no_cap: CapSettings) -> None:
        self._checked_cap = no_cap
        self._usage.limit_bytes = no_cap.limit_bytes
        self._share = _NO_SHARE
        self.needs_space = self.is_exceeded = self.needs_compaction = False
        self._blocked.update({})
        self._committer.accept_up_to(math.inf)
        self._report(None)

    def _explain_wait(self, measured: _Measurement, choice: Choice) -> str | None:
        """Return why all producers wait, or None if they do not, or have waited only briefly."""
        limit_bytes = measured.cap.limit_bytes
        if self.is_exceeded:
            kinds = "compacted, internal or mirrored" if measured.cap.deletes else "internal or mirrored"
            return (
                f"producers wait, because {choice.exempt_bytes} bytes cannot be deleted, which exceeds the cap of "
                f"{limit_bytes}; raise it, or shrink {kinds} topics"
            )
        if self._clock.monotonic() - self._full_since < REPORT_AFTER_SECONDS:
            return None
        services, holder = self._resources.services, measured.snapshot_holder
        delay_ms = delete_delay_ms(self._resources.settings, services, is_urgent=True)
        is_delayed = services.store.is_in_database and delay_ms > services.database.limits.short_delete_delay_ms
        remedy = f"unset {DELETE_DELAY}, " if is_delayed else ""
        remedy += f"end {holder}, whose snapshot keeps them" if holder else f"look for {HIDDEN_HOLDERS}"
        return (
            f"producers wait, because deleted records are not freed yet: {measured.usage.occupied_bytes} bytes are "
            f"occupied under a cap of {limit_bytes}; {remedy}, or raise the cap"
        )

    # -- 4. delete

    async def _delete(self, measured: _Measurement, choice: Choice, *, rolls_compacted: bool) -> None:
        """Carry out the choice on the partitions that this broker leads.

        Pass `rolls_compacted` when the producers of a compacted topic have just begun to wait. Only compaction can then
        make room, and compaction skips active segments.
        """
        guard = self._resources.context.retention_guard()
        led = {one.log.partition: one for one in self._partitions if measured.keys.get(one.log.partition) == one.key}
        expired = [partition for name, partition in led.items() if name in choice.expired]
        await apply_retention(self._writer, self._pager, guard, expired, self._clock)  # `decide` counted these as free

        chosen = {
            name: _loaded_below(measured.usage.logs[partition.key], measured.oldest[partition.key], choice.ends[name])
            for name, partition in led.items()
            if name in choice.ends
        }
        deletions = {name: FixedDeletion(segments[-1].end_offset) for name, segments in chosen.items() if segments}
        review = await review_deletions(guard, deletions)
        for name, partition in led.items():
            if self._resources.context.cap != measured.cap:
                break
            config = measured.configs[name]
            end_offset = deletable_end(choice, name, config, partition.log.config, review)
            doomed = [one for one in chosen.get(name, ()) if one.end_offset <= end_offset]
            must_roll = name in measured.to_roll or (rolls_compacted and config.is_compacted)
            await self._shorten(partition, doomed, measured.usage.logs[partition.key], review, must_roll)
        guard.report()

    async def _shorten(
        self,
        partition: LedPartition,
        chosen: Sequence[SegmentInfo],
        stored: LogUsage,
        review: DeletionReview,
        must_roll: bool,
    ) -> None:
        """Delete the chosen segments. The active one is only rolled, which leaves consumers until the next check.

        Suppose that the chosen segments end at the offsets 100, 200 and 250, and that the active one begins at 200. The
        log then starts at 200, and a new segment at 250. `stored` is the log as it was measured.
        """
        log = partition.log
        if not partition.is_serving:
            return
        active_base = log.active.base_offset
        was_rolled_since_measurement = bool(stored.tail) and stored.tail[-1].end_offset <= active_base
        is_active_chosen = any(active_base < one.end_offset for one in chosen)
        if (must_roll and not was_rolled_since_measurement) or is_active_chosen:
            log.roll()
        start_offset = log.log_start_offset  # retention may have deleted some of the chosen segments already
        end_offset = min(active_base, log.high_watermark)
        if doomed := [one for one in chosen if start_offset < one.end_offset <= end_offset]:
            await advance_log_start(self._writer, self._pager, partition, doomed[-1].end_offset)
            if log.log_start_offset > start_offset:
                size_bytes = sum(one.size_bytes for one in doomed)
                self._usage.note_deletion(log, start_offset, len(doomed), size_bytes, CLUSTER_CAP)
                review.note_deleted(log.partition, range(start_offset, log.log_start_offset), CLUSTER_CAP)

    def _report(self, message: str | None) -> None:
        if message is None:
            self._health.resolve(ProblemKind.SIZE_CAP, "size")
        else:
            self._health.report(Problem(ProblemKind.SIZE_CAP, "size", f"{CLUSTER_CAP}: {message}"), _log)


def _choose_rolls(usage: Usage, keys: Mapping[TopicPartition, PartitionKey], limit_bytes: int) -> set[TopicPartition]:
    """Unlike on a single broker, any log may be rolled: producers may be waiting for its compaction.

    A WAL row stays until all its records are sealed, so quiet or trimmed partitions can keep much that is obsolete.
    """
    if 2 * usage.obsolete_wal_bytes > max(limit_bytes, MIN_HEADROOM_BYTES):
        return set(keys)
    active_bytes = {name: tail[-1].size_bytes for name, key in keys.items() if (tail := usage.logs[key].tail)}
    return choose_rolls(active_bytes, limit_bytes)


def describe_log(
    name: TopicPartition, config: LogConfig, log: LogUsage, oldest: Sequence[SegmentInfo], review: DeletionReview
) -> LogFacts:
    """`oldest` has the first sealed segments. If those are too few, the next check deletes more."""
    finished_offset = review.finished_offset(name)
    tail = log.tail or [SegmentInfo(log.sealed_end, 0, NO_TIMESTAMP_MS, 0)]
    segments = [*oldest, *_outline_rest(log, oldest, finished_offset), *tail]
    offsets = range(log.start_offset, segments[-1].end_offset)
    return LogFacts(name, config, log.base_offset, segments, offsets, finished_offset, review.slowest_groups(name))


def _outline_rest(log: LogUsage, oldest: Sequence[SegmentInfo], finished_offset: int) -> list[SegmentInfo]:
    """Describe the sealed segments that were not loaded as one, or as a finished and an unfinished one.

    These are as old as their predecessor, so that no other log loses newer records in their place.
    """
    rest_bytes = log.sealed_bytes - sum(one.size_bytes for one in oldest)
    if not rest_bytes:
        return []
    base_offset, rest = oldest[-1].end_offset, oldest[-1]._replace(end_offset=log.sealed_end, size_bytes=rest_bytes)
    if not base_offset < finished_offset < rest.end_offset:
        return [rest]
    finished_bytes = rest_bytes * (finished_offset - base_offset) // (rest.end_offset - base_offset)
    finished = rest._replace(end_offset=finished_offset, size_bytes=finished_bytes)
    return [finished, rest._replace(size_bytes=rest_bytes - finished_bytes)]


def _loaded_below(log: LogUsage, oldest: Sequence[SegmentInfo], end_offset: int) -> list[SegmentInfo]:
    """Return the first segments of a log, up to `end_offset` or to a segment that was not loaded."""
    is_whole = not oldest or oldest[-1].end_offset == log.sealed_end
    loaded = [*oldest, *log.tail] if is_whole else oldest
    return [one for one in loaded if one.end_offset <= end_offset]
