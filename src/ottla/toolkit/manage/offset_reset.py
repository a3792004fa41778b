"""Plan and apply a reset of a group's offsets. As in Kafka's tool, an out-of-range offset is clamped to the log.

A reset covers every partition of the group's topics, also those in which the group has never committed. Otherwise a
consumer would start there wherever its own settings say, and not where the operator has put the group.

A plan holds only while the group stands where it stood. Suppose that "to the end" was planned at offset 10, and a
worker has since finished jobs 10 to 12. Applying the plan would move the queue back, and run those jobs again.

A plan also holds only while its offsets are in the log. Suppose that "to the start" was planned at offset 0, and the
log has since been trimmed to 5. A consumer would find offset 0 out of range, and by default skip to the end.
"""

from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from hashlib import sha256
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource, ConfigSource
from ottla.client.admin.groups import SHARE, GroupDescription, PartitionLag
from ottla.client.admin.lag import measure_without_commits
from ottla.client.admin.share_groups import ShareOffset
from ottla.client.requests.results import or_raise
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.inputs.wording import count_text, some
from ottla.errors import GroupIdNotFound, KafkaError
from ottla.model import TopicPartition
from ottla.toolkit.manage.backlog import count_repeated_jobs, count_unread
from ottla.toolkit.manage.impact import Impact
from ottla.toolkit.manage.positions import RESET, Anchor, Position, check_one_offset, resolve
from ottla.toolkit.manage.sizes import partitions_of
from ottla.toolkit.manage.topic_settings import required_in, topic_settings
from ottla.toolkit.manage.unread import measure_topics_of, share_offsets
from ottla.toolkit.manage.warning_text import up_to

EMPTY: Final = "Empty"
STOP_MEMBERS: Final = "stop them first (a member that was killed leaves when its session times out, usually after 45 s)"


class ResetRefused(Exception):
    """The group has members, a partition is unavailable, or the target does not apply to it."""


class TopicRequired(ResetRefused):
    """The group has no offsets, so the reset must name a topic."""


class PlanOutdated(ResetRefused):
    """The group has moved since the reset was planned, or a log no longer has its planned offset."""


class GroupPositions(NamedTuple):
    """Where a group stood, in a form that is short enough for a page to carry."""

    digest: str
    """It stands for all committed offsets and their metadata, which may list finished records."""
    finished_jobs: int
    """At most how many jobs a queue had finished beyond its start offsets."""


class PlannedOffset(NamedTuple):
    """A partition's new offset, with a remark if it differs from the requested one."""

    row: PartitionLag
    offset: int
    remark: str | None = None

    @property
    def passed(self) -> range:
        """The offsets from the group's first unread record to its new offset. A move backward passes none."""
        return range(max(self.row.committed or 0, self.row.beginning or 0), self.offset)

    @property
    def skipped(self) -> int:
        """At most how many unread records, or waiting jobs, the group never gets."""
        return self.row.count_unread(self.passed)


class ResetPlan(NamedTuple):
    """The new offsets. Applying them creates the group if it `is_new`."""

    changes: list[PlannedOffset]
    is_new: bool
    is_share: bool
    impact: Impact
    """What the reset does that is probably not meant. Check it before applying the plan."""
    notes: list[str]
    """What else the user should know."""
    positions: GroupPositions


def name_kind(*, is_share: bool) -> str:
    """Name the kind of group that a reset creates. The first reset fixes it, and clients of the other kind fail."""
    return "a queue (share group)" if is_share else "a consumer group, which a queue's workers cannot join"


