"""What a change does to required groups and queues, shared by the command line and the console.

A group in a topic's `ottla.required.groups` is meant to get every record once. An operator can undo that by mistake:

* Taking the group off the list lets retention delete its backlog. Setting the list to a new group does just that.
* A trim or the deletion of the topic deletes its unread records.
* Deleting the group, or its offsets, makes it start again at the first record.
* Adding a group that is already running makes it start at the first record wherever it has committed nothing.

Deleting the offsets of any other queue is as harmful, because a share group without offsets may start at the end.

Each `impact_of_...` function counts the records before the change is sent, and `Impact.check` reports them as one
doubt. Other groups are left out, because on Kafka too they miss what is deleted.

If the user may not read the topics' settings, no group is known to be required. A required group whose loss cannot be
counted in `MAX_SECONDS` is taken to lose records.
"""

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource, ResourceType
from ottla.client.admin.controller import only
from ottla.client.admin.groups import SHARE, GroupDescription
from ottla.client.admin.lag import measure_whole_topics
from ottla.common.config.required_groups import MAX_GROUPS, parse_groups, stored_form
from ottla.common.config.topic_settings import REQUIRED_GROUPS
from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.wording import count_text
from ottla.errors import KafkaError
from ottla.model import TopicPartition
from ottla.toolkit.manage.backlog import count_unread, measure_in_topic
from ottla.toolkit.manage.sizes import partitions_of
from ottla.toolkit.manage.topic_settings import required_groups, required_in, topic_settings

MAX_SECONDS: Final = 10.0


class Impact(NamedTuple):
    harms: Sequence[str] = ()
    """What a change does, as clauses of a message."""

    @property
    def text(self) -> str:
        return "; ".join(self.harms)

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
        records = f"of {topic} that the required group {group_id!r} has not read"
        if unread is None:
            return f"{event} any records {records}, which could not be counted"
        return f"{event} up to {count_text(unread, 'record')} {records}" if unread else None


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
        if name in required_in(settings.get(topic, {})):
            if finished := sum(len(row.stored) - row.count_unread(row.stored) for row in in_topic if row.stored):
                harms.append(
                    f"group {name!r} would get up to {count_text(finished, 'record')} of {topic} again, because a "
                    "required group without offsets starts at the first record"
                )
        elif group.group_type == SHARE and (waiting := await count_unread(admin, in_topic)) != 0:
            jobs = "waiting jobs" if waiting is None else f"up to {count_text(waiting, 'waiting job')}"
            harms.append(f"{jobs} of {topic} may never run in the queue {name!r}")
    return harms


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
    event = f"the new {REQUIRED_GROUPS} leaves a group out, so retention may delete"
    dropped = [inquiry.loss(one, topic, event) for one in old if one not in new]
    added = [inquiry.ask(partial(_find_replay, inquiry.admin, one, topic)) for one in new if one not in old]
    return await _gather([*dropped, *added])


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
        f"group {group_id!r} has run before, and once it is required it also gets up to {count_text(older, 'record')} "
        f"of {topic} from the partitions where it has no offset (to skip them, first run `ottla groups reset` there)"
    )
