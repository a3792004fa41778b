"""What a change does to required groups and queues, shared by the command line and the console.

A group in a topic's `ottla.required.groups` is meant to get every record once. An operator can undo that by mistake:

* Taking the group off the list lets retention delete its backlog. Setting the list to a new group does just that.
* A trim or the deletion of the topic deletes its unread records.
* Deleting the group, or its offsets, makes it start again at the first record.
* Adding a group that is already running makes it start at the first record wherever it has committed nothing.

Deleting the offsets of any other queue is as harmful. The queue then starts where its `share.auto.offset.reset` says,
so it repeats its finished jobs or skips its waiting ones.

Each `impact_of_...` function counts the records before the change is sent, and `Impact.check` reports them as one
doubt. Other groups are left out, because on Kafka too they miss what is deleted.

If the user may not read the topics' settings, no group is known to be required. A required group whose loss cannot be
counted in `MAX_SECONDS` is taken to lose records.
"""

import asyncio
import shlex
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource, ConfigSource, ResourceType
from ottla.client.admin.controller import only
from ottla.client.admin.groups import SHARE, GroupDescription
from ottla.client.admin.lag import PartitionLag, measure_whole_topics
from ottla.client.admin.settings import read_settings
from ottla.client.requests.list_offsets import available_offsets
from ottla.common.clock import SystemClock
from ottla.common.config.offset_reset import OffsetReset
from ottla.common.config.required_groups import MAX_GROUPS, parse_groups, stored_form
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.inputs.doubts import doubt
from ottla.errors import KafkaError
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, TopicPartition
from ottla.toolkit.manage.backlog import count_repeated_jobs, count_unread, measure_in_topic
from ottla.toolkit.manage.sizes import partitions_of, total
from ottla.toolkit.manage.topic_settings import required_groups, required_in, topic_settings
from ottla.toolkit.manage.unread import share_offsets
from ottla.toolkit.manage.warning_text import join_sentences, up_to
lazy from ottla.client.admin.share_groups import ShareOffset

MAX_SECONDS: Final = 10.0
_QUEUE_START: Final = "share.auto.offset.reset"


class Impact(NamedTuple):
    harms: Sequence[str] = ()
    """What a change does, as sentences for `join_sentences`."""

    @property
    def text(self) -> str:
        return join_sentences(self.harms)

    def plus(self, other: Impact) -> Impact:
        return Impact([*self.harms, *other.harms])

    def check(self) -> None:
        """Report the harms as one doubt."""
        if self.harms:
            doubt(self.text)


class _Inquiry:
    """The requests of one check, which share a deadline."""

    def __init__(self, admin: Admin) -> None:
        self.admin = admin
        self._deadline = asyncio.get_running_loop().time() + MAX_SECONDS
        self._slots = asyncio.Semaphore(MAX_GROUPS)

    async def ask[T](self, question: Callable[[], Awaitable[T]]) -> T | None:
        """Return the answer, or None after an error or the deadline."""
        with suppress(KafkaError, TimeoutError):
            async with asyncio.timeout_at(self._deadline), self._slots:
                return await question()
        return None

    async def required_by(self, topic: str) -> list[str]:
        return await self.ask(partial(required_groups, self.admin, topic)) or []

    async def loss(
        self, group_id: str, topic: str, event: str, before: Mapping[TopicPartition, int] | None = None
    ) -> str | None:
        """Count the group's unread records, or those below the offsets in `before`. `event` says what befalls them."""

        async def count() -> int | None:
            return await count_unread(self.admin, await measure_in_topic(self.admin, group_id, topic), before)

        unread = await self.ask(count)
        if unread == 0:
            return None
        return f"{event} {up_to(unread, 'record')} of {topic} that the required group {group_id!r} has not read"


async def _gather(checks: Iterable[Awaitable[str | None]]) -> list[str]:
    return [harm for harm in await asyncio.gather(*checks) if harm is not None]


async def impact_of_trim(admin: Admin, topic: str, before_offsets: Mapping[TopicPartition, int]) -> Impact:
    """Find the unread records that are deleted with those below these offsets of a topic."""
    inquiry = _Inquiry(admin)
    groups = await inquiry.required_by(topic)
    return Impact(await _gather(inquiry.loss(one, topic, "this deletes", before_offsets) for one in groups))


