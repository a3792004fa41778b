"""Decides whose producers the cap on the total size refuses, and what it deletes. Both engines use `decide`.

Any record may be the only copy of an order, so by default, under the policy `block`, the cap deletes none. Under the
policy `delete`, it still deletes no *protected* record: one that a required group has not finished, or one in a topic
with `retention.ms=-1`. A position that cannot be found out counts as 0, so that all records are protected.

`decide` divides the segments into four kinds:

* *Expired* segments count as free, because retention is about to delete them.
* *Kept* segments have a record that the cap must not delete, and their topic's producers can be refused.
* *Ordinary* segments may be deleted. They exist only under `delete`.
* *Exempt* segments count toward the total, but the cap can do nothing about them: those of internal topics, of
  mirrors, and in Jafka's format. Under `delete`, so are the unprotected segments of compacted topics and `_schemas`.

If the logs exceed the cap, `decide` takes two steps:

1. `_choose_refusals`. The room for kept records is nine tenths of the cap, minus the exempt segments. If kept records
   take more, that room is divided evenly among the topics that want it, and the topics that exceed their part are
   refused. A small topic is never among them. A refused topic keeps what it has, so the logs can exceed the cap.
   `decide` remembers nothing, so a refusal ends as soon as the logs fit under the cap again.
2. `_delete_ordinary`. The ordinary segments of all logs are deleted, oldest first, until the rest fits, but only while
   they take more than a tenth of the cap, the *floor*. Without the floor, kept records could take the whole cap, and a
   worker's outputs would be deleted as soon as they were written.

For example, take a cap of 100 MB, segments of 5 MB, and nothing exempt. The logs take 130 MB:

    orders     90 MB   protected
    letters    10 MB   protected
    clicks     30 MB

* Under `block`, step 1 offers each topic 30 of the 90 MB. `letters` and `clicks` fit, and leave 50 MB to `orders`,
  which has more and is refused. The two other topics may grow to 30 MB each, and further while one of them needs less.
* Under `delete`, step 1 offers each protected topic 45 MB. `letters` leaves 80 MB to `orders`, which is refused. Step 2
  deletes 20 MB of clicks and stops at the floor, so 110 MB remain.

The worst case is that n topics fill up one after the other. The first takes the whole cap, the second then gets half of
the nine tenths, the third a third, and so on. Each topic can also write a twentieth of the cap before the next check
begins. These are the last two terms of the bound in `docs/reference/broker.md`.

A segment can begin with trimmed or finished records and end with kept ones. It is spared as a whole, but only its kept
part counts toward the nine tenths. Consider a group that has read everything and stands before a last transaction
marker. If the whole segment counted, producers would wait for the group, and the group for a new record. The kept part
is estimated from the offsets, as if the segment's records were equally large.

The facts can change before an engine acts on the choice. So it asks `deletable_end` again just before it deletes.
"""

import heapq
import math
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from ottla.common.config.log_config import LogConfig
from ottla.common.config.size_cap import CapSettings, keeps_for_ever, may_be_protected, may_delete_early
from ottla.common.system.pauses import Pause
from ottla.model import TopicPartition
from ottla.server.storage.cleanup.retention import SegmentInfo, age_ms, find_expired
from ottla.server.storage_interface import ALL_FINISHED, DeletionReview

MIN_SEGMENTS: Final = 10
"""An active segment is rolled at this fraction of the cap, so that one deletion does not take most of the data."""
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
    before_losses: Collection[int] = ()
    """See `find_expired`."""


class Holder(NamedTuple):
    """A topic whose producers are refused."""

    kept_bytes: int
    groups: Sequence[str]
    """The required groups that are furthest behind, if their progress would make room."""


class Choice(NamedTuple):
    ends: Mapping[TopicPartition, int]
    """For each log that loses records, the offset below which it loses them."""
    expired: Collection[TopicPartition]
    """The logs in which retention frees space."""
    holders: Mapping[str, Holder]
    """By topic."""
    exempt_bytes: int
    spared_bytes: int
    """The size of the kept segments."""
    overshoot_bytes: int
    """How far the logs will exceed the cap because kept segments stay."""


NOTHING_TO_DO: Final = Choice({}, (), {}, 0, 0, 0)


class _Segment(NamedTuple):
    """An ordinary or kept segment. These sort in the order of their deletion."""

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
    awaited_groups: Sequence[str]
    """The required groups whose progress would make room."""


