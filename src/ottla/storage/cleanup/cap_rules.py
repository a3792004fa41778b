"""Decides what the cap on the total size deletes, and whose producers it refuses. Both engines use `decide`.

A record is *kept* if a required group has not finished it, or if its topic has `retention.ms=-1`. A kept record may be
the only copy of an order or of a dead letter. If the cap simply deleted the oldest records, one busy topic would erase
a small backlog of another. If the cap always spared kept records, one forgotten group would push out all other topics.

So `decide` divides the segments into four kinds:

* *Expired* segments count as free, because retention is about to delete them. A segment that is older than its
  retention, but that a required group still needs, is not expired. It is kept, and called *overdue*.
* *Exempt* segments count toward the total, but the cap cannot delete them: those of compacted and internal topics, of
  mirrors, and in Jafka's format.
* *Kept* segments have at least one kept record. A position that cannot be found out counts as 0, so all is kept.
* All other segments are *ordinary*.

In two cases, a segment of a topic that is otherwise exempt is not:

* It is overdue, as it can be under `cleanup.policy=compact,delete`. Its retention has ended, so its loss is not early.
* It has kept records, and the policy is `block`. That policy deletes no kept segment. But the topic's producers must
  wait for its required groups like any others, and only kept segments make them wait.

If the logs exceed the cap, `decide` deletes segments of all logs, oldest first, until the rest fits. It takes three
steps:

1. `_choose_refusals`, only under the policy `block`. The room for kept records is nine tenths of the cap, minus the
   exempt segments. If kept records take more, that room is divided evenly among the topics that want it, and the topics
   that exceed their part are refused. A small topic is never among them. A refused topic keeps what it has, so the logs
   can exceed the cap. `decide` remembers nothing, so a refusal ends as soon as the logs fit under the cap again.
2. `_delete_any`, only under the policy `delete`. While kept records take more than half of the cap, kept segments are
   deleted like ordinary ones. Overdue segments go first, or other topics would pay for one group's backlog.
3. `_delete_ordinary`, under both policies. Only ordinary segments are deleted, and only while they take more than a
   tenth of the cap, the *floor*. Without the floor, kept records could take the whole cap, and a worker's outputs would
   be deleted as soon as they were written.

For example, take a cap of 100 MB, segments of 5 MB, and nothing exempt. The logs take 130 MB:

    orders     90 MB   kept, and older than all other records
    letters    10 MB   kept
    clicks     30 MB   ordinary

* Under `delete`, the kept records take 100 MB, which is more than half of the cap. So step 2 deletes the oldest 30 MB,
  which are all orders. The rest then fits, and step 3 has nothing to do.
* Under `block`, step 1 offers each of the two topics 45 of the 90 MB. `letters` needs only 10 MB and leaves 80 MB to
  `orders`, which has more and is refused. Step 3 deletes 20 MB of clicks and stops at the floor, so 110 MB remain.

Under `block`, the worst case is that n topics fill up one after the other. The first takes the whole cap, the second
then gets half of the nine tenths, the third a third, and so on. Each topic can also write a twentieth of the cap before
the next check begins. These are the last two terms of the bound in `docs/reference/broker-limits.md`. We measured 114%,
155%, 188% and 234% of the cap for 1, 2, 3 and 5 topics. For that, we filled topics of one partition in turn under a cap
of 20 MB, and also wrote to a topic without kept records.

A segment can begin with finished records and end with kept ones. It is spared as a whole, but only its kept part counts
toward the half and the nine tenths. Consider a group that has read everything and stands before a last transaction
marker. If the whole segment counted, producers would wait for the group, and the group for a new record. The kept part
is estimated from the offsets, as if the segment's records were equally large.

The facts can change before an engine acts on the choice. So it asks `deletable_end` again just before it deletes.
"""

from __future__ import annotations

import heapq
import math
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from ottla.config.log_config import LogConfig
from ottla.config.size_cap import CapSettings, keeps_for_ever, may_delete_early, may_keep
from ottla.engine import ALL_FINISHED, DeletionReview
from ottla.model import TopicPartition
from ottla.storage.cleanup.retention import SegmentInfo, age_ms, find_expired

