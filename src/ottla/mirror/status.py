"""`ottla mirror status`: how far each mirror is, according to the target and, if it responds, the source."""

from __future__ import annotations

from collections.abc import Collection, Mapping
from typing import NamedTuple

from ottla.errors import KafkaError
from ottla.mirror.model import MirrorError, Selection, some
from ottla.mirror.side import NO_RETRIES, Side
from ottla.mirror.survey import Mirror, check_target, reach_source, read_mirrors
from ottla.model import LATEST_TIMESTAMP, TopicPartition, format_uuid


class PartitionStatus(NamedTuple):
    """One mirrored partition. Unknown values are None.

    Attributes:
        end_offset: The target's high watermark.
        source_end_offset: The source's, now or at the copier's last report.
        lag: The offsets in between.
        lag_seconds: How long ago a copier last found the partition complete.
        problem: Why it is stopped or unavailable, or else why group offsets, settings, ACLs or quotas are not copied.
    """

    topic: str
    partition: int
    state: str
    end_offset: int | None
    source_end_offset: int | None
    lag: int | None
    lag_seconds: float | None
    problem: str | None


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
            rows.append(PartitionStatus(*key, "unavailable", None, ends.get(key), None, None, str(state)))
            continue
        is_reported = state.source_end >= 0
        end = ends.get(key, state.source_end if is_reported else None)
        rows.append(
            PartitionStatus(
                *key,
                state="stopped" if state.problem and state.is_copying else marks[key.topic].state,
                end_offset=state.high_watermark,
                source_end_offset=end,
                lag=None if end is None else max(end - state.high_watermark, 0),
                lag_seconds=state.lag_ms / 1000 if is_reported else None,
                problem=state.problem or state.metadata_problem,
            )
        )
    return rows