async def impact_of_deleting_topics(admin: Admin, topics: Iterable[str]) -> Impact:
    """Find the unread records that are deleted with these topics."""
    inquiry = _Inquiry(admin)
    names = list(dict.fromkeys(topics))
    settings = await inquiry.ask(partial(topic_settings, admin, names, [REQUIRED_GROUPS])) or {}
    required = [(group_id, topic) for topic in names for group_id in required_in(settings.get(topic, {}))]
    return Impact(await _gather(inquiry.loss(group_id, topic, "this deletes") for group_id, topic in required))


async def impact_of_deleting(admin: Admin, group_ids: Iterable[str]) -> Impact:
    """Find the records that these groups would get again or never. A group with members cannot be deleted."""
    inquiry = _Inquiry(admin)

    async def harms_of(group_id: str) -> list[str]:
        group = only(await admin.groups.describe([group_id]))
        return [] if group.members else await _harms_without_offsets(admin, group, None)

    found = await asyncio.gather(*(inquiry.ask(partial(harms_of, one)) for one in dict.fromkeys(group_ids)))
    return Impact([harm for harms in found for harm in harms or ()])


async def impact_of_forgetting(admin: Admin, group_id: str, partitions: Collection[TopicPartition]) -> Impact:
    """Find the records that a group would get again or never, without its offsets in these partitions."""

    async def find_harms() -> list[str]:
        return await _harms_without_offsets(admin, only(await admin.groups.describe([group_id])), set(partitions))

    return Impact(await _Inquiry(admin).ask(find_harms) or ())


async def _harms_without_offsets(
    admin: Admin, group: GroupDescription, partitions: Collection[TopicPartition] | None
) -> list[str]:
    name = group.group_id
    progress = await share_offsets(admin, group)  # before the ends, so that new jobs cannot hide finished ones
    rows = await measure_whole_topics(admin.cluster, name, ())
    if partitions is not None and group.group_type == SHARE:  # a queue forgets whole topics
        chosen = {partition.topic for partition in partitions}
        rows = [row for row in rows if row.partition.topic in chosen]
    elif partitions is not None:
        rows = [row for row in rows if row.partition in partitions]
    topics = sorted({row.partition.topic for row in rows})
    settings = await topic_settings(admin, topics, [REQUIRED_GROUPS])
    harms = []
    for topic in topics:
        in_topic = [row for row in rows if row.partition.topic == topic]
        is_required = name in required_in(settings.get(topic, {}))
        if group.group_type == SHARE:
            start = _REQUIRED_START if is_required else await _find_queue_start(admin, name)
            harms += await _harms_to_queue(admin, name, in_topic, progress, start)
        elif is_required and (finished := sum(len(row.stored or ()) - (row.unread or 0) for row in in_topic)):
            harms.append(
                f"group {name!r} would get {up_to(finished, 'record')} of {topic} again, because a required group "
                "without offsets starts at the first record"
            )
    return harms


class _QueueStart(NamedTuple):
    """The earliest and the latest time at which a queue without offsets may start, as timestamps for ListOffsets."""

    earliest: int
    latest: int
    reason: str


_REQUIRED_START: Final = _QueueStart(EARLIEST_TIMESTAMP, EARLIEST_TIMESTAMP, "a required queue starts at the first job")


async def _find_queue_start(admin: Admin, name: str) -> _QueueStart:
    reason = f"the queue starts where its {_QUEUE_START} says, which could not be read"
    with suppress(KafkaError, ValueError):
        setting = (await read_settings(admin.cluster, ConfigResource.group(name), [_QUEUE_START])).get(_QUEUE_START)
        if setting is not None and setting.source is ConfigSource.GROUP:
            timestamp_ms = OffsetReset(setting.value or "", SystemClock().wall_ms).timestamp_ms()
            assert timestamp_ms is not None  # a queue cannot have the policy `none`
            return _QueueStart(timestamp_ms, timestamp_ms, f"the queue has {_QUEUE_START}={setting.value}")
        reason = f"the queue has no {_QUEUE_START}, so Ottla's workers start it at the first job, and others at the end"
    return _QueueStart(EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, reason)