MIN_SEGMENTS: Final = 10
"""An active segment is rolled at this fraction of the cap, so that one deletion does not take most of the data."""
PATIENCE_SECONDS: Final = 60.0
_FLOOR_DIVISOR: Final = 10


class LogFacts(NamedTuple):
    partition: TopicPartition
    config: LogConfig
    base_offset: int
    """Where the first segment begins. After a trim, that can be below the log start offset."""
    segments: Sequence[SegmentInfo]
    """Oldest first. The last is the active one."""
    offsets: range
    """From the log start offset to the high watermark."""
    finished_offset: int
    """The required groups, if there are any, have finished the records below it."""
    slowest_groups: Sequence[str] = ()
    """The required groups that stand at `finished_offset`."""


class Holder(NamedTuple):
    """A topic whose producers are refused."""

    kept_bytes: int
    groups: Sequence[str]
    """The required groups that are furthest behind. Empty if `retention.ms=-1` keeps the records."""


class Choice(NamedTuple):
    ends: Mapping[TopicPartition, int]
    """For each log that loses records, the offset below which it loses them."""
    unprotected: Collection[TopicPartition]
    """The logs that lose kept records."""
    expired: Collection[TopicPartition]
    """The logs in which retention frees space."""
    holders: Mapping[str, Holder]
    """By topic."""
    exempt_bytes: int
    spared_bytes: int
    """The size of the kept segments that stay."""
    overshoot_bytes: int
    """How far the logs will exceed the cap because kept segments stay."""


NOTHING_TO_DO: Final = Choice({}, (), (), {}, 0, 0, 0)


class _Segment(NamedTuple):
    """An ordinary or kept segment. These sort in the order of their deletion."""

    is_within_retention: bool
    negative_age_ms: int
    partition: TopicPartition
    end_offset: int
    size_bytes: int
    kept_bytes: int
    is_active: bool


class _Log(NamedTuple):
    facts: LogFacts
    has_expired: bool
    exempt_bytes: int
    segments: Sequence[_Segment]


class _Rest:
    """The sizes of the ordinary and kept segments that have not been chosen for deletion."""

    __slots__ = ("kept_bytes", "ordinary_bytes", "room_bytes", "spared_bytes")

    def __init__(self, logs: Sequence[_Log], room_bytes: int) -> None:
        segments = [segment for log in logs for segment in log.segments]
        self.room_bytes = room_bytes
        """What the exempt segments leave of the cap. It is negative if they alone exceed the cap."""
        self.ordinary_bytes = sum(segment.size_bytes for segment in segments if not segment.kept_bytes)
        self.spared_bytes = sum(segment.size_bytes for segment in segments if segment.kept_bytes)
        """The whole size of the kept segments."""
        self.kept_bytes = sum(segment.kept_bytes for segment in segments)
        """The part of `spared_bytes` that is kept records."""

    def excess_bytes(self) -> int:
        """Return how far the rest exceeds its room. The rest fits if this is 0 or less."""
        return self.ordinary_bytes + self.spared_bytes - self.room_bytes

    def remove(self, segment: _Segment) -> None:
        if segment.kept_bytes:
            self.spared_bytes -= segment.size_bytes
            self.kept_bytes -= segment.kept_bytes
        else:
            self.ordinary_bytes -= segment.size_bytes


class Patience:
    """Gives an unavailable coordinator a minute before the cap deletes kept records.

    While its groups' positions are unknown, finished records count as kept. That could take the kept records above half
    of the cap during a mere failover, and so cost a small backlog its protection.
    """

    def __init__(self) -> None:
        self._ends_at = math.inf

    def reset(self) -> None:
        """Note a check that needed no positions."""
        self._ends_at = math.inf

    def is_waiting(self, now: float, *, are_positions_known: bool) -> bool:
        """Note a check that has asked for the positions, and return whether it must spare all kept records."""
        self._ends_at = math.inf if are_positions_known else min(self._ends_at, now + PATIENCE_SECONDS)
        return not are_positions_known and now < self._ends_at


