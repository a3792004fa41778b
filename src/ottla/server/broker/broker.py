"""`Broker`: the entry point for every wire protocol. It knows no API versions or message classes.

It connects the parts that hold the state: the metadata controller, `Topics`, `Coordinators` and `FetchReader`. All of
them run on one event loop and never await; a method that has to wait returns `Steps`.
"""

import logging
from collections.abc import Callable, Sequence
from concurrent.futures import Future
from functools import partial
from typing import TYPE_CHECKING

from ottla.common.clock import Clock, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.health.health import Health, ProblemKind
from ottla.common.health.retries import TaskRetries
from ottla.common.records.validation import ValidatedBatch, is_slow_to_validate, validate_produced
from ottla.common.system.random_ids import random_below, random_uuid
from ottla.errors import (
    KafkaError,
    KafkaStorageError,
    NotLeaderOrFollower,
    PolicyViolation,
    RecordValidationFailed,
    UnknownTopicOrPartition,
)
from ottla.model import (
    NO_OFFSET,
    OFFSETS_TOPIC,
    SCHEMAS_TOPIC,
    TopicId,
    TopicPartition,
    TxnMarker,
)
from ottla.server.broker.coordinators import Coordinators
from ottla.server.broker.expected_retries import ExpectedRetries
from ottla.server.broker.fetch.fetch_sessions import MAX_SESSION_ID, FetchSessions
from ottla.server.broker.fetch.reader import FetchReader
from ottla.server.broker.leadership import Leadership, SoleLeadership
from ottla.server.broker.metadata.auto_create import HiddenTopics
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.image import MetadataView, TopicImage
from ottla.server.broker.metadata.topic_names import check_not_internal
from ottla.server.broker.partition import Partition
from ottla.server.broker.read_only import refuse_change
from ottla.server.broker.refused_times import RefusedTimes
from ottla.server.broker.runtime.heap import PEAK_BYTES, HeapTrimmer
from ottla.server.broker.runtime.peers import Peers
from ottla.server.broker.runtime.purgatory import Purgatory
from ottla.server.broker.runtime.response_memory import ENTRY_BYTES, ResponseMemory
from ottla.server.broker.runtime.stalls import Stalls
from ottla.server.broker.runtime.time_slices import Steps, TimeSlices
from ottla.server.broker.runtime.waiting import Promise
from ottla.server.broker.runtime.work_queue import WorkQueue
from ottla.server.broker.security.authorizer import Authorizer
from ottla.server.broker.topics import Topic, Topics
from ottla.server.storage_interface import (
    CoordinatorStore,
    LogDirectories,
    Membership,
    Offload,
    RecordLog,
    StartOffsetsReply,
    Ticket,
)

if TYPE_CHECKING:
    from ottla.server.broker.admin.administration import Administration
    from ottla.server.broker.admin.telemetry import Telemetry
    from ottla.server.broker.groups.coordinator import GroupCoordinator
    from ottla.server.broker.runtime.peer_calls import PeerCalls
    from ottla.server.broker.share.manager import ShareManager
    from ottla.server.broker.transactions.coordinator import TransactionCoordinator
    from ottla.server.broker.transactions.participant import Participant


_log = logging.getLogger(__name__)