async def _harms_to_queue(
    admin: Admin,
    name: str,
    rows: Sequence[PartitionLag],
    progress: Mapping[TopicPartition, ShareOffset],
    start: _QueueStart,
) -> list[str]:
    """Count the jobs of one topic that a queue repeats or skips if it starts again."""
    topic, ends = rows[0].partition.topic, {row.partition: row.high_watermark or 0 for row in rows}

    async def offsets_at(timestamp_ms: int) -> dict[TopicPartition, int]:
        found = await available_offsets(admin.cluster, ends, timestamp_ms)
        return {key: ends[key] if offset < 0 else min(offset, ends[key]) for key, offset in found.items()}

    repeated: int | None = 0
    if start.earliest != LATEST_TIMESTAMP:
        first = await offsets_at(start.earliest)
        repeated = total(
            count_repeated_jobs(progress[key], first[key], ends[key]) if key in first and key in progress else None
            for key in (row.partition for row in rows if row.committed is not None)
        )
    skipped: int | None = 0
    if start.latest != EARLIEST_TIMESTAMP:
        skipped = await count_unread(admin, rows, ends | await offsets_at(start.latest))

    verb = "would" if start.earliest == start.latest else "may"
    harms = []
    if repeated != 0:
        harms.append(f"{up_to(repeated, 'finished job')} of {topic} {verb} run again in the queue {name!r}")
    if skipped != 0:
        harms.append(f"{up_to(skipped, 'waiting job')} of {topic} {verb} never run in the queue {name!r}")
    if not harms:
        return []
    reset = shlex.join(["ottla", "groups", "reset", name, "--to", "end", "--topic", topic])
    return [*harms, start.reason, f"to discard the waiting jobs, reset the queue to the end instead: `{reset}`"]


async def impact_of_settings(admin: Admin, resource: ConfigResource, changes: Mapping[str, str | None]) -> Impact:
    """Find what a new list of required groups does. None in `changes` stands for the default."""
    if resource.type is not ResourceType.TOPIC or REQUIRED_GROUPS not in changes:
        return Impact()
    return Impact(await _harms_of_list(_Inquiry(admin), resource.name, changes[REQUIRED_GROUPS] or ""))


async def _harms_of_list(inquiry: _Inquiry, topic: str, text: str) -> list[str]:
    text = stored_form(REQUIRED_GROUPS, text)
    new = dict.fromkeys(parse_groups(text))
    if text.strip() and not new:  # the broker refuses the value
        return []
    old = dict.fromkeys(await inquiry.required_by(topic))
    dropped = await _gather(inquiry.loss(one, topic, "retention may delete") for one in old if one not in new)
    added = [inquiry.ask(partial(_find_replay, inquiry.admin, one, topic)) for one in new if one not in old]
    reasons = [f"{harm}, because the new {REQUIRED_GROUPS} leaves that group out" for harm in dropped]
    return reasons + await _gather(added)


async def _find_replay(admin: Admin, group_id: str, topic: str) -> str | None:
    """Count the records that a group has passed over by starting at the end, and gets once it is required.

    For example, librdkafka commits nothing in a partition until it has received a record from it.
    """
    group = only(await admin.groups.describe([group_id]))  # a new group raises `GroupIdNotFound`
    rows = await admin.groups.lag(group_id, partitions_of([await admin.describe_topic(topic)]))
    topics = {row.partition.topic for row in rows if row.committed is not None}
    topics.update(partition.topic for partition in group.assigned)
    if topics and topic not in topics:  # it has not read this topic yet, so it is meant to get all of it
        return None
    older = sum(row.unread or 0 for row in rows if row.partition.topic == topic and row.committed is None)
    if not older:
        return None
    return (
        f"group {group_id!r} would get {up_to(older, 'older record')} of {topic}, because a required group starts at "
        "the first record wherever it has no offset. To skip those records, first run `ottla groups reset` there"
    )
