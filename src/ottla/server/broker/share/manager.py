"""`ShareManager`: the share sessions on this broker, and the share partitions that they use.

A session belongs to one member and ends with the connection that opened it, which releases the member's records. A
share partition is loaded on first use, and dropped once it is idle and its group has no sessions.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

from ottla.common.records.excerpts import Excerpts
from ottla.errors import (
    InvalidShareSessionEpoch,
    KafkaError,
    NotLeaderOrFollower,
    ShareSessionLimitReached,
    ShareSessionNotFound,
    UnknownTopicOrPartition,
)
from ottla.model import TopicId
from ottla.server.broker.groups.group_settings import LiveGroupSettings
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.purgatory import Purgatory
from ottla.server.broker.runtime.share_state import ShareKey
from ottla.server.broker.share.given_up import GivenUp
from ottla.server.broker.share.settings import GroupRules, Rules
from ottla.server.broker.share.share_partition import SharePartition
from ottla.server.broker.share.state_writer import Outcome
from ottla.server.broker.share.window import Acknowledgement
from ottla.server.broker.view import BrokerView

OPEN_EPOCH: Final = 0
CLOSE_EPOCH: Final = -1
MAX_EPOCH: Final = 2**31 - 1

type PartitionId = tuple[TopicId, int]


@dataclass(slots=True, eq=False)
class _Group:
    group_id: str
    rules: GroupRules
    sessions: dict[str, ShareSession] = field(default_factory=dict)
    partitions: dict[PartitionId, SharePartition] = field(default_factory=dict)


@dataclass(slots=True, eq=False)
class ShareSession:
    group: _Group
    member_id: str
    connection: object
    next_epoch: int = 1
    partitions: dict[PartitionId, bool] = field(default_factory=dict)
    """True for those that are new or last had an error: the next response lists them even without records."""

    @property
    def is_open(self) -> bool:
        return self.group.sessions.get(self.member_id) is self

    @property
    def rules(self) -> Rules:
        return self.group.rules.current()


class ShareManager:
    def __init__(self, broker: BrokerView) -> None:
        self.purgatory: Purgatory[SharePartition] = Purgatory(broker.timers)
        self.session_count = 0
        self.broker = broker
        self.settings = LiveGroupSettings(broker.image, broker.metadata.settings)
        self.given_up = GivenUp(broker.timers, broker.clock)
        self.excerpts = Excerpts()
        self.before_acknowledge: Callable[[ShareSession, SharePartition, Sequence[Acknowledgement]], None] | None = None
        """Set only by a test broker, which ends locks here to have an acknowledgement refused."""
        self._groups: dict[str, _Group] = {}
        self._by_connection: dict[object, dict[ShareSession, None]] = {}  # dicts as ordered sets
        self._by_partition: dict[Partition, dict[SharePartition, Callable[[], None]]] = {}
        """Each share partition has one function that wakes its fetches, so that it is queued only once."""

    # -- sessions --

    def open_session(self, group_id: str, member_id: str, connection: object) -> ShareSession:
        """Replace the member's session, keeping its locks. Raises `ShareSessionLimitReached`."""
        group = self._groups.get(group_id) or _Group(group_id, GroupRules(group_id, self.broker.image, self.settings))
        if member_id in group.sessions:
            self._remove(group.sessions[member_id])
        if self.session_count >= self.broker.config.integer("group.share.max.share.sessions"):
            raise ShareSessionLimitReached
        self._groups[group_id] = group
        session = group.sessions[member_id] = ShareSession(group, member_id, connection)
        self._by_connection.setdefault(connection, {})[session] = None
        self.session_count += 1
        return session

    def continue_session(self, group_id: str, member_id: str, epoch: int) -> ShareSession:
        """Use up an epoch. Raises `ShareSessionNotFound` or `InvalidShareSessionEpoch`."""
        group = self._groups.get(group_id)
        session = None if group is None else group.sessions.get(member_id)
        if session is None:
            raise InvalidShareSessionEpoch if epoch == OPEN_EPOCH else ShareSessionNotFound
        if epoch not in (session.next_epoch, CLOSE_EPOCH):
            raise InvalidShareSessionEpoch
        session.next_epoch = session.next_epoch % MAX_EPOCH + 1
        return session

    def close_session(self, session: ShareSession) -> None:
        if not session.is_open:
            return
        self._remove(session)
        group = session.group
        for partition_id, share in list(group.partitions.items()):
            if partition_id in session.partitions:
                share.release(session.member_id)
            self._drop_if_unused(group, share)
        self._forget_if_empty(group)

    def on_disconnect(self, connection: object) -> None:
        for session in list(self._by_connection.get(connection, ())):
            self.close_session(session)

    def _remove(self, session: ShareSession) -> None:
        del session.group.sessions[session.member_id]
        del self._by_connection[session.connection][session]
        if not self._by_connection[session.connection]:
            del self._by_connection[session.connection]
        self.session_count -= 1

    # -- share partitions --

    def load(self, session: ShareSession, partition: Partition, *, is_new: bool) -> SharePartition:
        """Return an open session's share partition, which may still be loading."""
        group, share = session.group, self._find(session, partition)
        if share is None:
            key = ShareKey(group.group_id, partition.topic_id, partition.topic_partition.partition)
            share = SharePartition(
                self.broker, key, partition, group.rules, self.given_up, self.excerpts, partial(self._on_change, group)
            )
            group.partitions[key[1:]] = share
            self._by_partition.setdefault(partition, {})[share] = partial(self.purgatory.wake, share)
            is_new = True
        if is_new:
            share.refresh()
        return share

    def acknowledge(self, session: ShareSession, partition: Partition, batches: Sequence[Acknowledgement]) -> Outcome:
        """Raises as `SharePartition.acknowledge`, or `UnknownTopicOrPartition` if nothing was fetched."""
        share = self._find(session, partition)
        if share is None:
            raise UnknownTopicOrPartition("the group has not fetched from this partition")
        if self.before_acknowledge is not None:
            self.before_acknowledge(session, share, batches)
        return share.acknowledge(session.member_id, batches, session.rules)

    def on_advance(self, partition: Partition) -> None:
        """Wake the waiting fetches in time slices, because one record can complete a fetch of every group."""
        time_slices = self.broker.time_slices
        for wake in list(self._by_partition.get(partition, {}).values()):
            if time_slices.is_over():
                time_slices.wait(wake)
            else:
                wake()

    def drop(self, partition: Partition, error: KafkaError) -> None:
        """Close the share partitions of a partition that was deleted or is no longer led."""
        for share in list(self._by_partition.get(partition, ())):
            share.close(error)

    def close(self) -> None:
        for partition in list(self._by_partition):
            self.drop(partition, NotLeaderOrFollower())
        self.given_up.close()

    def _find(self, session: ShareSession, partition: Partition) -> SharePartition | None:
        share = session.group.partitions.get((partition.topic_id, partition.topic_partition.partition))
        if share is not None and share.leader_epoch != partition.leader_epoch:
            share.close(NotLeaderOrFollower())
            raise NotLeaderOrFollower("the leader epoch has changed")
        return share

    def _on_change(self, group: _Group, share: SharePartition) -> None:
        if share.error is None:
            self._drop_if_unused(group, share)
        elif group.partitions.get(share.key[1:]) is share:
            del group.partitions[share.key[1:]]
            del self._by_partition[share.partition][share]
            if not self._by_partition[share.partition]:
                del self._by_partition[share.partition]
            self._forget_if_empty(group)
        self.purgatory.wake(share)

    def _drop_if_unused(self, group: _Group, share: SharePartition) -> None:
        if not group.sessions and share.is_idle:
            share.close(NotLeaderOrFollower())

    def _forget_if_empty(self, group: _Group) -> None:
        if not group.sessions and not group.partitions and self._groups.get(group.group_id) is group:
            del self._groups[group.group_id]