def decide(
    logs: Sequence[LogFacts],
    cap: CapSettings,
    now_ms: int,
    *,
    other_bytes: int = 0,
    to_roll: Collection[TopicPartition] = (),
    is_patient: bool = False,
) -> Choice:
    """Apply the rules at the top of this module.

    Args:
        other_bytes: What counts toward the cap besides `logs`. It is exempt.
        to_roll: The logs whose active segments are about to become inactive.
        is_patient: Whether to spare all kept records, as `Patience` may demand.
    """
    divided = [_divide(log, cap, now_ms) for log in logs]
    exempt_bytes = other_bytes + sum(log.exempt_bytes for log in divided)
    rest = _Rest(divided, room_bytes=cap.limit_bytes - exempt_bytes)
    floor_bytes = cap.limit_bytes // _FLOOR_DIVISOR

    holders = _choose_refusals(divided, rest, floor_bytes) if cap.blocks else {}

    candidates = _oldest_first(divided, rest.room_bytes, to_roll)  # step 3 goes on where step 2 has stopped
    spares_kept = cap.blocks or is_patient
    doomed = [] if spares_kept else _delete_any(candidates, rest, max_kept_bytes=cap.limit_bytes // 2)
    doomed += _delete_ordinary(candidates, rest, floor_bytes)

    return Choice(
        ends={segment.partition: segment.end_offset for segment in doomed},  # a log's last doomed segment counts
        unprotected={segment.partition for segment in doomed if segment.kept_bytes},
        expired={log.facts.partition for log in divided if log.has_expired},
        holders=holders,
        exempt_bytes=exempt_bytes,
        spared_bytes=rest.spared_bytes,
        overshoot_bytes=min(max(rest.excess_bytes(), 0), rest.spared_bytes),
    )


def _choose_refusals(logs: Sequence[_Log], rest: _Rest, floor_bytes: int) -> dict[str, Holder]:
    """Return the topics to refuse. Kept records get at least a tenth of the cap, however much is exempt."""
    if rest.excess_bytes() <= 0:
        return {}
    return _find_holders(logs, max(rest.room_bytes - floor_bytes, floor_bytes))


def _oldest_first(logs: Sequence[_Log], room_bytes: int, to_roll: Collection[TopicPartition]) -> Iterator[_Segment]:
    """Return the segments in the order of their deletion. Merging keeps each log's own order, unlike sorting."""
    merged = heapq.merge(*(log.segments for log in logs))
    if room_bytes >= 0:
        return iter(merged)
    # The exempt segments alone exceed the cap. So it cannot be met, and losing the newest records would not help.
    return (segment for segment in merged if not segment.is_active or segment.partition in to_roll)


def _delete_any(candidates: Iterator[_Segment], rest: _Rest, max_kept_bytes: int) -> list[_Segment]:
    """Choose kept and ordinary segments alike, until the rest fits or its kept records are few enough."""
    doomed = []
    while rest.excess_bytes() > 0 and rest.kept_bytes > max_kept_bytes:
        segment = next(candidates, None)
        if segment is None:
            break
        rest.remove(segment)
        doomed.append(segment)
    return doomed


def _delete_ordinary(candidates: Iterator[_Segment], rest: _Rest, floor_bytes: int) -> list[_Segment]:
    """Choose ordinary segments, until the rest fits or they are down to the floor."""
    ordinary = (segment for segment in candidates if not segment.kept_bytes)
    min_ordinary_bytes = min(floor_bytes, rest.room_bytes)  # exempt segments may have left less than the floor
    doomed = []
    while rest.excess_bytes() > 0 and rest.ordinary_bytes > min_ordinary_bytes:
        segment = next(ordinary, None)
        if segment is None:
            break
        rest.remove(segment)
        doomed.append(segment)
    return doomed


def deletable_end(
    choice: Choice, partition: TopicPartition, chosen_under: LogConfig, config: LogConfig, review: DeletionReview
) -> int:
    """Return the offset below which to delete now, or 0.

    Since the choice, the topic may have become compacted or kept, and a required group may have been reset.
    """
    if config != chosen_under and not may_delete_early(partition, config):
        return 0
    end_offset = choice.ends.get(partition, 0)
    if partition in choice.unprotected:
        return end_offset
    return min(end_offset, _first_kept_offset(partition, config, review.finished_offset(partition)))


def describe_unreadable(partition: TopicPartition, config: LogConfig, size_bytes: int, now_ms: int) -> LogFacts:
    """Assume the worst of a log of which only the size is known: nothing has expired, and no group has read any."""
    segment = SegmentInfo(end_offset=1, size_bytes=size_bytes, max_timestamp_ms=now_ms, modified_ms=now_ms)
    return LogFacts(partition, config, base_offset=0, segments=[segment], offsets=range(1), finished_offset=0)


def choose_rolls(active_bytes: Mapping[TopicPartition, int], limit_bytes: int) -> set[TopicPartition]:
    """Return the logs whose active segment is large, and the next largest until the rest take half of the cap.

    Otherwise many partitions would meet the cap with active segments alone, and lose their newest records.
    """
    rest_bytes, chosen = sum(active_bytes.values()), set()
    for partition in sorted(active_bytes, key=active_bytes.__getitem__, reverse=True):
        if active_bytes[partition] <= limit_bytes // MIN_SEGMENTS and rest_bytes <= limit_bytes // 2:
            break
        chosen.add(partition)
        rest_bytes -= active_bytes[partition]
    return chosen


def _first_kept_offset(partition: TopicPartition, config: LogConfig, finished_offset: int) -> int:
    if not may_keep(partition, config):
        return ALL_FINISHED
    return 0 if keeps_for_ever(partition, config) else finished_offset


def _divide(log: LogFacts, cap: CapSettings, now_ms: int) -> _Log:
    """Sort a log's segments into the four kinds."""
    start, end = log.offsets.start, log.offsets.stop
    find = partial(find_expired, log.segments, log.config, log_start_offset=start, high_watermark=end, now_ms=now_ms)
    expired_count = old_count = find(finished_offset=ALL_FINISHED).segments
    if old_count and log.config.ottla_required_groups:
        expired_count = find(finished_offset=log.finished_offset).segments
    is_deletable = may_delete_early(log.partition, log.config)

    exempt_bytes, segments = 0, []
    for index, (segment, kept_bytes) in enumerate(zip(log.segments, _kept_bytes(log), strict=True)):
        if index < expired_count or not segment.size_bytes:
            continue
        is_overdue = index < old_count
        can_block_producers = cap.blocks and kept_bytes > 0
        if is_deletable or is_overdue or can_block_producers:  # the top of the module explains the last two
            segments.append(
                _Segment(
                    is_within_retention=not is_overdue,
                    negative_age_ms=-age_ms(segment, now_ms),
                    partition=log.partition,
                    end_offset=segment.end_offset,
                    size_bytes=segment.size_bytes,
                    kept_bytes=kept_bytes,
                    is_active=index == len(log.segments) - 1,
                )
            )
        else:
            exempt_bytes += segment.size_bytes
    return _Log(log, expired_count > 0, exempt_bytes, segments)


def _kept_bytes(log: LogFacts) -> Iterator[int]:
    """Yield the size of each segment's kept records, as if all records of a segment were equally large."""
    first_kept = max(_first_kept_offset(log.partition, log.config, log.finished_offset), log.offsets.start)
    base_offset = log.base_offset
    for segment in log.segments:
        if first_kept >= segment.end_offset:
            yield 0
        elif first_kept <= base_offset:
            yield segment.size_bytes
        else:
            kept_part = (segment.end_offset - first_kept) / (segment.end_offset - base_offset)
            yield math.ceil(segment.size_bytes * kept_part)
        base_offset = segment.end_offset


def _find_holders(logs: Sequence[_Log], room_bytes: int) -> dict[str, Holder]:
    """Return the topics whose kept records exceed an even part of the room. What a topic leaves goes to the others."""
    by_log = [(sum(segment.kept_bytes for segment in log.segments), log.facts) for log in logs]
    by_topic: Counter[str] = Counter()
    groups: dict[str, Sequence[str]] = {}
    for kept_bytes, facts in sorted(by_log, key=lambda entry: entry[0]):  # the largest backlog names the groups
        by_topic[facts.partition.topic] += kept_bytes
        groups[facts.partition.topic] = () if keeps_for_ever(facts.partition, facts.config) else facts.slowest_groups

    largest_first = by_topic.most_common()
    while largest_first and largest_first[-1][1] <= room_bytes // len(largest_first):
        _, kept_bytes = largest_first.pop()
        room_bytes -= kept_bytes
    return {topic: Holder(kept_bytes, groups[topic]) for topic, kept_bytes in largest_first}