async def plan_reset(
    admin: Admin,
    name: str,
    to: Position,
    topics: Sequence[str],
    partitions: Sequence[int],
    *,
    is_share: bool = False,
) -> ResetPlan:
    """Plan a reset without changing anything. Raises `ResetRefused` or `KafkaError`.

    Empty `topics` or `partitions` select all. `is_share` requires a share group, or asks for one if the group is new.
    """
    _check_is_idle(group := await find_group(admin, name))
    if is_share and group is not None and group.group_type != SHARE:
        raise ResetRefused(f"group {name!r} is not a share group; if it was created by mistake, delete it first")
    harms: list[str] = []
    notes: list[str] = []
    if not is_share and group is None and await has_share_settings(admin, name):
        harms.append(
            f"share consumers could not join group {name!r}, because a reset creates it as a consumer group. It has "
            "the settings of a share group, so declare it a queue, on the command line with --share"
        )
    standing = await admin.groups.lag(name)  # first, so that any move during the planning outdates the plan
    positions = GroupPositions(_digest(standing), _count_finished_jobs(standing, standing))
    progress = await share_offsets(admin, group)  # before the ends, so that new jobs cannot hide finished ones
    all_rows = await _measure(admin, name, group, topics)
    rows = _select(all_rows, partitions)

    if to.kind is Anchor.SHIFT and (lacking := [row for row in rows if row.committed is None]):
        problem = f"the group has no offset in {some(row.partition for row in lacking)} to shift from"
        if len(lacking) == len(rows):
            raise ResetRefused(f"{problem}; specify an absolute offset")
        (harms if any(row.stored for row in lacking) else notes).append(f"{problem}, so it is moved only elsewhere")
        rows = [row for row in rows if row.committed is not None]
    changes = await _resolve(admin, to, rows)

    passed = {change.row.partition: change.passed for change in changes}
    check_one_offset(to, passed, names_topics=bool(topics), names_partitions=bool(partitions))
    if to.kind is Anchor.TIME:
        harms += await _find_skips_to_a_time(admin, changes, await _find_owed_topics(admin, name, all_rows))
    else:
        harms += _find_offsets_beyond_the_end(changes)
    # A rewind is meant to repeat jobs. But a user who moves a queue past a stuck job expects no repeats.
    not_rewound = [one for one in changes if one.offset >= (one.row.committed or 0) and to.kind is not Anchor.START]
    is_surprise = bool(_find_repeated_jobs(not_rewound, progress))
    (harms if is_surprise else notes).extend(_find_repeated_jobs(changes, progress))
    is_share = is_share or (group is not None and group.group_type == SHARE)
    return ResetPlan(changes, group is None, is_share, Impact(harms), notes, positions)


async def _resolve(admin: Admin, to: Position, rows: Sequence[PartitionLag]) -> list[PlannedOffset]:
    logs = {row.partition: row.stored for row in rows if row.stored is not None}
    committed = {row.partition: row.committed for row in rows if row.committed is not None}
    resolved = await resolve(to, logs, admin.list_offsets, committed)
    return [PlannedOffset(row, *resolved[row.partition]) for row in rows]


def _find_offsets_beyond_the_end(changes: Sequence[PlannedOffset]) -> list[str]:
    """Describe the first offset or shift that was clamped to the end of a log, if that skips records."""
    for change in changes:
        is_clamped_to_end = change.remark is not None and change.offset == change.row.high_watermark
        if is_clamped_to_end and change.skipped:
            return [f"{RESET.harm}, because {change.row.partition} {change.remark}. To do that, reset it to the end"]
    return []


async def _find_owed_topics(admin: Admin, name: str, rows: Sequence[PartitionLag]) -> set[str]:
    """Return the topics that the group has begun to read, or that require it. In any other, it has nothing to skip."""
    started = {row.partition.topic for row in rows if row.committed is not None}
    others = {row.partition.topic for row in rows} - started
    settings = await topic_settings(admin, others, [REQUIRED_GROUPS])
    return started | {topic for topic, entries in settings.items() if name in required_in(entries)}


async def _find_skips_to_a_time(admin: Admin, changes: Sequence[PlannedOffset], topics: Collection[str]) -> list[str]:
    """Count what a reset to a time skips in these topics, since such a reset is usually meant to go back."""
    harms = []
    for topic in sorted(topics):
        skipping = [one for one in changes if one.row.partition.topic == topic and one.skipped]
        offsets = {one.row.partition: one.offset for one in skipping}
        if count := await count_unread(admin, [one.row for one in skipping], offsets):
            harms.append(
                f"the reset skips {up_to(count, 'unread record')}, because the group has not reached that time in "
                f"{some(offsets)}"
            )
    return harms


def _find_repeated_jobs(changes: Sequence[PlannedOffset], progress: Mapping[TopicPartition, ShareOffset]) -> list[str]:
    counts = {
        row.partition: count_repeated_jobs(progress[row.partition], offset, row.high_watermark or 0)
        for row, offset, _ in changes
        if row.partition in progress
    }
    if not (total := sum(counts.values())):
        return []
    topics = some(sorted({partition.topic for partition, count in counts.items() if count}))
    return [
        f"the reset makes {up_to(total, 'finished job')} of {topics} run again, because a share group then "
        "gets every job from its new offset on"
    ]


def _digest(rows: Sequence[PartitionLag]) -> str:
    positions = [(str(row.partition), row.committed, row.metadata) for row in rows if row.committed is not None]
    return sha256(repr(positions).encode()).hexdigest()


