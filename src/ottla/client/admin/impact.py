"""What a change does to required groups, shared by the command line and the console.

A group in a topic's `ottla.required.groups` is meant to get every record once. An operator can undo that by mistake:

* Taking the group off the list lets retention delete its backlog. Setting the list to a new group does just that.
* A trim or a lower size limit deletes its unread records.
* Deleting the group, or its offsets, makes it start again at the first record.
* Adding a group that is already running makes it start at the first record wherever it has committed nothing.

Each `impact_of_...` function counts the records before the change is sent, and `Impact.check` reports them as one
doubt. Other groups are left out, because on Kafka too they miss what is deleted, and scripts rely on that.

A check never prevents a change by failing. If the user may not read the topics' settings, no group is known to be
required. If a required group's loss cannot be counted in `MAX_SECONDS`, that is only a warning. A lower
`retention.bytes` is only a warning too, because strict scripts lower a topic's retention in order to delete records.
"""

from __future__ import annotations

import asyncio
from collections.abc import Awaitable, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import nullcontext, suppress
from functools import partial
from typing import Final, NamedTuple, TypeVar

from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigResource, ResourceType
from ottla.client.admin.controller import only
from ottla.client.admin.size_limits import SizeLimit, find_lower_limit
from ottla.client.admin.sizes import partitions_of
from ottla.client.admin.standing import Standing, count_unread, find_standing
from ottla.client.admin.topic_settings import required_groups, required_in, topic_settings
from ottla.config.required_groups import MAX_GROUPS, parse_groups, stored_form
from ottla.config.topic_settings import REQUIRED_GROUPS
from ottla.config.values import INT64_MAX
from ottla.errors import KafkaError
from ottla.inputs.doubts import doubt, only_warning
from ottla.model import TopicPartition
from ottla.system.timeouts import timeout_at

MAX_SECONDS: Final = 10.0
MAX_NAMED: Final = 5

T = TypeVar("T")


class Harm(NamedTuple):
    """What a change does to one group in one topic, as a clause of a message."""

    text: str
    may_stop: bool = True
    """False if even a strict command only warns of this harm."""


class Impact(NamedTuple):
    harms: Sequence[Harm] = ()

    @property
    def text(self) -> str:
        """The first harms, beginning with those that stop a command. It is empty if there are none."""
        clauses = [harm.text for harm in sorted(self.harms, key=lambda harm: not harm.may_stop)]
        if len(clauses) > MAX_NAMED:
            clauses[MAX_NAMED:] = [f"and {len(clauses) - MAX_NAMED:,} more like these"]
        return "; ".join(clauses)

    def check(self, *, is_dry_run: bool = False) -> None:
        """Report the harms as one doubt. It is only a warning in a dry run, or if no harm may stop a command."""
        if self.harms:
            may_stop = not is_dry_run and any(harm.may_stop for harm in self.harms)
            with nullcontext() if may_stop else only_warning():
                doubt(self.text, option="if that is meant, add --force")


class _Inquiry:
    """The requests of one check, which share a deadline."""

    def __init__(self, admin: Admin) -> None:
        self.admin = admin
        self._deadline = asyncio.get_running_loop().time() + MAX_SECONDS
        self._slots = asyncio.Semaphore(MAX_GROUPS)

    async def ask(self, question: Callable[[], Awaitable[T]]) -> T | None:
        """Return the answer, or None after an error or the deadline."""
        with suppress(KafkaError, TimeoutError):
            async with timeout_at(self._deadline), self._slots:
                return await question()
        return None

    async def required_by(self, topic: str) -> list[str]:
        return await self.ask(partial(required_groups, self.admin, topic)) or []

    async def standing(self, group_id: str, topic: str) -> Standing | None:
        return await self.ask(partial(find_standing, self.admin, group_id, topic))

    async def loss(
        self, group_id: str, topic: str, event: str, before: Mapping[TopicPartition, int] | None = None
    ) -> Harm | None:
        """Count the group's unread records, or those below the offsets in `before`. `event` says what befalls them."""

        async def count() -> int | None:
            return await count_unread(self.admin, await find_standing(self.admin, group_id, topic), before)

        unread = await self.ask(count)
        records = f"of {topic} that the required group {group_id!r} has not read"
        if unread is None:
            return Harm(f"{event} any records {records}, which could not be counted", may_stop=False)
        return Harm(f"{event} up to {_records(unread)} {records}") if unread else None


async def _gather(checks: Iterable[Awaitable[Harm | None]]) -> list[Harm]:
    return [harm for harm in await asyncio.gather(*checks) if harm is not None]


def _records(count: int) -> str:
    return "1 record" if count == 1 else f"{count:,} records"


