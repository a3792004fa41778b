"""Copies the offsets of groups of all types. While a topic is a mirror, the source's offsets are the valid ones."""

import asyncio
from collections.abc import Mapping
from itertools import batched
from typing import Final, NamedTuple

from ottla.client.admin.groups import DEAD, SHARE, GroupListing
from ottla.client.group.coordinator import CoordinatorLink
from ottla.client.group.offsets import OffsetAndMetadata, commit_offsets, fetch_committed
from ottla.client.requests.results import or_raise
from ottla.common.inputs.wording import some
from ottla.errors import (
    GroupAuthorizationFailed,
    GroupIdNotFound,
    KafkaError,
    UnknownMemberId,
    UnsupportedVersion,
)
from ottla.model import NO_LEADER_EPOCH, TopicId, TopicPartition
from ottla.toolkit.mirror.model import GROUPS, Messages, Selection
from ottla.toolkit.mirror.queues import UNKNOWN, QueueCopier, describe_failure
from ottla.toolkit.mirror.side import NO_RETRIES, Side

GROUPS_AT_ONCE: Final = 50
HIDDEN_GROUPS: Final = f"the source shows this user no groups; grant it Describe on the cluster, or use --skip {GROUPS}"

type _Offsets = dict[TopicPartition, OffsetAndMetadata]


class GroupGaps(NamedTuple):
    """Pairs of a partition and a group whose offset the target lacks, or where the target has another offset."""

    missing: set[tuple[TopicPartition, str]]
    outdated: set[tuple[TopicPartition, str]]


def is_share_group(group: GroupListing) -> bool:
    return SHARE in (group.group_type.lower(), group.protocol_type)


def has_members(group: GroupListing) -> bool:
    return group.state not in ("Empty", DEAD, "")