def _count_finished_jobs(ends: Sequence[PartitionLag], lags: Sequence[PartitionLag]) -> int:
    """Count a queue's finished jobs beyond its start offsets: those up to the `ends` that are no part of the `lags`.

    A job that arrives between the two measurements makes the count too high if the ends are measured last, as they are
    within one call of `Groups.lag`. It makes the count too low if they are measured first.
    """
    end_offsets = {row.partition: row.high_watermark or 0 for row in ends}
    return sum(
        max(0, end_offsets.get(row.partition, 0) - max(row.committed or 0, row.beginning or 0) - row.lag)
        for row in lags
        if row.lag is not None
    )


async def _check_has_not_moved(admin: Admin, name: str, planned: GroupPositions) -> None:
    """Compare a low count of finished jobs with the plan's high one, so that new jobs never look like a move."""
    earlier, later = await admin.groups.lag(name), await admin.groups.lag(name)
    if _digest(later) != planned.digest or _count_finished_jobs(earlier, later) > planned.finished_jobs:
        raise PlanOutdated("nothing was reset, because the group has moved since the preview")


async def _check_are_in_log(admin: Admin, offsets: Mapping[TopicPartition, int]) -> None:
    """The end of a log is a valid offset too."""
    for row in await measure_without_commits(admin.cluster, list(offsets)):
        offset = offsets[row.partition]
        if row.stored is None:
            raise PlanOutdated(f"nothing was reset, because {row.partition} has become unavailable")
        if not row.stored.start <= offset <= row.stored.stop:
            raise PlanOutdated(f"nothing was reset, because {row.partition} no longer has the offset {offset}")


async def apply_reset(
    admin: Admin, name: str, offsets: Mapping[TopicPartition, int], planned: GroupPositions, *, is_share: bool = False
) -> Mapping[TopicPartition, KafkaError | None]:
    """Set the offsets of a group of any type, and return each partition's error. Raises like `plan_reset`."""
    group = await find_group(admin, name)
    _check_is_idle(group)
    await _check_has_not_moved(admin, name, planned)
    await _check_are_in_log(admin, offsets)
    if is_share or (group is not None and group.group_type == SHARE):
        return await admin.share_groups.alter_offsets(name, offsets, return_errors=True)
    return await admin.groups.commit(name, offsets, return_errors=True)


async def find_group(admin: Admin, name: str) -> GroupDescription | None:
    """Return None for a group that does not exist. Raises `KafkaError`."""
    found = (await admin.groups.describe([name]))[name]
    if isinstance(found, KafkaError) and not isinstance(found, GroupIdNotFound):
        raise found
    return found if isinstance(found, GroupDescription) else None


async def has_share_settings(admin: Admin, name: str) -> bool:
    """False also if the settings cannot be read, as on a Kafka before 4.0."""
    resource = ConfigResource.group(name)
    with suppress(KafkaError):
        entries = or_raise((await admin.describe_configs([resource]))[resource]).values()
        return any(one.source is ConfigSource.GROUP and one.name.startswith("share.") for one in entries)
    return False


def _check_is_idle(group: GroupDescription | None) -> None:
    if group is not None and group.state != EMPTY:
        members = count_text(len(group.members), "member")
        raise ResetRefused(f"group {group.group_id!r} is {group.state} with {members}; {STOP_MEMBERS}")


async def _measure(
    admin: Admin, name: str, group: GroupDescription | None, topics: Sequence[str]
) -> Sequence[PartitionLag]:
    """Return all partitions of the selected topics, or else of the group's topics."""
    if topics:
        wanted = partitions_of([await admin.describe_topic(topic) for topic in topics])
        return [row for row in await admin.groups.lag(name, wanted) if row.partition.topic in topics]
    if rows := await measure_topics_of(admin, name, group):
        return rows
    raise TopicRequired(f"group {name!r} has no committed offsets; specify a topic")


def _select(rows: Sequence[PartitionLag], partitions: Sequence[int]) -> Sequence[PartitionLag]:
    """Return the rows of the selected partitions. Raises `ResetRefused` for an unknown or unavailable partition."""
    missing = set(partitions) - {row.partition.partition for row in rows}
    if missing:
        raise ResetRefused(
            f"there is no partition {min(missing)} in {' or '.join(sorted({r.partition.topic for r in rows}))}"
        )
    rows = [row for row in rows if not partitions or row.partition.partition in partitions]
    if unavailable := [str(row.partition) for row in rows if not row.is_available]:
        raise ResetRefused(
            f"unavailable partitions: {', '.join(unavailable)}; nothing was reset, so retry or select the others"
        )
    return rows