def decide(
    logs: Sequence[LogFacts],
    cap: CapSettings,
    now_ms: int,
    *,
    pauses: Sequence[Pause] = (),
    other_bytes: int = 0,
    to_roll: Collection[TopicPartition] = (),
) -> Choice:
    """Apply the rules at the top of this module.

    Args:
        other_bytes: What counts toward the cap besides `logs`. It is exempt.
        to_roll: The logs whose active segments are about to become inactive.
    """
    divided = [_divide(log, cap, now_ms, pauses) for log in logs]
    segments = [segment for log in divided for segment in log.segments]
    exempt_bytes = other_bytes + sum(log.exempt_bytes for log in divided)
    spared_bytes = sum(segment.size_bytes for segment in segments if segment.kept_bytes)
    ordinary_bytes = sum(segment.size_bytes for segment in segments) - spared_bytes
    room_bytes = cap.limit_bytes - exempt_bytes  # negative if the exempt segments alone exceed the cap
    excess_bytes = spared_bytes + ordinary_bytes - room_bytes
    floor_bytes = cap.limit_bytes // _FLOOR_DIVISOR

    holders = {}
    if excess_bytes > 0:  # kept records get at least a tenth of the cap, however much is exempt
        holders = _choose_refusals(divided, max(room_bytes - floor_bytes, floor_bytes))

    above_floor_bytes = ordinary_bytes - min(floor_bytes, room_bytes)  # exempt segments may leave less than the floor
    doomed = _delete_ordinary(_oldest_first(divided, room_bytes, to_roll), min(excess_bytes, above_floor_bytes))
    excess_bytes -= sum(segment.size_bytes for segment in doomed)

    return Choice(
        ends={segment.partition: segment.end_offset for segment in doomed},  # a log's last doomed segment counts
        expired={log.facts.partition for log in divided if log.has_expired},
        holders=holders,
        exempt_bytes=exempt_bytes,
        spared_bytes=spared_bytes,
        overshoot_bytes=min(max(excess_bytes, 0), spared_bytes),
    )


def _choose_refusals(logs: Sequence[_Log], room_bytes: int) -> dict[str, Holder]:
    """Return the topics whose kept records exceed an even part of the room. What a topic leaves goes to the others."""
    by_log = [(sum(segment.kept_bytes for segment in log.segments), log) for log in logs]
    by_topic: Counter[str] = Counter()
    groups: dict[str, Sequence[str]] = {}
    for kept_bytes, log in sorted(by_log, key=lambda entry: entry[0]):  # the largest backlog names the groups
        by_topic[log.facts.partition.topic] += kept_bytes
        groups[log.facts.partition.topic] = log.awaited_groups

    largest_first = by_topic.most_common()
    while largest_first and largest_first[-1][1] <= room_bytes // len(largest_first):
        _, kept_bytes = largest_first.pop()
        room_bytes -= kept_bytes
    return {topic: Holder(kept_bytes, groups[topic]) for topic, kept_bytes in largest_first}


def _oldest_first(logs: Sequence[_Log], room_bytes: int, to_roll: Collection[TopicPartition]) -> Iterator[_Segment]:
    """Return the segments in the order of their deletion. Merging keeps each log's own order, unlike sorting."""
    merged = heapq.merge(*(log.segments for log in logs))
    if room_bytes >= 0:
        return iter(merged)
    # The exempt segments alone exceed the cap. So it cannot be met, and losing the newest records would not help.
    return (segment for segment in merged if not segment.is_active or segment.partition in to_roll)


def _delete_ordinary(candidates: Iterator[_Segment], wanted_bytes: int) -> list[_Segment]:
    """Choose the first ordinary segments, until they have the wanted size."""
    ordinary = (segment for segment in candidates if not segment.kept_bytes)
    doomed = []
    while wanted_bytes > 0 and (segment := next(ordinary, None)) is not None:
        wanted_bytes -= segment.size_bytes
        doomed.append(segment)
    return doomed


def deletable_end(
    choice: Choice, partition: TopicPartition, chosen_under: LogConfig, config: LogConfig, review: DeletionReview
) -> int:
    """Return the offset below which to delete now, or 0.

    Since the choice, the topic may have become compacted or protected, and a required group may have been reset.
    """
    if config != chosen_under and not may_delete_early(partition, config):
        return 0
    end_offset = choice.ends.get(partition, 0)
    return min(end_offset, _first_protected_offset(partition, config, review.finished_offset(partition)))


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


def _first_protected_offset(partition: TopicPartition, config: LogConfig, finished_offset: int) -> int:
    if not may_be_protected(partition, config):
        return ALL_FINISHED
    return 0 if keeps_for_ever(partition, config) else finished_offset


def _divide(log: LogFacts, cap: CapSettings, now_ms: int, pauses: Sequence[Pause]) -> _Log:
    """Sort a log's segments into the four kinds."""
    find = partial(
        find_expired,
        log.segments,
        log.config,
        topic=log.partition.topic,
        log_start_offset=log.offsets.start,
        high_watermark=log.offsets.stop,
        now_ms=now_ms,
        pauses=pauses,
        before_losses=log.before_losses,
    )
    expired_count = find(finished_offset=log.finished_offset).segments
    if cap.deletes:
        first_kept = _first_protected_offset(log.partition, log.config, log.finished_offset)
        awaits_groups = not keeps_for_ever(log.partition, log.config)
    else:
        first_kept = 0 if cap.may_refuse(log.partition, log.config) else ALL_FINISHED
        awaits_groups = bool(log.slowest_groups) and find(finished_offset=ALL_FINISHED).segments > expired_count
    is_deletable = cap.deletes and may_delete_early(log.partition, log.config)

    exempt_bytes, segments = 0, []
    for index, (segment, kept_bytes) in enumerate(zip(log.segments, _kept_bytes(log, first_kept), strict=True)):
        if index < expired_count or not segment.size_bytes:
            continue
        if kept_bytes or is_deletable:
            segments.append(
                _Segment(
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
    return _Log(log, expired_count > 0, exempt_bytes, segments, log.slowest_groups if awaits_groups else ())


def _kept_bytes(log: LogFacts, first_kept: int) -> Iterator[int]:
    """Yield the size of each segment's kept records, as if all records of a segment were equally large."""
    first_kept = max(first_kept, log.offsets.start)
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
