"""`Coordinators`: creates a broker's group, transaction and share coordinators, and loads and unloads their shards.

Each is created on first use, which keeps its imports out of startup.
"""

import logging
from collections.abc import Sequence
from contextlib import suppress
from functools import partial
from importlib import import_module
from typing import Any, Final
lazy from uuid import uuid4

from ottla.common.health.health import ProblemKind
from ottla.common.health.retries import TaskRetries
from ottla.errors import (
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    RequestTimedOut,
)
from ottla.model import (
    OFFSETS_TOPIC,
    SHARE_GROUP_STATE_TOPIC,
    TRANSACTION_TOPIC,
)
from ottla.server.broker.leadership import Leadership
from ottla.server.broker.runtime.background import BackgroundWork
from ottla.server.broker.runtime.peers import Peers
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import durably, wait_for
from ottla.server.storage_interface import (
    CoordinatorStore,
    Shard,
)
lazy from ottla.server.broker.groups.classic.rebalance import GroupServices
lazy from ottla.server.broker.groups.coordinator import GroupCoordinator
lazy from ottla.server.broker.metadata.restore_mark import read_pauses
lazy from ottla.server.broker.runtime.shards import ShardServices, ShardSet
lazy from ottla.server.broker.share.coordinator import ShareCoordinator
lazy from ottla.server.broker.transactions.coordinator import TransactionCoordinator
lazy from ottla.server.broker.transactions.shard import TransactionServices
lazy from ottla.server.broker.unread.parts import UnreadRecords
lazy from ottla.server.broker.view import BrokerView

_log = logging.getLogger(__name__)

COORDINATOR_TOPICS: Final = (TRANSACTION_TOPIC, OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC)
"""In the order of loading. Transactions come first, because an unfinished one blocks consumers."""

GROUP_MODULES: Final = (
    "ottla.server.broker.groups.offsets",
    "ottla.server.broker.groups.classic.group",
    "ottla.server.broker.groups.classic.rebalance",
    "ottla.server.broker.groups.modern.ownership",
    "ottla.server.broker.groups.group_topics",
    "ottla.server.broker.groups.consumer.group",
    "ottla.server.broker.groups.modern.service",
    "ottla.server.broker.groups.consumer.service",
    "ottla.server.broker.groups.share.group",
    "ottla.server.broker.groups.share.service",
    "ottla.server.broker.groups.streams.layout",
    "ottla.server.broker.groups.streams.group",
    "ottla.server.broker.groups.streams.service",
    "ottla.server.broker.groups.coordinator",
    "ottla.server.broker.unread.review",
    "ottla.server.broker.unread.parts",
)
"""The group coordinator needs about 90 modules. In this order, each of these imports only a few of them."""


