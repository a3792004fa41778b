"""`Broker`: the entry point for every wire protocol. It knows no API versions or message classes.

It owns the runtime state: topics and their partitions, waiting fetches and fetch sessions. Decisions are delegated to
the metadata controller, `Partition` and `FetchReader`. Everything runs on one event loop and never blocks or awaits.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Mapping, Sequence
from typing import TYPE_CHECKING, Any, Final

from ottla.broker.fetch.fetch_sessions import MAX_SESSION_ID, FetchSessions
from ottla.broker.fetch.plan import FetchEntry, FetchPlan
from ottla.broker.fetch.reader import FetchReader, Reply
from ottla.broker.metadata.controller import MetadataController
from ottla.broker.metadata.decision import Committed
from ottla.broker.metadata.features import SUPPORTED_FEATURES, FeatureRange
from ottla.broker.metadata.image import MetadataView, TopicImage
from ottla.broker.metadata.topic_names import INTERNAL_TOPICS, SHARE_GROUP_STATE_TOPIC, check_not_internal
from ottla.broker.partition import Partition, PartitionRead
from ottla.broker.read_only import refuse_change
from ottla.broker.runtime.peers import Peers
from ottla.broker.runtime.purgatory import Purgatory, Waiting
from ottla.broker.runtime.time_slices import Steps, TimeSlices
from ottla.broker.runtime.waiting import wait_for
from ottla.broker.security.authorizer import Authorizer
from ottla.clock import Clock, Timers
from ottla.config.broker_config import BrokerConfig
from ottla.config.log_config import LogConfig
from ottla.engine import (
    CoordinatorStore,
    EpochEndOffset,
    LogDirectories,
    Membership,
    Offload,
    RecordLog,
    Shard,
    Ticket,
    TimestampOffset,
)
from ottla.errors import (
    CoordinatorLoadInProgress,
    InconsistentTopicId,
    KafkaError,
    KafkaStorageError,
    NotLeaderOrFollower,
    RequestTimedOut,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from ottla.health import Health
from ottla.model import (
    OFFSETS_TOPIC,
    TRANSACTION_TOPIC,
    ZERO_TOPIC_ID,
    IsolationLevel,
    TopicId,
    TopicPartition,
    TxnMarker,
)
from ottla.random_ids import random_below, random_uuid

if TYPE_CHECKING:
    from ottla.broker.admin.administration import Administration
    from ottla.broker.admin.telemetry import Telemetry
    from ottla.broker.groups.coordinator import GroupCoordinator
    from ottla.broker.leadership import Leadership
    from ottla.broker.metadata.alter_configs import AlterConfigsResults, ConfigAlteration
    from ottla.broker.runtime.peer_calls import PeerCalls
    from ottla.broker.runtime.shards import ShardServices, ShardSet
    from ottla.broker.share.coordinator import ShareCoordinator
    from ottla.broker.share.manager import ShareManager
    from ottla.broker.transactions.coordinator import TransactionCoordinator
    from ottla.broker.transactions.participant import Participant

_log = logging.getLogger(__name__)

COORDINATOR_TOPICS: Final = (OFFSETS_TOPIC, TRANSACTION_TOPIC, SHARE_GROUP_STATE_TOPIC)


class Topic:
    """A topic and its partitions, indexed by partition number."""

    __slots__ = ("is_internal", "name", "partitions", "topic_id")

    def __init__(self, name: str, topic_id: TopicId, *, is_internal: bool) -> None:
        self.name = name
        self.topic_id = topic_id
        self.is_internal = is_internal
        self.partitions: list[Partition] = []

    def partition(self, number: int) -> Partition:
        """Return a partition that this broker serves. Raises as `any_partition` and `Partition.check_leader`."""
        partition = self.any_partition(number)
        partition.check_leader()
        return partition

    def any_partition(self, number: int) -> Partition:
        """Return a partition, whichever broker leads it. Raises `UnknownTopicOrPartition`."""
        if 0 <= number < len(self.partitions):
            return self.partitions[number]
        raise UnknownTopicOrPartition


class Broker:
    """The operations that request handlers call. Call `load_topics` before use."""

    def __init__(
        self,
        *,
        log: RecordLog,
        directories: LogDirectories,
        state: CoordinatorStore,
        metadata: MetadataController,
        membership: Membership,
        timers: Timers,
        clock: Clock,
        offload: Offload,
        create_peers: Callable[[Broker], Peers],
        leadership: Leadership | None = None,
        is_read_only: bool = False,
        health: Health | None = None,
    ) -> None:
        """With `is_read_only`, every change to stored data is rejected with `PolicyViolation`."""
        self.metadata = metadata
        metadata.is_read_only = is_read_only
        self._is_read_only = is_read_only
        self.membership = membership
        self.leadership = leadership
        """None on a single broker."""
        self._lease = None if leadership is None else leadership.lease
        self.clock = clock
        self.timers = timers
        self.health = Health() if health is None else health
        self.offload = offload
        self.time_slices = TimeSlices(timers, clock)
        self.fetch_sessions = FetchSessions(
            clock,
            lambda: 1 + random_below(MAX_SESSION_ID),
            slots=self.config.integer("max.incremental.fetch.session.cache.slots"),
        )
        self.authorizer: Authorizer | None = None
        if self.config.text("authorizer.class.name"):
            self.authorizer = Authorizer(metadata.view.access_rules, self.config)
        self._administration: Administration | None = None
        self._groups: GroupCoordinator | None = None
        self._telemetry: Telemetry | None = None
        self._log = log
        self._directories = directories
        self._transactions: TransactionCoordinator | None = None
        self._participant: Participant | None = None
        self._share_coordinator: ShareCoordinator | None = None
        self._shares: ShareManager | None = None
        self._state = state
        self._is_closed = False
        self._fetch_max_bytes = self.config.fetch_max_bytes
        self._topics: dict[str, Topic] = {}
        self._topics_by_id: dict[TopicId, Topic] = {}
        self._purgatory: Purgatory[FetchPlan] = Purgatory(timers)
        self._fetch_reader = FetchReader(membership.node_id, self._partition_of, self._purgatory, clock)
        log.on_advance(self._on_advance)
        directories.on_moved(self._note_moved)
        metadata.listen(self)
        self.peers = create_peers(self)

    # -- components created on first use, to keep their imports out of startup --

    @property
    def groups(self) -> GroupCoordinator:
        """The coordinator of consumer groups and their committed offsets."""
        if self._groups is None:
            from uuid import uuid4

            from ottla.broker.groups.classic.rebalance import GroupServices
            from ottla.broker.groups.coordinator import GroupCoordinator

            self._groups = GroupCoordinator(
                runtime=self._shard_services(),
                services=GroupServices(self.clock, self.metadata.settings, new_uuid=lambda: str(uuid4())),
                metadata=self.metadata.view,
                share_calls=self.share_calls,
                is_read_only=self._is_read_only,
            )
        return self._groups

    @property
    def transactions(self) -> TransactionCoordinator:
        """The transaction coordinator."""
        if self._transactions is None:
            from ottla.broker.transactions.coordinator import TransactionCoordinator
            from ottla.broker.transactions.shard import TransactionServices

            services = TransactionServices(
                self.clock,
                self.metadata.settings,
                self.image,
                self.peers,
                self.allocate_producer_id,
                self._is_read_only,
            )
            self._transactions = TransactionCoordinator(self._shard_services(), services)
        return self._transactions

    @property
    def participant(self) -> Participant:
        """The partition leader's side of transactions."""
        if self._participant is None:
            from ottla.broker.transactions.participant import Participant

            self._participant = Participant(self, self.peers)
        return self._participant

    @property
    def share_coordinator(self) -> ShareCoordinator:
        """The store of share groups' delivery state."""
        if self._share_coordinator is None:
            from ottla.broker.share.coordinator import ShareCoordinator

            self._share_coordinator = ShareCoordinator(self, self._shard_services(), is_read_only=self._is_read_only)
        return self._share_coordinator

    @property
    def shares(self) -> ShareManager:
        """The partition leader's side of share groups."""
        if self._shares is None:
            from ottla.broker.share.manager import ShareManager

            self._shares = ShareManager(self)
        return self._shares

    def share_calls(self, is_wanted: Callable[[], bool]) -> PeerCalls:
        """Return the peer calls for a share partition or group shard, which are retried while `is_wanted`."""
        from ottla.broker.runtime.peer_calls import PeerCalls

        timeout_ms = self.config.integer("share.coordinator.write.timeout.ms")
        return PeerCalls(self.peers, self.timers, self.clock, timeout_ms, is_wanted)

    def on_disconnect(self, connection: object) -> None:
        """Close the share sessions of a connection."""
        if self._shares is not None:
            self._shares.on_disconnect(connection)

    def _shard_services(self) -> ShardServices:
        from ottla.broker.runtime.shards import ShardServices

        return ShardServices(
            self._state, self.timers, self.clock, self.time_slices, self._prepare_shard_append, self._lease
        )

    @property
    def administration(self) -> Administration:
        """Administrative operations other than those on topics and configurations."""
        if self._administration is None:
            from ottla.broker.admin.administration import Administration

            self._administration = Administration(self.metadata, self._log, self._directories)
        return self._administration

    @property
    def telemetry(self) -> Telemetry:
        """The receiver of client telemetry."""
        if self._telemetry is None:
            from ottla.broker.admin.telemetry import Telemetry

            self._telemetry = Telemetry(self.clock, random_uuid)
        return self._telemetry

    # -- identity --

    @property
    def config(self) -> BrokerConfig:
        """The current broker configuration, including dynamic changes."""
        return self.metadata.settings.values

    @property
    def image(self) -> MetadataView:
        """A live view of the cluster metadata."""
        return self.metadata.view

    @property
    def cluster_id(self) -> str:
        return self.metadata.view.cluster_id

    @property
    def node_id(self) -> int:
        return self.membership.node_id

    @property
    def controller_id(self) -> int:
        """The broker to which clients send admin requests. Any would do, but all brokers should name the same."""
        return self.node_id if self.leadership is None else self.metadata.quorum.leader_id

    @property
    def features(self) -> Mapping[str, int]:
        """Finalized feature levels by name."""
        return self.metadata.features

    @property
    def features_epoch(self) -> int:
        """The epoch of the finalized features; it never decreases."""
        return self.metadata.features_epoch

    @property
    def supported_features(self) -> Mapping[str, FeatureRange]:
        return SUPPORTED_FEATURES

    # -- settings -------------------------------------------------------------------------------------------------

    def alter_configs(
        self, alterations: Sequence[ConfigAlteration], *, validate_only: bool = False
    ) -> Steps[Committed[AlterConfigsResults]]:
        """Change logger levels in memory and all other configurations in the metadata log.

        The result has one entry per alteration, in order, and None means success. Raises `KafkaStorageError`.
        """
        from ottla.broker.admin.loggers import alter_logger_resources

        for_loggers = [one for one in alterations if one.is_for_loggers]
        committed = yield from self.metadata.alter_configs_in_steps(
            [one for one in alterations if not one.is_for_loggers], validate_only=validate_only
        )
        recorded = iter(committed.result)
        logged = iter(alter_logger_resources(for_loggers, self.node_id, validate_only=validate_only))
        results = [next(logged if one.is_for_loggers else recorded) for one in alterations]
        return Committed(results, committed.ticket)

    # -- topics ---------------------------------------------------------------------------------------------------

    def find_topic(self, name: str) -> Topic | None:
        return self._topics.get(name)

    def find_topic_by_id(self, topic_id: bytes) -> Topic | None:
        return self._topics_by_id.get(TopicId(topic_id))

    def topic_name(self, topic_id: bytes) -> str | None:
        """Return the name of the topic with this id, or None."""
        topic = self._topics_by_id.get(TopicId(topic_id))
        return None if topic is None else topic.name

    def partition(self, topic: str, number: int) -> Partition:
        """Return a partition that this broker serves. Raises `UnknownTopicOrPartition`, `NotLeaderOrFollower`."""
        found = self._topics.get(topic)
        if found is None:
            raise UnknownTopicOrPartition
        return found.partition(number)

    def partitions_of(self, topic: str) -> list[Partition]:
        """Return a topic's partitions, whichever brokers lead them; none if it does not exist."""
        found = self._topics.get(topic)
        return [] if found is None else found.partitions

    def load_topics(self) -> None:
        """Create the partitions of every topic in the metadata. Logs are opened on first use."""
        stored = set(self._log.partitions())
        for image in self.image.topics():
            self._add_topic(image)
        known = {partition.topic_partition for topic in self._topics.values() for partition in topic.partitions}
        for stray in sorted(stored - known):
            if not stray.topic.startswith("__cluster_metadata"):
                _log.warning("ignoring a log that belongs to no topic", extra={"partition": str(stray)})

    def on_topics_changed(
        self, created: Sequence[TopicImage], deleted: Sequence[TopicImage], reconfigured: Sequence[TopicImage]
    ) -> None:
        """Apply a metadata change (`metadata.controller.TopicsListener`)."""
        for image in deleted:
            self._remove_topic(image)
        for image in created:
            self._add_topic(image)
        if self._groups is not None and (created or deleted):
            self._groups.on_topics_changed(are_new=bool(created))
        self._notify_coordinators([image.name for image in deleted])
        for image in reconfigured:
            topic = self._topics.get(image.name)
            if topic is not None:
                config = self.log_config(image)
                for partition in topic.partitions:
                    if partition.config != config:
                        partition.configure(config)

    def log_config(self, image: TopicImage) -> LogConfig:
        """Return a topic's effective configuration: its overrides on top of the broker's defaults."""
        return self.metadata.settings.log_config(image.configs)

    def _add_topic(self, image: TopicImage) -> None:
        """Create a topic's partitions, or only the added ones if the topic is known."""
        topic = self._topics.get(image.name)
        if topic is None:
            topic = Topic(image.name, image.topic_id, is_internal=image.name in INTERNAL_TOPICS)
            self._topics[image.name] = self._topics_by_id[image.topic_id] = topic
        config = self.log_config(image)
        for partition in image.partitions[len(topic.partitions) :]:
            topic_partition = TopicPartition(image.name, partition.partition)
            log = self._log.for_format(config)
            added = Partition(topic_partition, image.topic_id, log, config, partition.leader_epoch)
            added.lease, added.is_led = self._lease, self._lease is None
            topic.partitions.append(added)
            try:
                self._log.create(topic_partition, image.topic_id, config)
            except KafkaStorageError:
                _log.exception("failed to create a log", extra={"partition": str(topic_partition)})

    def _remove_topic(self, image: TopicImage) -> None:
        topic = self._topics_by_id.pop(image.topic_id, None)
        if topic is None:
            return
        del self._topics[topic.name]
        for partition in topic.partitions:
            if self.leadership is not None:
                self.leadership.forget(partition)
            try:
                self._log.delete(partition.topic_partition)
            except (KafkaStorageError, UnknownTopicOrPartition):  # the topic is deleted regardless
                _log.exception("failed to delete a log", extra={"partition": str(partition.topic_partition)})
        self._fetch_reader.notify(topic.partitions)
        if self._shares is not None:
            for partition in topic.partitions:
                self._shares.drop(partition, UnknownTopicOrPartition())

    def on_leadership_lost(self, partition: Partition) -> None:
        """End the waits for a partition that this broker no longer serves."""
        if self._shares is not None:
            self._shares.drop(partition, NotLeaderOrFollower())
        self._fetch_reader.notify([partition])

    def _on_advance(self, changed: TopicPartition) -> None:
        topic = self._topics.get(changed.topic)
        if topic is not None and changed.partition < len(topic.partitions):
            partition = topic.partitions[changed.partition]
            if self._shares is not None:
                self._shares.on_advance(partition)
            if self._fetch_reader.is_watched(partition):
                self._fetch_reader.notify([partition])

    def _note_moved(self, partition: TopicPartition, directory_id: bytes) -> None:
        try:
            self.metadata.assign_directory(partition, directory_id)
        except KafkaStorageError:  # the log has moved even if the metadata does not say so
            _log.exception("failed to record a log's new directory", extra={"partition": str(partition)})

    def check_writable(self) -> None:
        """Raise `PolicyViolation` if the broker is read-only."""
        if self._is_read_only:
            raise refuse_change()

    # -- coordinators ---------------------------------------------------------------------------------------------

    def shards_of(self, topic: str) -> ShardSet[Any]:
        """Return the coordinator shards of one of `COORDINATOR_TOPICS`."""
        if topic == OFFSETS_TOPIC:
            return self.groups.shards
        if topic == SHARE_GROUP_STATE_TOPIC:
            return self.share_coordinator.shards
        return self.transactions.shards

    def find_shards(self, topic: str) -> ShardSet[Any] | None:
        """Like `shards_of`, but return None for other topics and once the coordinators are closed."""
        return self.shards_of(topic) if topic in COORDINATOR_TOPICS and not self._is_closed else None

    def create_coordinator_topic(self, name: str) -> Steps[Ticket | None]:
        """Create one of `COORDINATOR_TOPICS` and return the ticket of its creation, or None if it exists."""
        if name in self._topics:
            return None
        committed = yield from self.metadata.create_internal_topic(name)
        if self.leadership is not None:  # saves the first client a retry
            yield from self.leadership.wait_until_settled(self.partitions_of(name), self.leadership.deadline())
        return committed.ticket

    def load_coordinators(self) -> None:
        """Load the shards of every coordinator topic that is not loaded yet. In a cluster, `Leadership` loads them."""
        for name in COORDINATOR_TOPICS:
            topic = self._topics.get(name)
            if topic is None or self._is_closed:
                continue
            if self.leadership is not None:
                self.shards_of(name).open(len(topic.partitions))
            else:
                self.shards_of(name).load_all([partition.leader_epoch for partition in topic.partitions])

    def _notify_coordinators(self, deleted: Sequence[str]) -> None:
        for name in COORDINATOR_TOPICS:
            if name in deleted:
                self.shards_of(name).close()
        if self._groups is not None and deleted:
            self._groups.forget_topics(deleted)
        if self._share_coordinator is not None and deleted:
            self._share_coordinator.forget_deleted_topics()
        self.load_coordinators()

    def close_coordinators(self) -> None:
        """Unload all shards, so that nothing is appended in the background while the logs close."""
        self._is_closed = True
        if self._shares is not None:
            self._shares.close()
        for name in COORDINATOR_TOPICS:
            if name in self._topics:
                self.shards_of(name).close()

    def allocate_producer_id(self) -> Steps[int]:
        """Return an unused producer id once its block is durable. Raises `KafkaStorageError`."""
        try:
            committed = yield from self.metadata.next_producer_id()
        except RequestTimedOut as error:  # Kafka's error while it waits for a block, which every client retries
            raise CoordinatorLoadInProgress from error
        yield from wait_for(committed.ticket)
        return committed.result

    # -- records --------------------------------------------------------------------------------------------------

    def append(
        self,
        partition: Partition,
        records: memoryview,
        *,
        is_zstd_allowed: bool = True,
        inflate_limit: int | None = None,
    ) -> Ticket:
        """Append one produced batch and return the ticket that acks=all waits for. Raises as `Partition.append`.

        `records` is stamped in place and not retained.
        """
        if not partition.is_epoch_written:
            self._prepare_first_append(partition)
        return partition.append(
            records, self.clock.wall_ms(), is_zstd_allowed=is_zstd_allowed, inflate_limit=inflate_limit
        )

    def append_together(
        self, partition: Partition, batches: Sequence[memoryview], *, inflate_limit: int | None = None
    ) -> Sequence[Ticket]:
        """Append a prefix of the batches with one write; see `Partition.append_together`."""
        if not partition.is_epoch_written:
            return ()
        return partition.append_together(batches, self.clock.wall_ms(), inflate_limit=inflate_limit)

    def _prepare_first_append(self, partition: Partition) -> None:
        """Persist the leader epoch, and create the log if a disk error prevented that earlier.

        A read-only broker never persists an epoch, so all of its appends fail here with `PolicyViolation`.
        """
        self.check_writable()
        topic_partition, topic_id = partition.topic_partition, partition.topic_id
        if not self._log.contains(topic_partition):
            self._log.create(topic_partition, topic_id, partition.config)
        self.metadata.write_leader_epoch(topic_id, topic_partition.partition)
        partition.is_epoch_written = True

    def append_marker(self, partition: Partition, marker: TxnMarker, done: Callable[[KafkaError | None], None]) -> None:
        """Append a marker and call `done` when it is durable or lost. Raises if it is not appended.

        Use `participant.write_markers`, which also invalidates verification guards.
        """
        if self._is_closed:
            raise NotLeaderOrFollower
        if not partition.is_epoch_written:
            self._prepare_first_append(partition)
        topic, number = partition.topic_partition
        if topic == OFFSETS_TOPIC and number < self.groups.shards.partition_count:
            self.groups.end_transaction(number, marker, done)
            return
        ticket = partition.append_marker(marker)
        if ticket.is_durable:
            done(None)
        else:
            ticket.on_done(lambda: done(ticket.error))

    def _prepare_shard_append(self, shard: Shard) -> None:
        if self.leadership is not None:  # a shard's timers keep appending while the lease is expired; the commit fences
            return
        self.persist_leader_epoch(self.partition(shard.topic, shard.partition))

    def persist_leader_epoch(self, partition: Partition) -> None:
        """Write the leader epoch to the metadata log, before it is stored anywhere else."""
        if not partition.is_epoch_written and not self._is_read_only:
            self._prepare_first_append(partition)

    def fetch(self, plan: FetchPlan, reply: Reply) -> list[PartitionRead] | Waiting[FetchPlan]:
        """Return the reads if the response is due; otherwise return the wait, after which `reply` receives them."""
        self._limit(plan)
        return self._fetch_reader.fetch(plan, reply)

    def fetch_in_steps(
        self, plan: FetchPlan, ready: Callable[[], None]
    ) -> Steps[list[PartitionRead] | Waiting[FetchPlan]]:
        """As `fetch`, for long plans. After a wait, `ready` is called and must run `read_in_steps`."""
        self._limit(plan)
        return self._fetch_reader.fetch_in_steps(plan, ready)

    def read_in_steps(self, plan: FetchPlan) -> Steps[list[PartitionRead]]:
        """Return the reads of a long plan whose wait has ended."""
        return self._fetch_reader.read_in_steps(plan)

    def finish_fetches(self) -> None:
        """Respond to every waiting fetch with what is available now."""
        self._purgatory.finish_all()

    def _limit(self, plan: FetchPlan) -> None:
        plan.max_bytes = min(plan.max_bytes, self._fetch_max_bytes)
        plan.min_bytes = min(plan.min_bytes, plan.max_bytes)

    def delete_records(self, topic: str, number: int, before_offset: int) -> int:
        """Delete the records below an offset (-1: the high watermark) and return the new log start offset.

        Raises `InvalidTopicException` for internal topics, and as `partition` and `Partition.delete_records`.
        """
        partition = self.partition(topic, number)
        self.check_writable()
        check_not_internal(topic)
        log_start_offset = partition.delete_records(before_offset)
        self._fetch_reader.notify([partition])
        return log_start_offset

    def offset_for_timestamp(
        self,
        topic: str,
        number: int,
        timestamp_ms: int,
        isolation: IsolationLevel | None,
        *,
        current_leader_epoch: int = -1,
    ) -> TimestampOffset:
        """Look up one partition for ListOffsets. Raises `UnknownTopicOrPartition` and the leader epoch errors."""
        partition = self.partition(topic, number)
        partition.check_leader_epoch(current_leader_epoch)
        return partition.offset_for_timestamp(timestamp_ms, isolation)

    def end_offset_for_epoch(
        self, topic: str, number: int, leader_epoch: int, *, current_leader_epoch: int = -1
    ) -> EpochEndOffset:
        """Look up one partition for OffsetForLeaderEpoch. Raises as `offset_for_timestamp`."""
        partition = self.partition(topic, number)
        partition.check_leader_epoch(current_leader_epoch)
        return partition.end_offset_for_epoch(leader_epoch)

    def _partition_of(self, entry: FetchEntry) -> Partition:
        """Resolve a fetch entry by topic id or name, and fill in the name of an id that was unknown before."""
        if entry.topic is None:
            topic = self._topics_by_id.get(entry.topic_id)
            if topic is None:
                raise UnknownTopicId
            entry.topic = topic.name
        else:
            topic = self._topics.get(entry.topic)
            if topic is None:
                raise UnknownTopicOrPartition
            if entry.topic_id not in (ZERO_TOPIC_ID, topic.topic_id):
                raise InconsistentTopicId
        return topic.any_partition(entry.partition)