class Broker:
    """The operations that request handlers call. Call `load` before use."""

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
        stalls: Stalls | None = None,
    ) -> None:
        """With `is_read_only`, every change to stored data is rejected with `PolicyViolation`."""
        self.metadata = metadata
        metadata.is_read_only = is_read_only
        self.membership = membership
        self.leadership: Leadership = leadership or SoleLeadership()
        self.clock = clock
        self.timers = timers
        self.health = Health() if health is None else health
        self._retries = TaskRetries(ProblemKind.METADATA, self.health, timers, clock, _log)
        self.offload = offload
        # With one queue, two batches at a high level would hold up all other topics' batches for seconds.
        self._quick_compressors = WorkQueue(offload, awaited_as=None)
        self._slow_compressors = WorkQueue(offload, awaited_as=None)
        self.time_slices = TimeSlices(timers, clock, stalls)
        self.heap = HeapTrimmer(timers, clock, offload)
        response_bytes = self.config.integer("ottla.queued.max.response.bytes")
        self.responses = ResponseMemory(response_bytes, timers, clock, self.time_slices, self.heap)
        self.fetch_sessions = FetchSessions(
            clock,
            lambda: 1 + random_below(MAX_SESSION_ID),
            slots=self.config.integer("max.incremental.fetch.session.cache.slots"),
            max_entries=response_bytes // ENTRY_BYTES,
        )
        self.authorizer: Authorizer | None = None
        if self.config.text("authorizer.class.name"):
            self.authorizer = Authorizer(metadata.view.access_rules, self.config)
        self.hidden_topics = HiddenTopics(clock, self.config)
        self._log = log
        self._directories = directories
        self.space = directories.space
        self.expected_retries = ExpectedRetries()
        self._refused_times = RefusedTimes(clock)
        self._administration: Administration | None = None
        self._telemetry: Telemetry | None = None
        self._participant: Participant | None = None
        self._shares: ShareManager | None = None
        self.topics = Topics(log, metadata, self.leadership)
        self.fetches = FetchReader(
            membership.node_id,
            self.topics.resolve,
            Purgatory(timers),
            clock,
            self.time_slices,
            self.config.fetch_max_bytes,
            self.responses,
        )
        self.peers = create_peers(self)
        self.coordinators = Coordinators(self, state, self.leadership, self.peers)
        log.on_advance(self._on_advance)
        directories.on_moved(self._note_moved)
        metadata.listen(self)

    def load(self) -> None:
        """Create the partitions of every topic in the metadata, and load the coordinators."""
        self.topics.load(self.health)
        self.coordinators.load()

    def close(self) -> None:
        """Stop everything that appends in the background, so that the logs can close."""
        if self._shares is not None:
            self._shares.close()
        self._retries.close()
        self.coordinators.close()

    # -- components created on first use, to keep their imports out of startup --

    @property
    def groups(self) -> GroupCoordinator:
        return self.coordinators.groups

    @property
    def transactions(self) -> TransactionCoordinator:
        return self.coordinators.transactions

    @property
    def participant(self) -> Participant:
        """The partition leader's side of transactions."""
        if self._participant is None:
            from ottla.server.broker.transactions.participant import Participant

            self._participant = Participant(self, self.peers, self.expected_retries)
        return self._participant

    @property
    def shares(self) -> ShareManager:
        """The partition leader's side of share groups."""
        if self._shares is None:
            from ottla.server.broker.share.manager import ShareManager

            self._shares = ShareManager(self)
        return self._shares

    @property
    def started_shares(self) -> ShareManager | None:
        """The same, or None if no share group has fetched from this broker."""
        return self._shares

    def share_calls(self, is_wanted: Callable[[], bool]) -> PeerCalls:
        """Return the peer calls for a share partition or group shard, which are retried while `is_wanted`."""
        from ottla.server.broker.runtime.peer_calls import PeerCalls

        timeout_ms = self.config.integer("share.coordinator.write.timeout.ms")
        return PeerCalls(self.peers, self.timers, self.clock, timeout_ms, is_wanted)

    def abandon_fetch_session(self, session_id: int) -> None:
        """Note that the connection of a fetch session has closed."""
        if self.fetch_sessions.entry_count * ENTRY_BYTES > PEAK_BYTES:
            self.heap.note_peak()
        self.fetch_sessions.abandon(session_id)

    def on_disconnect(self, connection: object) -> None:
        """Close the share sessions of a connection."""
        if self._shares is not None:
            self._shares.on_disconnect(connection)

    @property
    def administration(self) -> Administration:
        """Administrative operations other than those on topics."""
        if self._administration is None:
            from ottla.server.broker.admin.administration import Administration

            self._administration = Administration(self.metadata, self._log, self._directories)
        return self._administration

    @property
    def telemetry(self) -> Telemetry:
        """The receiver of client telemetry."""
        if self._telemetry is None:
            from ottla.server.broker.admin.telemetry import Telemetry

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

    # -- topics ---------------------------------------------------------------------------------------------------

    def find_topic(self, name: str) -> Topic | None:
        return self.topics.by_name.get(name)

    def find_topic_by_id(self, topic_id: bytes) -> Topic | None:
        return self.topics.by_id.get(TopicId(topic_id))

    def topic_name(self, topic_id: bytes) -> str | None:
        """Return the name of the topic with this id, or None."""
        topic = self.topics.by_id.get(TopicId(topic_id))
        return None if topic is None else topic.name

    def partition(self, topic: str, number: int) -> Partition:
        """Return a partition that this broker serves. Raises `UnknownTopicOrPartition`, `NotLeaderOrFollower`."""
        return self.topics.get(topic).partition(number)

    def partitions_of(self, topic: str) -> list[Partition]:
        """Return a topic's partitions, whichever brokers lead them; none if it does not exist."""
        found = self.topics.by_name.get(topic)
        return [] if found is None else found.partitions

    def read_start_offsets(self, partitions: Sequence[TopicPartition], done: StartOffsetsReply) -> None:
        """Read the stored log start offsets of partitions that this broker does not serve; see `RecordLog`."""
        self._log.read_start_offsets(partitions, done)

    def on_topics_changed(
        self, created: Sequence[TopicImage], deleted: Sequence[TopicImage], reconfigured: Sequence[TopicImage]
    ) -> None:
        """Apply a metadata change (`metadata.controller.TopicsListener`)."""
        for image in deleted:
            self._end_waits(self.topics.remove(image), UnknownTopicOrPartition())
            self.expected_retries.forget_topic(image.name)
        for image in created:
            self._retries.run(f"open the topic {image.name}", partial(self._open_topic, image.name))
        self.coordinators.on_topics_changed([image.name for image in deleted], are_new=bool(created))
        for image in reconfigured:
            self.topics.reconfigure(image)

    def _open_topic(self, name: str) -> None:
        image = self.image.topic(name)  # it may have changed before a retry
        if image is not None:
            self.topics.add(image)

    def on_leadership_lost(self, partition: Partition) -> None:
        """End the waits for a partition that this broker no longer serves."""
        self._end_waits([partition], NotLeaderOrFollower())

    def _end_waits(self, partitions: list[Partition], error: KafkaError) -> None:
        if self._shares is not None:
            for partition in partitions:
                self._shares.drop(partition, error)
        self.fetches.notify(partitions)

    def _on_advance(self, changed: TopicPartition) -> None:
        topic = self.topics.by_name.get(changed.topic)
        if topic is not None and changed.partition < len(topic.partitions):
            partition = topic.partitions[changed.partition]
            if not topic.is_internal:
                self.coordinators.background.has_producers = True
            if self._shares is not None:
                self._shares.on_advance(partition)
            if self.fetches.is_watched(partition):
                self.fetches.notify([partition])

    def _note_moved(self, partition: TopicPartition, directory_id: bytes) -> None:
        def assign() -> None:
            self.metadata.assign_directory(partition, directory_id)

        self._retries.run(f"record the new directory of {partition}", assign)

    def check_writable(self) -> None:
        """Raise `PolicyViolation` if the broker is read-only."""
        if self.metadata.is_read_only:
            raise refuse_change()

    def check_deletable(self, topic: str) -> None:
        """Raise `PolicyViolation` if no client may delete this topic or its records."""
        if topic == SCHEMAS_TOPIC and self.metadata.serves_registry:
            raise PolicyViolation(
                f"{topic} holds the schemas of this broker's registry. Without them, their ids would be given to other "
                "schemas, and old records would be decoded wrongly. To delete them anyway, restart the broker without "
                "its registry first, or call reset() on a test broker."
            )

    # -- records --------------------------------------------------------------------------------------------------

    def append(
        self,
        partition: Partition,
        records: memoryview,
        *,
        is_zstd_allowed: bool = True,
        inflate_limit: int | None = None,
        compressed: Future[ValidatedBatch] | None = None,
    ) -> Ticket:
        """Append one produced batch and return the ticket that acks=all waits for. Raises as `Partition.append`.

        `records` is stamped in place and not retained. Also raises `OutOfSpace`. A batch that `is_slow_to_validate`
        would stall all clients here, so `compress` it first, or use `append_in_steps`.
        """
        owes_retry = self.expected_retries.includes(partition, records)
        try:
            self.space.admit(partition.topic_partition, partition.config, len(records))
            if not partition.is_epoch_written:
                self.topics.prepare_first_append(partition)
            if owes_retry:
                self.expected_retries.check(partition, records, self.clock.wall_ms())
            ticket = partition.append(
                records,
                self.clock.wall_ms(),
                is_zstd_allowed=is_zstd_allowed,
                inflate_limit=inflate_limit,
                compressed=compressed,
            )
        except KafkaStorageError:
            self.expected_retries.expect_batch(partition, records)
            raise
        except RecordValidationFailed as error:
            self._refused_times.note(partition.topic_partition, error)
            raise
        if owes_retry:
            self.expected_retries.resolve(partition, records)
        return ticket

    def compress(self, partition: Partition, records: memoryview) -> Steps[Future[ValidatedBatch]]:
        """Validate a batch on a thread, and build a copy with the topic's codec. Returns that copy or the error.

        This can take seconds, so `records` must not be borrowed. Afterwards, check again that the partition may be
        written to, and pass the result to `append` without a yield.
        """
        compressed: Promise[Future[ValidatedBatch]] = Promise()

        def resume(outcome: Future[ValidatedBatch]) -> None:
            if not self.coordinators.is_closed:  # otherwise the clients are gone, and the logs are being closed
                compressed.resolve(outcome)

        validate = partial(validate_produced, records, partition.rules, self.clock.wall_ms())
        compressors = self._quick_compressors if partition.rules.has_default_level else self._slow_compressors
        compressors.submit(compressed, validate, resume)
        return (yield from compressed.wait())

    def append_in_steps(self, partition: Partition, records: memoryview) -> Steps[Ticket]:
        """Like `append`, but waits for `compress` if that is needed. It does not check a transaction."""
        if not is_slow_to_validate(records, partition.rules):
            return self.append(partition, records)
        compressed = yield from self.compress(partition, records)
        if self.partition(*partition.topic_partition) is not partition:
            raise UnknownTopicOrPartition("the topic was deleted while the records were being compressed")
        return self.append(partition, records, compressed=compressed)

    def append_together(
        self, partition: Partition, batches: Sequence[memoryview], *, inflate_limit: int | None = None
    ) -> Sequence[Ticket]:
        """Append a prefix of the batches with one write; see `Partition.append_together`."""
        if not partition.is_epoch_written or self.expected_retries.includes(partition, batches[0]):
            return ()  # a prefix has only one producer
        size_bytes = 0
        for batch in batches:
            size_bytes += len(batch)
        if not self.space.admit_without_asking(size_bytes):
            return ()
        return partition.append_together(batches, self.clock.wall_ms(), inflate_limit=inflate_limit)

    def wait_for_groups(self, partition: int) -> Steps[None]:
        """Wait for the group shard of a partition of the offsets topic, without which it cannot take a marker."""
        return self.coordinators.wait_for_groups(partition)

    def append_marker(self, partition: Partition, marker: TxnMarker, done: Callable[[KafkaError | None], None]) -> None:
        """Append a marker and call `done` when it is durable or lost. Raises if it is not appended.

        Use `participant.write_markers`, which also invalidates verification guards.
        """
        if self.coordinators.is_closed:
            raise NotLeaderOrFollower
        mirror = partition.mirror
        if mirror is not None:
            producer = partition.find_producer(marker.producer.producer_id)
            if producer is None or (producer.txn_first_offset == NO_OFFSET and not mirror.is_promoting):
                done(None)  # the transaction added this partition but could not write to it, and must still end
                return
            if marker.is_commit or not mirror.is_promoting:
                partition.check_not_mirrored()
        if not partition.is_epoch_written:
            self.topics.prepare_first_append(partition)
        topic, number = partition.topic_partition
        if topic == OFFSETS_TOPIC and number < self.groups.shards.partition_count:
            self.groups.end_transaction(number, marker, done)
            return
        ticket = partition.append_marker(marker)
        if ticket.is_durable:
            done(None)
        else:
            ticket.on_done(lambda: done(ticket.error))

    def delete_records(self, topic: str, number: int, before_offset: int) -> int:
        """Delete the records below an offset and return the new log start offset.

        Raises `InvalidTopicException` for internal topics, and as `partition`, `check_deletable` and
        `Partition.delete_records`.
        """
        partition = self.partition(topic, number)
        self.check_writable()
        check_not_internal(topic)
        self.check_deletable(topic)
        try:
            return partition.delete_records(before_offset)
        finally:  # a trim that is still pending may be in effect
            self.fetches.notify([partition])
