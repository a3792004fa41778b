"""`ottla mirror status`: how far each mirror is, and what keeps the copy from being complete."""

import asyncio
import time
from collections.abc import Collection, Mapping, Set
from itertools import groupby
from operator import itemgetter
from typing import Final, NamedTuple

from ottla.common.config.mirror_mark import COPYING, PROMOTING
from ottla.common.inputs.wording import some
from ottla.errors import GroupAuthorizationFailed, KafkaError
from ottla.model import LATEST_TIMESTAMP, TopicId, TopicPartition, format_uuid
from ottla.toolkit.mirror.access import AccessCopier
from ottla.toolkit.mirror.comparison import RETRY_SECONDS, MirrorComparison, compare
from ottla.toolkit.mirror.groups import GroupCopier
from ottla.toolkit.mirror.holes import find_losses
from ottla.toolkit.mirror.model import Messages, MirrorError, Selection
from ottla.toolkit.mirror.resume import CopyPosition, Stop
from ottla.toolkit.mirror.settings import describe_outdated_settings
from ottla.toolkit.mirror.side import NO_RETRIES, Side
from ottla.toolkit.mirror.survey import Mirror, check_target, reach_source, read_mirrors, take_survey

STOPPED: Final = "stopped"
IDLE: Final = "idle"
MISSING: Final = "missing"
UNAVAILABLE: Final = "unavailable"
UNVERIFIED: Final = "unverified"

IDLE_SECONDS: Final = 30.0
"""How long a complete copy without a copier still counts as copying."""
CATCH_UP_SECONDS: Final = 5.0
"""How long a copier has to deliver what the source had at the comparison. A busy source is always a little ahead."""
CHECK_ATTEMPTS: Final = 3
GROUP_RETRY_SECONDS: Final = 1.0
GROUP_CATCH_UP_SECONDS: Final = 15.0
"""How long a copier has to deliver a new group's offsets, which it looks for every five seconds."""
_BEHIND: Final = "the copy lacks records; its copier has not caught up, or was killed just now"
_HALF_PROMOTED: Final = "the copy lacks records, and takes no more because its promotion has begun"
_NO_COPIER: Final = "the copy lacks records, and no copier is working on it; is `ottla mirror run` running?"
_NO_OFFSETS: Final = "the target has no offset for the group"
_OUTDATED_OFFSETS: Final = "the target has another offset than the source for the group"
_COPY_OFFSETS: Final = "copy it with `ottla mirror run`, or leave it out with --exclude-group or --skip groups"


class PartitionStatus(NamedTuple):
    """One mirrored partition. Unknown values are None.

    Attributes:
        state: That of its mark, or one of this module's constants.
        end_offset: The target's high watermark.
        source_end_offset: The source's, now or at the copier's last report.
        lag: The offsets in between.
        lag_seconds: How long ago a copier last found the partition complete.
        problem: Why it is incomplete, or else why group offsets, settings, ACLs or quotas are not copied.
    """

    topic: str
    partition: int
    state: str
    end_offset: int | None
    source_end_offset: int | None
    lag: int | None
    lag_seconds: float | None
    problem: str | None


def longest_lag_seconds(rows: Collection[PartitionStatus]) -> float | None:
    """Return the largest `lag_seconds`, or None if any is unknown."""
    known = [row.lag_seconds for row in rows if row.lag_seconds is not None]
    return max(known, default=None) if len(known) == len(rows) else None


async def selected_mirrors(target: Side, selection: Selection) -> dict[str, Mirror]:
    """Return the selected mirrors. Raises `MirrorError` for an unsuitable target or a topic that it lacks."""
    await check_target(target)
    count = await target.count_mirrors()
    topics, mirrors = await read_mirrors(target)
    if not selection.topics and len(mirrors) < min(count, await target.count_mirrors()):
        raise MirrorError(
            f"the target's ACLs hide {count - len(mirrors)} of its {count} mirrors from this user; grant it access, or "
            "name topics with --topic"
        )
    if missing := selection.missing_topics(topics):
        raise MirrorError(f"the target has no topic {missing[0]}")
    if selection.topics and not any(map(selection.has_topic, topics)):
        raise MirrorError(f"the target has no topic that matches {some(selection.topics)}")
    return {name: mirror for name, mirror in mirrors.items() if selection.has_topic(name)}