class Coordinators:
    """The coordinators and the internal topics that store their state."""

    def __init__(self, broker: BrokerView, store: CoordinatorStore, leadership: Leadership, peers: Peers) -> None:
        self._broker = broker
        self._metadata = broker.metadata
        self._topics = broker.topics
        self._store = store
        self._leadership = leadership
        self._peers = peers
        self._retries = TaskRetries(ProblemKind.COORDINATOR, broker.health, broker.timers, broker.clock, _log)
        self._groups: GroupCoordinator | None = None
        self._transactions: TransactionCoordinator | None = None
        self._share_state: ShareCoordinator | None = None
        self.started_unread: UnreadRecords | None = None
        self.background = BackgroundWork(broker.time_slices, broker.timers, broker.clock)
        self.is_closed = False
        self._is_started = False

    @property
    def groups(self) -> GroupCoordinator:
        """The coordinator of consumer groups and their committed offsets."""
        if self._groups is None:
            self._groups = GroupCoordinator(
                runtime=self._shard_services(),
                services=GroupServices(
                    self._broker.clock,
                    self._metadata.settings,
                    new_uuid=lambda: str(uuid4()),
                    pauses=read_pauses(self._metadata.view),
                ),
                metadata=self._metadata.view,
                share_calls=self._broker.share_calls,
                on_expired=self.unread.expired_offsets.add,
                is_read_only=self._metadata.is_read_only,
            )
        return self._groups

    @property
    def has_group_coordinator(self) -> bool:
        return self._groups is not None

    def import_groups(self) -> Steps[None]:
        """Import the group coordinator bit by bit. In one piece, that would stall all clients of a slow machine."""
        if self._groups is None:
            with suppress(OSError, ImportError):  # the first use of `groups` tries again, and reports the failure
                for module in GROUP_MODULES:
                    import_module(module)
                    yield

    @property
    def transactions(self) -> TransactionCoordinator:
        """The transaction coordinator."""
        if self._transactions is None:
            services = TransactionServices(
                self._broker.clock,
                self._metadata.settings,
                self._metadata.view,
                self._peers,
                self.allocate_producer_id,
                self._metadata.is_read_only,
            )
            self._transactions = TransactionCoordinator(self._shard_services(), services)
        return self._transactions

    @property
    def share_state(self) -> ShareCoordinator:
        """The store of share groups' delivery state."""
        if self._share_state is None:
            self._share_state = ShareCoordinator(
                self._broker,
                self._shard_services(),
                partial(self.create_topic, SHARE_GROUP_STATE_TOPIC),
                is_read_only=self._metadata.is_read_only,
            )
        return self._share_state

    @property
    def unread(self) -> UnreadRecords:
        """The parts that keep records for required groups, and report the records that any group misses."""
        if self.started_unread is None:
            self.started_unread = UnreadRecords(self._broker, self._peers, self.started)
        return self.started_unread

    def shards_of(self, topic: str) -> ShardSet[Any]:
        """Return the coordinator shards of one of `COORDINATOR_TOPICS`. Raises `CoordinatorNotAvailable`."""
        try:
            if topic == OFFSETS_TOPIC:
                return self.groups.shards
            if topic == SHARE_GROUP_STATE_TOPIC:
                return self.share_state.shards
            return self.transactions.shards
        except (OSError, ImportError) as error:  # an import needs a file descriptor
            raise CoordinatorNotAvailable(f"the coordinator of {topic} cannot start: {error}") from error

    def started(self) -> dict[str, ShardSet[Any]]:
        """Return the shards of the coordinators that exist, by topic. Unlike `shards_of`, this imports nothing."""
        coordinators = (self._transactions, self._groups, self._share_state)
        return {one.shards.topic: one.shards for one in coordinators if one is not None}

    def find_shards(self, topic: str) -> ShardSet[Any] | None:
        """Like `shards_of`, but return None for other topics and once the coordinators are closed."""
        return self.shards_of(topic) if topic in COORDINATOR_TOPICS and not self.is_closed else None

    def allocate_producer_id(self) -> Steps[int]:
        """Return an unused producer id once its block is durable. Raises `KafkaStorageError`."""
        try:
            return (yield from durably(self._metadata.next_producer_id()))
        except RequestTimedOut as error:  # Kafka's error while it waits for a block, which every client retries
            raise CoordinatorLoadInProgress from error

    def create_topic(self, name: str) -> Steps[None]:
        """Create one of `COORDINATOR_TOPICS` unless it exists, and wait until that is durable."""
        if name == OFFSETS_TOPIC:
            yield from self.import_groups()
        if name not in self._topics.by_name:
            committed = yield from self._metadata.create_internal_topic(name)
            yield from self._leadership.wait_until_loaded(self._broker.partitions_of(name))  # saves the client a retry
            yield from self.shards_of(name).wait_for_all()
            yield from wait_for(committed.ticket)

    def load(self) -> None:
        """Open the shards of every coordinator topic that is not open yet, and from now on those of new ones."""
        self._is_started = True
        topics = [] if self.is_closed else filter(None, map(self._topics.by_name.get, COORDINATOR_TOPICS))
        # All imports come first: a transaction must not resume while the groups' shards would miss its markers.
        for shards, topic in [(self.shards_of(topic.name), topic) for topic in topics]:
            self._leadership.open_shards(shards, topic.partitions)

    def wait_for_groups(self, partition: int | None = None) -> Steps[None]:
        """Wait while this broker replays the group shard of a partition, by default of any."""
        if self._groups is not None:
            shards = self._groups.shards
            yield from shards.wait_for_all() if partition is None else shards.wait_for(partition)

    def on_topics_changed(self, deleted: Sequence[str], *, are_new: bool) -> None:
        """Follow a metadata change. With `are_new`, topics or partitions were created."""
        if self.started_unread is not None:
            self.started_unread.starts.on_topics_changed()
        if self._groups is not None and (are_new or deleted):
            self._groups.on_topics_changed(are_new=are_new)
        for name in COORDINATOR_TOPICS:
            if name in deleted:
                self.shards_of(name).close()
        if self._groups is not None and deleted:
            self._groups.forget_topics(deleted)
        if self._share_state is not None and deleted:
            self._share_state.forget_deleted_topics()
        if self._is_started:  # startup changes topics too, but a shard needs all partitions and the restore mark
            self._retries.run("start a coordinator", self.load)

    def close(self) -> None:
        """Unload all shards for good."""
        self.is_closed = True
        self._retries.close()
        if self.started_unread is not None:
            self.started_unread.close()
        if self._groups is not None:
            self._groups.write_tombstones()
        for shards in self.started().values():
            shards.close()

    def _shard_services(self) -> ShardServices:
        broker = self._broker
        return ShardServices(
            self._store,
            broker.timers,
            broker.clock,
            broker.time_slices,
            self.background,
            broker.health,
            self._prepare_append,
            self._leadership.lease,
        )

    def _prepare_append(self, shard: Shard) -> None:
        # No leadership check: a shard's timers keep appending while a lease is expired, and the commit fences them.
        self._topics.persist_leader_epoch(self._topics.get(shard.topic).any_partition(shard.partition))
        self._metadata.persist_deletions()  # a record may drop a deleted topic's offsets, or skip its markers
