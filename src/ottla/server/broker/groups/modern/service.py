"""`ModernProtocol`: finds, commits and replays one shard's groups of one type, and removes members that time out."""

from collections.abc import Iterable
from dataclasses import dataclass, field
from functools import partial
from typing import Any, cast

from ottla.common.protocol.internal.framing import CoordinatorRecord
from ottla.errors import GroupIdNotFound
from ottla.server.broker.groups.classic.rebalance import GroupServices
from ottla.server.broker.groups.group import Group
from ottla.server.broker.groups.group_settings import LiveGroupSettings
from ottla.server.broker.groups.group_topics import GroupTopics
from ottla.server.broker.groups.member_log import TIMEOUTS, log_leave
from ottla.server.broker.groups.modern.draft import Draft, decide_after_removal
from ottla.server.broker.groups.modern.group import ModernGroup
from ottla.server.broker.groups.modern.member import MemberState, ModernMember
from ottla.server.broker.groups.modern.targets import assign_in_background
from ottla.server.broker.groups.shard import GroupShard
from ottla.server.broker.runtime.deadlines import Deadline


@dataclass(slots=True)
class MemberTimers:
    """A member's deadlines by name; each removes the member when it expires."""

    deadlines: dict[str, Deadline] = field(default_factory=dict)

    def cancel(self, name: str) -> None:
        deadline = self.deadlines.pop(name, None)
        if deadline is not None:
            deadline.cancel()

    def cancel_all(self) -> None:
        for name in list(self.deadlines):
            self.cancel(name)


class ModernProtocol[GroupT: ModernGroup[Any, Any], MemberT: ModernMember]:
    def __init__(
        self,
        group_class: type[GroupT],
        shard: GroupShard,
        services: GroupServices,
        settings: LiveGroupSettings,
        topics: GroupTopics,
    ) -> None:
        self.settings = settings
        self.topics = topics
        self._class = group_class
        self._shard = shard
        self._services = services
        self._timers: dict[tuple[str, str], MemberTimers] = {}
        for key in group_class.KEYS:
            shard.on_replay(key, self._replay)
        shard.on_loaded(self._start_sessions)

    def find(self, group_id: str) -> GroupT | None:
        group: object = self._shard.groups.get(group_id)
        return group if isinstance(group, self._class) else None

    def get(self, group_id: str) -> GroupT:
        """Return a group of this type. Raises `GroupIdNotFound` with Kafka's message, which its tools display."""
        group = self.find(group_id)
        if group is None:
            problem = f"is not a {self._class.TYPE} group" if group_id in self._shard.groups else "not found"
            raise GroupIdNotFound(f"Group {group_id} {problem}.")
        return group

    def commit(self, draft: Draft[GroupT]) -> None:
        """Commit a draft. Raises `NotCoordinator`, leaving the state unchanged."""
        self._shard.commit(draft.records)
        group = self.find(draft.group.group_id)
        if group is not None:
            group.hashed_version = draft.group.hashed_version
            if (compute := draft.deferred_assignment) is not None:
                self._shard.log.spawn(assign_in_background(self._shard, group, compute, self._services.clock))

    def remove(self, group: GroupT, member_id: str, reason: str) -> None:
        member = group.members[member_id]
        self.remove_all(group, [member_id])
        log_leave(group.group_id, group.TYPE, member, reason)

    def empty(self, group_id: str, reason: str) -> None:
        """Remove all members of a group, if it has this type. Raises `NotCoordinator`."""
        group = self.find(group_id)
        if group is None:
            return
        members = dict(group.members)
        self.remove_all(group, members)
        for member in members.values():
            log_leave(group_id, group.TYPE, member, reason)

    def remove_all(self, group: GroupT, member_ids: Iterable[str]) -> None:
        """Remove members in one step. The caller logs why."""
        draft = Draft(group)
        for member_id in member_ids:
            draft.apply(*group.member_tombstones(member_id))
        self._decide_after_removal(draft)
        self.commit(draft)

    def _decide_after_removal(self, draft: Draft[GroupT]) -> None:
        decide_after_removal(draft, self.topics)

    # -- time -----------------------------------------------------------------------------------------------------

    def timers_of(self, group_id: str, member_id: str) -> MemberTimers:
        return self._timers.setdefault((group_id, member_id), MemberTimers())

    def start_session(self, group_id: str, member: MemberT) -> None:
        """Start or extend a member's session."""
        milliseconds = self.settings.integer(group_id, f"{self._class.TYPE}.session.timeout.ms")
        self.set_deadline(group_id, member.member_id, "session", milliseconds)

    def watch_revocation(self, group_id: str, before: MemberT | None, member: MemberT) -> None:
        """Start the rebalance timeout when a member is asked to revoke partitions."""
        if member.state is not MemberState.UNREVOKED_PARTITIONS:
            self.timers_of(group_id, member.member_id).cancel("revocation")
        elif member != before:
            self.set_deadline(group_id, member.member_id, "revocation", member.rebalance_timeout_ms)

    def set_deadline(self, group_id: str, member_id: str, name: str, milliseconds: int) -> None:
        """Remove the member after `milliseconds`, unless the deadline is reset or cancelled."""
        deadlines = self.timers_of(group_id, member_id).deadlines
        deadline = deadlines.get(name)
        if deadline is None:
            expire = partial(self._expire, group_id, member_id, name)
            deadline = deadlines[name] = self._shard.log.member_deadline(expire)
        deadline.set(milliseconds)

    def _expire(self, group_id: str, member_id: str, name: str) -> None:
        def remove() -> None:
            group, timers = self.find(group_id), self._timers.get((group_id, member_id))
            deadline = None if timers is None else timers.deadlines.get(name)
            is_expired = deadline is not None and not deadline.is_set  # the member may have returned before a retry
            if is_expired and group is not None and member_id in group.members:
                self.remove(group, member_id, TIMEOUTS[name])

        self._shard.log.retries.run(f"remove {member_id!r} from group {group_id!r} after its {name} timeout", remove)

    def _start_sessions(self) -> None:
        """Give every member that was loaded a new session."""
        for group in filter(None, map(self.find, self._shard.groups)):
            for member in group.members.values():
                self.start_session(group.group_id, member)
                self.watch_revocation(group.group_id, None, member)

    # -- replay ---------------------------------------------------------------------------------------------------

    def _replay(self, record: CoordinatorRecord) -> None:
        key: Any = record.key
        group = self.find(key.group_id)
        if group is None:
            if record.value is None:
                return
            group = self._class(key.group_id)
            self._shard.groups[key.group_id] = cast(Group, group)
        group.replay(record)
        if record.value is None and type(key) is group.KEYS.subscription:
            self._forget_member(key.group_id, key.member_id)
        elif record.value is None and type(key) is group.KEYS.epoch:
            self._forget_group(key.group_id)

    def _forget_member(self, group_id: str, member_id: str) -> None:
        self._timers.pop((group_id, member_id), MemberTimers()).cancel_all()

    def _forget_group(self, group_id: str) -> None:
        del self._shard.groups[group_id]