async def source_ends(source: Side, mirrors: Mapping[str, Mirror]) -> dict[TopicPartition, int]:
    """Return the high watermarks of the mirrors' originals. Raises `MirrorError` or `KafkaError`."""
    topics = await reach_source(source)
    if any(mirror.mark.cluster_id != source.cluster_id for mirror in mirrors.values()):
        raise MirrorError(f"{source.address} is not the source of these mirrors")
    keys = [
        key
        for name, mirror in mirrors.items()
        if name in topics and format_uuid(topics[name].topic_id) == mirror.mark.topic_id
        for key in mirror.partitions
    ]
    ends = await source.offsets(keys, LATEST_TIMESTAMP, NO_RETRIES)
    return {key: end for key, end in ends.items() if isinstance(end, int)}


async def read_status(
    target: Side, mirrors: Collection[Mirror], ends: Mapping[TopicPartition, int]
) -> list[PartitionStatus]:
    """Describe the mirrors' partitions. `ends` replace the source's offsets that the copier last reported."""
    marks = {mirror.topic.name: mirror.mark for mirror in mirrors}
    states = await target.describe({key: topic_id for one in mirrors for key, topic_id in one.partitions.items()})
    rows = []
    for key, state in sorted(states.items(), key=lambda item: item[0]):
        if isinstance(state, KafkaError):
            rows.append(PartitionStatus(*key, UNAVAILABLE, None, ends.get(key), None, None, str(state)))
            continue
        is_reported = state.source_end >= 0
        end = ends.get(key, state.source_end if is_reported else None)
        rows.append(
            PartitionStatus(
                *key,
                state=STOPPED if state.problem and state.is_copying else marks[key.topic].state,
                end_offset=state.high_watermark,
                source_end_offset=end,
                lag=None if end is None else max(end - state.high_watermark, 0),
                lag_seconds=state.lag_ms / 1000 if is_reported else None,
                problem=state.problem or state.metadata_problem,
            )
        )
    return rows


async def check_status(
    source: Side, target: Side, selection: Selection, messages: Messages
) -> tuple[list[PartitionStatus], list[str]]:
    """Describe every selected partition that the source or a mirror has, and the problems of no one partition.

    Raises `MirrorError` or `KafkaError`.
    """
    survey = await take_survey(source, target, selection)
    attended = await attended_topics(target, survey.copying.values())
    found = await compare(source, target, survey, attempts=CHECK_ATTEMPTS, attended=attended)
    ends = await source_ends(source, {name: one for name, one in survey.mirrors.items() if name not in survey.copying})
    ends |= {key: one.source_end for key, one in found.verdicts.items() if isinstance(one, CopyPosition)}
    deadline = time.monotonic() + CATCH_UP_SECONDS
    while True:
        rows = _judge_rows(await read_status(target, survey.mirrors.values(), ends), found, attended)
        if {row.problem for row in rows if row.problem} != {_BEHIND} or time.monotonic() >= deadline:
            break
        await asyncio.sleep(RETRY_SECONDS)
    # The remaining checks are expensive, so they are left for the partitions that seem complete.
    complete = {TopicPartition(row.topic, row.partition) for row in rows if not row.problem}
    problems = await find_losses(source, target, survey, selection, complete)
    copying = {key: topic_id for one in survey.copying.values() for key, topic_id in one.partitions.items()}
    partitions = {key: copying[key] for key in copying.keys() & complete}
    groups = GroupCopier(source, target, selection, messages)
    problems = await _check_groups(groups, partitions, attended) | problems
    rows = [row._replace(problem=problems.get(TopicPartition(row.topic, row.partition), row.problem)) for row in rows]
    general = list(survey.unmatched.values())
    # A running copier copies settings and access every half minute, and reports its own failures.
    if unattended := sorted({key.topic for key in partitions} - attended):
        general += await describe_outdated_settings(source, target, unattended)
        general += await AccessCopier(source, target, selection, is_dry=True).copy()
    return rows, general