async def impact_of_trim(admin: Admin, topic: str, before_offsets: Mapping[TopicPartition, int]) -> Impact:
    """Find the unread records that are deleted with those below these offsets of a topic."""
    inquiry = _Inquiry(admin)
    groups = await inquiry.required_by(topic)
    return Impact(await _gather(inquiry.loss(one, topic, "this deletes", before_offsets) for one in groups))


async def impact_of_deleting(admin: Admin, group_ids: Iterable[str]) -> Impact:
    """Find the finished records that these groups would get again. A group with members cannot be deleted."""
    inquiry = _Inquiry(admin)

    async def repeats_of(group_id: str) -> list[Harm]:
        if only(await admin.groups.describe([group_id])).members:
            return []
        return await _find_repeats(admin, group_id, None)

    found = await asyncio.gather(*(inquiry.ask(partial(repeats_of, one)) for one in dict.fromkeys(group_ids)))
    return Impact([harm for harms in found for harm in harms or ()])


async def impact_of_forgetting(admin: Admin, group_id: str, partitions: Collection[TopicPartition]) -> Impact:
    """Find the finished records that a group would get again without its offsets in these partitions."""
    return Impact(await _Inquiry(admin).ask(partial(_find_repeats, admin, group_id, set(partitions))) or ())


async def _find_repeats(admin: Admin, group_id: str, partitions: Collection[TopicPartition] | None) -> list[Harm]:
    rows = [row for row in await admin.groups.lag(group_id) if partitions is None or row.partition in partitions]
    topics = sorted({row.partition.topic for row in rows})
    harms = []
    for topic, settings in (await topic_settings(admin, topics, [REQUIRED_GROUPS])).items():
        finished = Standing([row for row in rows if row.partition.topic == topic]).count_finished()
        if finished and group_id in required_in(settings):
            text = f"group {group_id!r} would get up to {_records(finished)} of {topic} again"
            harms.append(Harm(f"{text}, because a required group without offsets starts at the first record"))
    return harms


async def impact_of_settings(admin: Admin, resource: ConfigResource, changes: Mapping[str, str | None]) -> Impact:
    """Find what a new list of required groups or a lower size limit does. None in `changes` stands for the default."""
    inquiry = _Inquiry(admin)
    harms = []
    if resource.type is ResourceType.TOPIC and REQUIRED_GROUPS in changes:
        harms += await _harms_of_list(inquiry, resource.name, changes[REQUIRED_GROUPS] or "")
    if limit := await inquiry.ask(partial(find_lower_limit, admin, resource, changes)):
        harms += await _harms_of_limit(inquiry, resource.name, limit)
    return Impact(harms)


async def _harms_of_list(inquiry: _Inquiry, topic: str, text: str) -> list[Harm]:
    text = stored_form(REQUIRED_GROUPS, text)
    new = dict.fromkeys(parse_groups(text))
    if text.strip() and not new:  # the broker refuses the value
        return []
    old = dict.fromkeys(await inquiry.required_by(topic))
    event = f"the new {REQUIRED_GROUPS} leaves a group out, so retention may delete"
    dropped = [inquiry.loss(one, topic, event) for one in old if one not in new]
    added = [inquiry.ask(partial(_find_replay, inquiry.admin, one, topic)) for one in new if one not in old]
    return await _gather([*dropped, *added])


async def _find_replay(admin: Admin, group_id: str, topic: str) -> Harm | None:
    """Count the records that a group has passed over by starting at the end, and gets once it is required.

    For example, librdkafka commits nothing in a partition until it has received a record from it.
    """
    group = only(await admin.groups.describe([group_id]))  # a new group raises `GroupIdNotFound`
    rows = await admin.groups.lag(group_id, partitions_of([await admin.describe_topic(topic)]))
    topics = {row.partition.topic for row in rows if row.committed is not None}
    topics.update(partition.topic for member in group.members for partition in member.assignment or ())
    if topics and topic not in topics:  # it has not read this topic yet, so it is meant to get all of it
        return None
    older = Standing([row for row in rows if row.partition.topic == topic]).count_uncommitted()
    if not older:
        return None
    return Harm(
        f"group {group_id!r} has run before, and once it is required it also gets up to {_records(older)} of {topic} "
        "from the partitions where it has no offset (to skip them, first run `ottla groups reset` there)"
    )


async def _harms_of_limit(inquiry: _Inquiry, topic: str, limit: SizeLimit) -> list[Harm]:
    """A size limit endangers a group's records only if the backlog is too large for it."""
    standings = await asyncio.gather(*(inquiry.standing(group_id, topic) for group_id in limit.required_groups))
    endangered = limit.find_endangered([standing for standing in standings if standing is not None])
    whole = dict.fromkeys(endangered, INT64_MAX)
    event = "the new size limit may delete"
    return await _gather(inquiry.loss(group_id, topic, event, whole) for group_id in limit.required_groups)
