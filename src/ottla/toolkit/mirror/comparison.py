"""Judges a copy from the present state of both clusters. `status`, `promote` and the dry run all use this rule.

A copy is complete if every selected topic of the source has a mirror with all its partitions, and each of those ends
at the source's end with the source's batch. An ordinary topic of the target counts if it passes the same test at the
source's end, as a promoted one does. `holes.py` then searches a copy for records that it has lost below its end.
"""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import batched
from typing import Final

from ottla.client.requests.results import all_or_raise
from ottla.common.inputs.wording import some
from ottla.errors import KafkaError
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, TopicPartition
from ottla.toolkit.mirror.model import by_reason
from ottla.toolkit.mirror.resume import (
    DIVERGED,
    PARTITIONS_PER_CHECK,
    CopyPosition,
    Pair,
    Stop,
    Verdict,
    find_obstacles,
    find_resume_points,
    is_same_batch,
    pairs_of,
)
from ottla.toolkit.mirror.side import Side
from ottla.toolkit.mirror.survey import Conflict, Survey

NO_MIRROR: Final = (
    "it has no mirror; copy it with `ottla mirror run`, or leave it out with the copier's --topic or --exclude-topic"
)
MORE_PARTITIONS: Final = "the source has more partitions; run `ottla mirror run`"
_GROWN_TOO_LATE: Final = "the source has added partitions since the promotion began, which were not copied"
UP_TO_DATE: Final = "on the target it is not a mirror, but lacks none of the source's records, as after it was promoted"
_SHADOWED: Final = (
    "on the target it is not a mirror, but an empty topic; stop its clients and delete it there, or use --exclude-topic"
)
_DIFFERENT: Final = (
    "on the target it is not a mirror, and does not have the source's last records. It has records of its own, which "
    "may be the only copy, as after it was promoted; leave it out with --exclude-topic"
)

RETRY_SECONDS: Final = 0.2
ATTENDED_SECONDS: Final = 5.0
"""The time for reading the batches of partitions that have a copier, which may have used up the user's quota."""


@dataclass(slots=True)
class MirrorComparison:
    """How the target differs from the source's selected topics.

    Attributes:
        survey: The topics.
        blocked: Why a topic cannot be copied.
        pending: What a copier has yet to create for a topic.
        too_late: What has happened to the original of a mirror whose promotion has begun, and cannot be undone.
        promoted: The target's ordinary topics that lack none of the source's records.
        verdicts: For the other partitions of mirrors that accept copies, where each stands or why it cannot continue.
    """

    survey: Survey
    blocked: dict[str, str] = field(default_factory=dict)
    pending: dict[str, str] = field(default_factory=dict)
    too_late: dict[str, str] = field(default_factory=dict)
    promoted: list[str] = field(default_factory=list)
    verdicts: dict[TopicPartition, Verdict] = field(default_factory=dict)

    def problems(self) -> dict[TopicPartition, str]:
        """Return why partitions cannot be continued, or could not be checked."""
        return {
            key: one.reason if isinstance(one, Stop) else f"the copy cannot be checked: {one}"
            for key, one in self.verdicts.items()
            if not isinstance(one, CopyPosition)
        }


async def compare(
    source: Side, target: Side, survey: Survey, *, attempts: int, attended: Collection[str] = ()
) -> MirrorComparison:
    """Compare the clusters, trying each partition up to `attempts` times.

    `attended` are the topics that a copier is working on. Their offsets are compared in any case, and their batches as
    far as time allows, since the copier checks those with every fetch.
    """
    promoting = survey.mirrors.keys() - survey.copying.keys()  # they were checked, and may have markers of their own
    found = MirrorComparison(survey)
    for name, text in survey.problems.items():
        (found.too_late if name in promoting else found.blocked)[name] = text
    for name, problem in (await judge_conflicts(source, target, survey.conflicts)).items():
        if problem is None:
            found.promoted.append(name)
        else:
            found.blocked[name] = problem
    pairs: list[Pair] = []
    for name, original in survey.originals.items():
        mirror = survey.mirrors.get(name)
        if mirror is None:
            found.pending[name] = NO_MIRROR
        elif name in promoting:
            if len(original.topic.partitions) > len(mirror.topic.partitions):
                found.too_late[name] = _GROWN_TOO_LATE
        else:
            if len(original.topic.partitions) > len(mirror.topic.partitions):
                found.pending[name] = MORE_PARTITIONS
            for pair in pairs_of(original, mirror):
                if pair.key.partition in mirror.mark.diverged:
                    found.verdicts[pair.key] = DIVERGED
                else:
                    pairs.append(pair)
    busy = [pair for pair in pairs if pair.key.topic in attended]
    idle = [pair for pair in pairs if pair.key.topic not in attended]
    # Each partition gets its verdict from one of the next two lines. The two after them can only turn it into a `Stop`.
    found.verdicts |= await _judge(source, target, busy, attempts, reads_batches=False)
    found.verdicts |= await _judge(source, target, idle, attempts)
    found.verdicts |= await _find_stops_in_time(source, target, busy)
    await _look_ahead(source, found, idle)
    return found