async def _check_groups(
    groups: GroupCopier, partitions: Mapping[TopicPartition, TopicId], attended: Set[str]
) -> dict[TopicPartition, str]:
    """Describe the partitions in which the target lacks a group's offset, or has an outdated one and no copier."""
    deadline = time.monotonic() + GROUP_CATCH_UP_SECONDS
    try:
        missing, outdated = await groups.compare(partitions)
        while any(key.topic in attended for key, _ in missing) and time.monotonic() < deadline:
            await asyncio.sleep(GROUP_RETRY_SECONDS)
            missing &= (await groups.compare(partitions)).missing  # a busy source keeps getting new groups
    except KafkaError as error:
        remedy = "; grant this user Describe on the groups" if isinstance(error, GroupAuthorizationFailed) else ""
        problem = f"the group offsets cannot be checked (--skip groups leaves them out): {error}{remedy}"
        return dict.fromkeys(partitions, problem)
    problems = _name_groups(_OUTDATED_OFFSETS, {(key, name) for key, name in outdated if key.topic not in attended})
    return problems | _name_groups(_NO_OFFSETS, missing)


def _name_groups(problem: str, gaps: Set[tuple[TopicPartition, str]]) -> dict[TopicPartition, str]:
    return {
        key: f"{problem} {some([group_id for _, group_id in pairs])}; {_COPY_OFFSETS}"
        for key, pairs in groupby(sorted(gaps), itemgetter(0))
    }


def _judge_rows(
    reported: list[PartitionStatus], found: MirrorComparison, attended: Collection[str]
) -> list[PartitionStatus]:
    problems, stopped = found.problems(), found.blocked | found.too_late
    rows = []
    for row in reported:
        key = TopicPartition(row.topic, row.partition)
        if row.topic in stopped or isinstance(found.verdicts.get(key), Stop):
            rows.append(row._replace(state=STOPPED, problem=stopped.get(row.topic) or problems[key]))
        elif key in problems:
            rows.append(row._replace(state=UNAVAILABLE, problem=problems[key]))
        elif key in found.verdicts and row.topic not in attended:
            rows.append(_without_copier(row))
        elif row.lag and not row.problem:
            rows.append(row._replace(problem=_HALF_PROMOTED if row.state == PROMOTING else _BEHIND))
        else:
            rows.append(row)
    return sorted([*rows, *_missing(found)], key=lambda row: row[:2])


async def attended_topics(target: Side, mirrors: Collection[Mirror]) -> set[str]:
    """Return the mirrors that a copier has reported on lately."""
    states = await target.describe({key: topic_id for one in mirrors for key, topic_id in one.partitions.items()})
    return {
        key.topic
        for key, one in states.items()
        if not isinstance(one, KafkaError) and not one.is_unattended and (one.source_end >= 0 or one.problem)
    }


def _without_copier(row: PartitionStatus) -> PartitionStatus:
    if row.state == STOPPED and row.lag == 0:  # the cause that a copier reported has passed
        row = row._replace(state=COPYING, problem=None)
    if row.state != COPYING:
        return row
    if row.lag:
        return row._replace(state=IDLE, problem=_NO_COPIER)
    return row._replace(state=IDLE) if row.lag_seconds is None or row.lag_seconds > IDLE_SECONDS else row


def _missing(found: MirrorComparison) -> list[PartitionStatus]:
    """Describe the source's partitions that the target has no mirror of."""
    rows = []
    for name, problem in (found.pending | found.blocked).items():
        mirror, original = found.survey.mirrors.get(name), found.survey.source_topics.get(name)
        first = 0 if mirror is None else len(mirror.topic.partitions)
        count = 0 if original is None else len(original.partitions)
        rows += [PartitionStatus(name, one, MISSING, None, None, None, None, problem) for one in range(first, count)]
    return rows