class GroupCopier:
    """Keeps each group's coordinators between passes."""

    def __init__(self, source: Side, target: Side, selection: Selection, messages: Messages) -> None:
        self._source = source
        self._target = target
        self._selection = selection
        self._messages = messages
        self._queues = QueueCopier(source, target, messages)
        self._links: dict[str, tuple[CoordinatorLink, CoordinatorLink]] = {}
        self.active: list[str] = []
        """The groups of the last pass that had members on the source."""
        self.copied: list[str] = []
        """The groups whose offsets the target had after the last pass."""

    async def copy(self, partitions: Mapping[TopicPartition, TopicId], *, is_final: bool = False) -> list[str]:
        """Copy the offsets in these partitions, and describe the failures.

        The pass of a promotion `is_final`: it waits for pending transactional commits and for leaders, and also writes
        to mirrors that no longer accept copies.
        """
        if GROUPS in self._selection.skipped or not partitions:
            return []
        if (listed := await self._list()) is None:
            return [HIDDEN_GROUPS]
        names = {one.group_id for one in listed}
        if is_final:  # Kafka omits the groups of a coordinator that is just moving
            known = await self._target.admin.groups.list_groups()
            listed += [one._replace(state="") for one in known if one.group_id not in names]
        groups = self._select(listed)
        self.active, self.copied = [], []
        failures: dict[GroupListing, KafkaError] = {}
        for chunk in batched(groups, GROUPS_AT_ONCE):
            found = await asyncio.gather(*(self._read(one, partitions, is_final) for one in chunk))
            wanted = {}
            for group, offsets in zip(chunk, found, strict=True):
                if isinstance(offsets, GroupAuthorizationFailed | UnsupportedVersion) and group.group_id not in names:
                    continue  # one of the target's own
                if isinstance(offsets, KafkaError):
                    failures[group] = offsets
                elif offsets:
                    wanted[group] = offsets
                    self.active += [group.group_id] if has_members(group) else []
            ends = await self._ends({key: partitions[key] for one in wanted.values() for key in one}, is_final)
            errors = await asyncio.gather(*(self._write(*one, ends, is_final) for one in wanted.items()))
            failures |= {group: error for group, error in zip(wanted, errors, strict=True) if error is not None}
        return [
            describe_failure(group.group_id, error)
            if is_share_group(group)
            else f"the offsets of group {group.group_id} were not copied: {error}"
            for group, error in failures.items()
        ]

    async def compare(self, partitions: Mapping[TopicPartition, TopicId]) -> GroupGaps:
        """Find the offsets in these partitions that a pass would add or change. Raises `KafkaError`."""
        gaps = GroupGaps(set(), set())
        if GROUPS in self._selection.skipped or not partitions:
            return gaps
        if (listed := await self._list()) is None:
            raise GroupAuthorizationFailed(HIDDEN_GROUPS)
        ends = await self._ends(partitions, is_final=True)

        async def check(group: GroupListing) -> None:
            originals = or_raise(await self._read(group, partitions, is_final=False))
            copied = await self._read_copy(group) if originals else {}
            for key, original in originals.items():
                if key not in copied:
                    gaps.missing.add((key, group.group_id))
                elif original.offset != UNKNOWN and copied[key] != min(original.offset, ends.get(key, 0)):
                    gaps.outdated.add((key, group.group_id))

        for chunk in batched(self._select(listed), GROUPS_AT_ONCE):
            await asyncio.gather(*map(check, chunk))
        return gaps

    async def _read_copy(self, group: GroupListing) -> dict[TopicPartition, int]:
        if is_share_group(group):
            return await self._queues.read(self._target, group.group_id)
        committed = await fetch_committed(self._links[group.group_id][1], None, require_stable=False)
        return {key: one.offset for key, one in committed.items()}

    async def _list(self) -> list[GroupListing] | None:
        """Return the source's groups, or None if it seems to hide them all."""
        listed = await self._source.admin.groups.list_groups()
        if await self._source.lacks_cluster_describe():
            if not listed:
                return None
            self._messages.warn("the source may hide groups from this user; grant it Describe on the cluster")
        return listed

    def _select(self, listed: list[GroupListing]) -> list[GroupListing]:
        groups = [one for one in listed if self._selection.has_group(one.group_id)]
        self._links = {one.group_id: self._links.get(one.group_id) or self._link(one.group_id) for one in groups}
        return groups

    def _link(self, group_id: str) -> tuple[CoordinatorLink, CoordinatorLink]:
        return CoordinatorLink(self._source.cluster, group_id), CoordinatorLink(self._target.cluster, group_id)

    async def _read(
        self, group: GroupListing, partitions: Mapping[TopicPartition, TopicId], is_final: bool
    ) -> _Offsets | KafkaError:
        try:
            if is_share_group(group):
                starts = await self._queues.read(self._source, group.group_id)
                offsets = {key: OffsetAndMetadata(start) for key, start in starts.items()}
            else:
                offsets = await fetch_committed(self._links[group.group_id][0], None, require_stable=is_final)
        except GroupIdNotFound:
            return {}
        except KafkaError as error:
            return error
        return {key: offset for key, offset in offsets.items() if key in partitions}

    async def _ends(self, partitions: Mapping[TopicPartition, TopicId], is_final: bool) -> dict[TopicPartition, int]:
        """Read last, so that a copier commits nothing that it read before a promotion began."""
        ends = {}
        for key, state in (await self._target.describe(partitions, None if is_final else NO_RETRIES)).items():
            if isinstance(state, KafkaError):
                if is_final:
                    raise state
            elif state.is_copying or (is_final and state.is_mirror):
                ends[key] = state.high_watermark
        return ends

    async def _write(
        self, group: GroupListing, offsets: _Offsets, ends: Mapping[TopicPartition, int], is_final: bool
    ) -> KafkaError | None:
        group_id = group.group_id
        # Java's consumer hangs on a leader epoch that the target has not reached.
        capped = {
            key: OffsetAndMetadata(min(one.offset, ends[key]), NO_LEADER_EPOCH, one.metadata)
            for key, one in offsets.items()
            if key in ends
        }
        if not capped:
            return None
        try:
            if is_share_group(group):
                rewound = await self._queues.write(group_id, {key: one.offset for key, one in capped.items()})
                if is_final and (unknown := [key for key in capped if ends[key] and capped[key].offset == UNKNOWN]):
                    await self._queues.warn_of_unknown(group_id, unknown)
            else:
                rewound = await self._commit(group_id, capped)
        except UnknownMemberId:
            self._messages.warn(
                f"group {group_id} has members on the target, so it keeps its offsets there; "
                "stop them, or use --exclude-group if it has moved"
            )
        except KafkaError as error:
            return error
        else:
            self.copied.append(group_id)
            if rewound:
                self._messages.warn(
                    f"group {group_id} was further on the target than on the source, and now has the source's offsets "
                    f"in {some(sorted({key.topic for key in rewound}))}; if it has moved, use --exclude-group"
                )
        return None

    async def _commit(self, group_id: str, offsets: _Offsets) -> list[TopicPartition]:
        """Return the partitions in which the group was further on the target."""
        link = self._links[group_id][1]
        current = await fetch_committed(link, None, require_stable=False)
        changed = {key: one for key, one in offsets.items() if current.get(key) != one}
        for error in filter(None, (await commit_offsets(link, changed)).values()):
            raise error
        return [key for key, one in changed.items() if key in current and current[key].offset > one.offset]