async def _find_stops_in_time(source: Side, target: Side, pairs: Sequence[Pair]) -> dict[TopicPartition, Stop]:
    """Compare the batches of as many partitions as `ATTENDED_SECONDS` allow, and return those that cannot continue."""
    stops: dict[TopicPartition, Stop] = {}
    with suppress(TimeoutError):
        async with asyncio.timeout(ATTENDED_SECONDS):
            for chunk in batched(pairs, PARTITIONS_PER_CHECK):
                verdicts = await _judge(source, target, chunk, 1)
                stops |= {key: one for key, one in verdicts.items() if isinstance(one, Stop)}
    return stops


async def compare_promoting(
    source: Side, target: Side, survey: Survey, *, attempts: int
) -> dict[TopicPartition, Verdict]:
    """Compare the mirrors whose promotion has begun, which `compare` leaves out because they take no more copies."""
    pairs = [
        pair
        for name, mirror in survey.mirrors.items()
        if name in survey.originals and name not in survey.copying
        for pair in pairs_of(survey.originals[name], mirror)
    ]
    stored = [pair.key for pair in pairs if pair.key.partition in survey.mirrors[pair.key.topic].mark.diverged]
    return await _judge(source, target, pairs, attempts) | dict.fromkeys(stored, DIVERGED)


async def _judge(
    source: Side, target: Side, pairs: Sequence[Pair], attempts: int, *, reads_batches: bool = True
) -> dict[TopicPartition, Verdict]:
    verdicts: dict[TopicPartition, Verdict] = {}

    async def check(pairs: Sequence[Pair]) -> None:
        for chunk in batched(pairs, PARTITIONS_PER_CHECK):
            verdicts.update(
                await find_resume_points(source, target, chunk, is_observer=True, reads_batches=reads_batches)
            )

    for attempt in range(attempts):
        if attempt:
            await asyncio.sleep(RETRY_SECONDS)
            await source.refresh()
            await target.refresh()
        await check(pairs)
        # The clusters are read one after the other, so a running copier can seem to have been overtaken.
        await check([pair for pair in pairs if isinstance(verdicts[pair.key], Stop)])
        if not (pairs := [pair for pair in pairs if isinstance(verdicts[pair.key], KafkaError)]):
            break
    return verdicts


async def _look_ahead(source: Side, found: MirrorComparison, pairs: Sequence[Pair]) -> None:
    """Stop the partitions whose next batch a copier would refuse."""
    behind = {
        pair: point
        for pair in pairs
        if isinstance(point := found.verdicts[pair.key], CopyPosition) and point.next_offset < point.source_end
    }
    found.verdicts |= await find_obstacles(source, found.survey, behind)


async def judge_conflicts(source: Side, target: Side, conflicts: Mapping[str, Conflict]) -> dict[str, str | None]:
    """For each ordinary topic of the target, return what it lacks of the source's and the remedy, or None."""
    problems: dict[str, str | None] = {}
    for name, conflict in conflicts.items():
        try:
            problems[name] = await _judge_conflict(source, target, conflict)
        except KafkaError as error:
            problems[name] = f"on the target it is not a mirror, and cannot be compared: {error}"
    return problems


async def _judge_conflict(source: Side, target: Side, conflict: Conflict) -> str | None:
    original, topic = conflict
    keys = [TopicPartition(original.name, one.partition) for one in original.partitions]
    own_ends = await _offsets(target, [TopicPartition(topic.name, one.partition) for one in topic.partitions])
    problem = _DIFFERENT if any(own_ends.values()) else _SHADOWED
    ends, starts = await _offsets(source, keys), await _offsets(source, keys, EARLIEST_TIMESTAMP)
    if any(own_ends.get(key, -1) < ends[key] for key in keys):
        return problem
    filled = [key for key in keys if starts[key] < ends[key]]
    own_starts = await _offsets(target, filled, EARLIEST_TIMESTAMP)
    if any(own_starts[key] >= ends[key] for key in filled):
        return problem
    for chunk in batched(filled, PARTITIONS_PER_CHECK):
        originals = await source.batches_at({key: (original.topic_id, ends[key] - 1) for key in chunk})
        copies = await target.batches_at({key: (topic.topic_id, ends[key] - 1) for key in chunk})
        if not all(is_same_batch(copies[key], originals[key]) for key in chunk):
            return problem
    return None


async def _offsets(side: Side, keys: Sequence[TopicPartition], at: int = LATEST_TIMESTAMP) -> dict[TopicPartition, int]:
    return all_or_raise(await side.offsets(keys, at))


def describe[T](reasons: Mapping[T, str]) -> list[str]:
    """Return one line for each reason, with the topics or partitions that have it."""
    return [f"{some(subjects)}: {reason}" for reason, subjects in by_reason(reasons).items()]
