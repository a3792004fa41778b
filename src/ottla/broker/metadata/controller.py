"""The writer of `__cluster_metadata`: decide, append, replay.

A pure decision returns records, which are appended as one batch and replayed immediately, so that the next decision
sees them. The response waits for the ticket. Loading uses the same replay.

Startup calls `load`, `begin` and `register`, in that order.
"""

from __future__ import annotations

import logging
from collections.abc import Callable, Container, Iterable, Iterator, Mapping, Sequence
from typing import TYPE_CHECKING, Final, Protocol, TypeVar

from ottla.broker.metadata.auto_create import topic_to_create
from ottla.broker.metadata.control import kraft_version_level, quorum_voter
from ottla.broker.metadata.create_topics import (
    CreatedTopic,
    CreateTopicsResults,
    NewTopic,
    TopicPlacement,
    check_total,
    decide_create_topics,
    name_errors,
    partitions_of,
)
from ottla.broker.metadata.decision import Committed, Decision
from ottla.broker.metadata.features import KRAFT_VERSION
from ottla.broker.metadata.image import MetadataView, TopicImage
from ottla.broker.metadata.producer_ids import ProducerIdBlock, ProducerIds, decide_producer_id_block
from ottla.broker.metadata.quorum import QuorumImage
from ottla.broker.metadata.records import (
    AbortTransactionRecord,
    MetadataRecord,
    PartitionChangeRecord,
    encode_record,
)
from ottla.broker.metadata.refusal import MetadataRefused
from ottla.broker.metadata.registration import (
    BrokerIdentity,
    bootstrap_records,
    leadership_records,
    registration_record,
    unfence_record,
)
from ottla.broker.metadata.snapshot_timer import SnapshotTimer
from ottla.broker.metadata.state import MetadataState
from ottla.broker.read_only import refuse_change
from ottla.broker.runtime.time_slices import Steps, at_once
from ottla.clock import Clock, Timers
from ottla.config.broker_config import BrokerConfig
from ottla.config.current_config import CurrentConfig
from ottla.config.resource_type import ResourceType
from ottla.config.topic_settings import validate_topic_configs
from ottla.engine import Shard, StateRecord, StateStore, Ticket
from ottla.errors import KafkaError, KafkaStorageError
from ottla.model import METADATA_TOPIC, METADATA_TOPIC_ID, ZERO_TOPIC_ID, TopicId, TopicPartition, format_uuid
from ottla.protocol.primitives import DecodeError

if TYPE_CHECKING:
    from ottla.broker.metadata.alter_configs import AlterConfigsResults, ConfigAlteration
    from ottla.broker.metadata.create_partitions import CreatePartitionsResults, GrownTopic
    from ottla.broker.metadata.delete_topics import DeletedTopic, TopicReference
    from ottla.broker.metadata.reassign_partitions import Reassignment, ReassignmentResults
    from ottla.config.describe import ConfigEntry

_log = logging.getLogger(__name__)

MANY_PARTITIONS: Final = 128
"""A CreateTopics with more partitions plus topics is split, because creating their directories is slow."""
PARTITIONS_AT_ONCE: Final = 16
"""Partitions per batch of a split request, unless one topic has more."""
TOPICS_PER_STEP: Final = 256
TOPICS_AT_ONCE: Final = 8
"""Topics per batch of a large DeleteTopics."""

METADATA_SHARD: Final = Shard(METADATA_TOPIC, 0)

ResultT = TypeVar("ResultT")


class MetadataStore(StateStore, Protocol):
    """A state store that also reports the position and quorum state of the metadata log."""

    @property
    def next_offset(self) -> int: ...

    @property
    def leader_epoch(self) -> int: ...

    @property
    def high_watermark(self) -> int: ...

    @property
    def kraft_version(self) -> bytes | None:
        """The value of the log's KRaftVersionRecord."""

    @property
    def voters(self) -> bytes | None:
        """The value of the log's VotersRecord."""

    @property
    def record_bytes_since_snapshot(self) -> int: ...

    def has_room(self) -> bool:
        """Return False if only the disk space reserved for deletions and config changes is left."""

    def become_leader(self) -> int:
        """Begin a new epoch and return it. Everything must have been loaded."""


class TopicsListener(Protocol):
    """Is notified of topic changes after replay and before the response."""

    def on_topics_changed(
        self, created: Sequence[TopicImage], deleted: Sequence[TopicImage], reconfigured: Sequence[TopicImage]
    ) -> None:
        """`created` has new and grown topics; `deleted` has the last image of each deleted topic."""


class MetadataController:
    """The only writer of the cluster's metadata. Other code reads `view`."""

    def __init__(
        self,
        store: MetadataStore,
        identity: BrokerIdentity,
        config: BrokerConfig,
        *,
        random_uuid: Callable[[], bytes],
    ) -> None:
        """`random_uuid` returns a new random UUID as 16 bytes."""
        self._store = store
        self._identity = identity
        self.settings = CurrentConfig(config)
        """This broker's effective settings, including dynamic ones."""
        self._random_uuid = random_uuid
        self._max_record_bytes = config.integer("metadata.log.max.record.bytes.between.snapshots")
        self._state = MetadataState(identity.cluster_id, identity.node_id)
        self._epoch = 0
        self._broker_epoch = -1
        self._listener: TopicsListener | None = None
        self._producer_ids = ProducerIds(self._next_producer_id_block)
        self._producer_ids_ticket: Ticket | None = None
        self._snapshot_timer: SnapshotTimer | None = None
        self.is_read_only = False
        """Whether changes requested by clients are rejected. The broker's own records are still appended."""

    @property
    def view(self) -> MetadataView:
        """A live view of the metadata."""
        return self._state

    @property
    def broker_epoch(self) -> int:
        """The epoch of this broker's registration, -1 before `register`."""
        return self._broker_epoch

    @property
    def features(self) -> Mapping[str, int]:
        """Finalized feature levels by name, including kraft.version."""
        level = self.kraft_version
        return {**self._state.features, KRAFT_VERSION: level} if level else self._state.features

    @property
    def features_epoch(self) -> int:
        """The last metadata offset, which increases with every feature change."""
        return self._store.next_offset - 1

    @property
    def kraft_version(self) -> int:
        """The level of kraft.version, from the log's control records."""
        return kraft_version_level(self._store.kraft_version)

    @property
    def quorum(self) -> QuorumImage:
        """The quorum's voter, leader and offsets."""
        node_id, store = self._identity.node_id, self._store
        voter = quorum_voter(store.voters, node_id, self._identity.directory_id)
        return QuorumImage(node_id, store.leader_epoch, store.high_watermark, store.next_offset, voter)

    def listen(self, listener: TopicsListener) -> None:
        """Set the listener for topic changes."""
        self._listener = listener

    # -- startup --

    def load(self) -> None:
        """Replay the stored metadata without writing. Raises `MetadataRefused` or `KafkaStorageError`."""
        for batch in self._store.load(METADATA_SHARD):
            for offset, record in enumerate(batch.records, batch.base_offset):
                if record.value is None:
                    raise MetadataRefused(f"the metadata record at offset {offset} is empty")
                try:
                    self._state.replay(record.value)
                except DecodeError as error:
                    raise MetadataRefused(f"the metadata record at offset {offset} is corrupt: {error}") from error
        self._state.take_changes()
        self._apply_settings()

    def begin(self) -> None:
        """Begin a new epoch, bootstrap a new cluster, and abort an incomplete metadata transaction."""
        is_new_cluster = self._store.next_offset == 0
        self._epoch = self._store.become_leader()
        if is_new_cluster:
            self._append(bootstrap_records(self._state.features))
        if self._state.is_in_transaction:
            self._append([AbortTransactionRecord(reason="the controller stopped during the transaction")])
        self._state.raise_leader_epochs()

    def register(self, identity: BrokerIdentity) -> None:
        """Register and unfence this broker with the listeners in `identity`."""
        self._identity = identity
        self._broker_epoch = self._store.next_offset
        self._append([registration_record(identity, broker_epoch=self._broker_epoch)])
        self._append([unfence_record(identity.node_id, broker_epoch=self._broker_epoch)])

    def watch_snapshot_age(self, timers: Timers, clock: Clock) -> None:
        """Start writing snapshots by age, if configured."""
        interval_ms = self.settings.layers.broker.integer("metadata.log.max.snapshot.interval.ms")
        if interval_ms > 0:
            self._snapshot_timer = SnapshotTimer(timers, clock, interval_ms, self._try_snapshot)
            if self._store.record_bytes_since_snapshot:
                self._snapshot_timer.note_append()

    # -- changes; most decisions are imported on first use to keep startup short --

    def create_topics(
        self, topics: Sequence[NewTopic], *, validate_only: bool = False
    ) -> Committed[CreateTopicsResults]:
        """Create topics. Raises `PolicyViolation` if the request has too many partitions."""
        return self.commit(self._decide_new_topics(topics), validate_only=validate_only, needs_space=True)

    def create_topics_in_steps(
        self, topics: Sequence[NewTopic], *, validate_only: bool = False
    ) -> Steps[Committed[CreateTopicsResults]]:
        """Like `create_topics`, but split a large request into several batches.

        Errors after the first batch are reported per topic. The ticket is that of the last batch.
        """
        placement = self._placement()
        total = 0
        for number, topic in enumerate(topics, 1):
            total += partitions_of(topic, placement)
            if number % TOPICS_PER_STEP == 0:
                yield
        check_total(total)
        if max(total, 0) + len(topics) <= MANY_PARTITIONS:
            return self.create_topics(topics, validate_only=validate_only)
        errors = yield from name_errors(self._state, topics)
        results: dict[str, CreatedTopic | KafkaError] = {}
        ticket: Ticket | None = None
        chunk: list[NewTopic] = []
        left = PARTITIONS_AT_ONCE
        valid = [topic for topic in topics if errors[topic.name] is None]
        companions = {topic.name for topic in valid}
        for number, topic in enumerate(valid, 1):
            chunk.append(topic)
            left -= 1 + max(partitions_of(topic, placement), 0)
            if left > 0 and number < len(valid):
                continue
            try:
                decision = self._decide_new_topics(chunk, companions)
                committed = self.commit(decision, validate_only=validate_only, needs_space=True)
            except KafkaError as error:
                if ticket is None:
                    raise
                results.update((one.name, error) for one in chunk)
            else:
                results.update(committed.answer)
                ticket = committed.ticket or ticket
            chunk, left = [], PARTITIONS_AT_ONCE
            yield
        return Committed({name: error or results[name] for name, error in errors.items()}, ticket)

    def _placement(self) -> TopicPlacement:
        settings = self.settings.values
        return TopicPlacement(
            settings.num_partitions,
            settings.default_replication_factor,
            self._identity.directory_id,
            settings.is_closed,
        )

    def _decide_new_topics(
        self, topics: Sequence[NewTopic], companions: Container[str] = ()
    ) -> Decision[CreateTopicsResults]:
        return decide_create_topics(
            self._state,
            topics,
            self._placement(),
            check_configs=validate_topic_configs,
            new_topic_id=self._new_topic_id,
            companions=companions,
        )

    def auto_create_topics(self, names: Iterable[str]) -> Committed[CreateTopicsResults]:
        """Create missing topics with the configured defaults. Errors are reported per topic."""
        return at_once(self.auto_create_topics_in_steps(names))

    def auto_create_topics_in_steps(self, names: Iterable[str]) -> Steps[Committed[CreateTopicsResults]]:
        """Like `auto_create_topics`, in steps."""
        topics = []
        for name in dict.fromkeys(names):
            topics.append(topic_to_create(name, self.settings.values))
            if len(topics) % TOPICS_PER_STEP == 0:
                yield
        try:
            return (yield from self.create_topics_in_steps(topics))
        except KafkaError as error:
            return Committed({topic.name: error for topic in topics}, None)

    def create_internal_topic(self, name: str) -> Committed[CreateTopicsResults]:
        """Create an internal topic. An error is returned in the result."""
        decision = self._decide_new_topics([topic_to_create(name, self.settings.values)])
        try:
            return self._commit(decision, needs_space=True)
        except KafkaError as error:
            return Committed({name: error}, None)

    def describe_topic_configs(self, overrides: Mapping[str, str]) -> list[ConfigEntry]:
        """Return the configs, with their sources, of a new topic with these overrides."""
        from ottla.config.describe import describe_new_topic

        return describe_new_topic(self.settings.layers, overrides)

    def delete_topics(self, references: Sequence[TopicReference]) -> Committed[list[DeletedTopic]]:
        """Delete topics by name or id."""
        from ottla.broker.metadata.delete_topics import decide_delete_topics

        return self.commit(decide_delete_topics(self._state, references))

    def delete_topics_in_steps(self, references: Sequence[TopicReference]) -> Steps[Committed[list[DeletedTopic]]]:
        """Like `delete_topics`, but split a large request into several batches.

        Errors after the first batch are reported per topic. The ticket is that of the last batch.
        """
        from ottla.broker.metadata.delete_topics import DeletedTopic, decide_each, deduplicate

        if len(references) <= TOPICS_AT_ONCE:
            return self.delete_topics(references)
        requested = yield from deduplicate(self._state, references)
        results: list[DeletedTopic] = []
        ticket: Ticket | None = None
        for start in range(0, len(requested), TOPICS_AT_ONCE):
            chunk = requested[start : start + TOPICS_AT_ONCE]
            try:
                committed = self.commit(decide_each(self._state, chunk))
            except KafkaError as error:
                if ticket is None:
                    raise
                results += [DeletedTopic(one.name, one.topic_id, rejection or error) for one, rejection in chunk]
            else:
                results += committed.answer
                ticket = committed.ticket or ticket
            yield
        return Committed(results, ticket)

    def create_partitions(
        self, topics: Sequence[GrownTopic], *, validate_only: bool = False
    ) -> Committed[CreatePartitionsResults]:
        """Add partitions to topics. Raises `PolicyViolation` if the request has too many."""
        from ottla.broker.metadata.create_partitions import decide_create_partitions

        decision = decide_create_partitions(
            self._state,
            topics,
            directory_id=self._identity.directory_id,
            is_closed=self.settings.values.is_closed,
        )
        return self.commit(decision, validate_only=validate_only, needs_space=True)

    def alter_configs(
        self, alterations: Sequence[ConfigAlteration], *, validate_only: bool = False
    ) -> Committed[AlterConfigsResults]:
        """Change settings of topics, brokers, groups and client metrics."""
        from ottla.broker.metadata.alter_configs import decide_alter_configs

        decision = decide_alter_configs(self._state, alterations, self.settings.values)
        return self.commit(decision, validate_only=validate_only)

    def reassign_partitions(
        self, reassignments: Sequence[Reassignment], *, allow_replication_factor_change: bool
    ) -> Committed[ReassignmentResults]:
        """Change partitions' replicas, first recording any leader epoch that was raised only in memory."""
        from ottla.broker.metadata.reassign_partitions import decide_reassignments

        decision = decide_reassignments(
            self._state,
            reassignments,
            allow_replication_factor_change=allow_replication_factor_change,
            is_closed=self.settings.values.is_closed,
        )
        if decision.records and self.is_read_only:
            raise refuse_change()
        for record in decision.records:
            assert isinstance(record, PartitionChangeRecord), "replicas are changed partition by partition"
            self.write_leader_epoch(TopicId(record.topic_id), record.partition_id)
        return self.commit(decision)

    def assign_directory(self, partition: TopicPartition, directory_id: bytes) -> Committed[None]:
        """Record that a log moved to another log directory. Raises `KafkaStorageError`."""
        from ottla.broker.metadata.assign_directory import decide_assign_directory

        decision = decide_assign_directory(self._state, partition, directory_id)
        for record in decision.records:
            assert isinstance(record, PartitionChangeRecord), "a directory is changed by partition"
            self.write_leader_epoch(TopicId(record.topic_id), record.partition_id)
        return self.commit(decision)

    def next_producer_id(self) -> Committed[int]:
        """Allocate a producer id, with the ticket of its block if that is not durable yet."""
        producer_id = self._producer_ids.next_id()
        ticket = self._producer_ids_ticket
        if ticket is not None and ticket.is_durable:
            self._producer_ids_ticket = ticket = None
        return Committed(producer_id, ticket)

    def write_leader_epoch(self, topic_id: TopicId, partition: int) -> Ticket | None:
        """Record the leader epoch raised at startup; call this before the partition's first append.

        Returns None if it is already recorded.
        """
        if not self._state.has_unwritten_epoch(topic_id, partition):
            return None
        recorded = self._state.recorded_partition(topic_id, partition)
        assert recorded is not None, "a raised epoch belongs to a partition"
        return self._append(leadership_records(topic_id, recorded, self._identity.node_id), needs_space=True)

    # -- append and replay ----------------------------------------------------------------------------------------

    def commit(
        self, decision: Decision[ResultT], *, validate_only: bool = False, needs_space: bool = False
    ) -> Committed[ResultT]:
        """Append and replay a decision made on the current `view`, unless `validate_only`.

        A change that `needs_space`, such as a new topic, fails on a full disk, which preserves the reserve for
        deletions. Raises `KafkaStorageError`, or `PolicyViolation` in read-only mode.
        """
        if validate_only or not decision.records:
            return Committed(decision.answer, None)
        if self.is_read_only:
            raise refuse_change()
        return self._commit(decision, needs_space=needs_space)

    def _commit(self, decision: Decision[ResultT], *, needs_space: bool = False) -> Committed[ResultT]:
        ticket = self._append(decision.records, needs_space=needs_space) if decision.records else None
        return Committed(decision.answer, ticket)

    def _append(self, records: Sequence[MetadataRecord], *, needs_space: bool = False) -> Ticket:
        if needs_space and not self._store.has_room():
            raise KafkaStorageError("The disk is full: only topic deletions and config changes are accepted.")
        version = self._state.metadata_version
        values = [encode_record(record, version) for record in records]
        ticket = self._store.append(METADATA_SHARD, [StateRecord(None, value) for value in values], self._epoch)
        for value in values:
            self._state.replay(value)
        self._notify_listener()
        if self._snapshot_timer is not None:
            self._snapshot_timer.note_append()
        if self._store.record_bytes_since_snapshot >= self._max_record_bytes:
            self._try_snapshot()
        return ticket

    def _notify_listener(self) -> None:
        changes = self._state.take_changes()
        if changes.reconfigures_all:
            self._apply_settings()
        if self._listener is None:
            return
        touched = self._state.topic_names() if changes.reconfigures_all else changes.reconfigured
        created = self._images(changes.created)
        reconfigured = self._images(name for name in touched if name not in changes.created)
        if created or changes.deleted or reconfigured:
            self._listener.on_topics_changed(created, changes.deleted, reconfigured)

    def _apply_settings(self) -> None:
        self.settings.change(
            self._state.configs(ResourceType.BROKER, str(self._identity.node_id)),
            self._state.configs(ResourceType.BROKER, ""),
        )

    def _images(self, names: Iterable[str]) -> list[TopicImage]:
        return [topic for name in list(names) if (topic := self._state.topic(name)) is not None]

    def _try_snapshot(self) -> None:
        try:
            self.snapshot()
        except OSError:  # the log still has the records; the next change or timer retries
            _log.exception("the metadata snapshot cannot be written")

    def snapshot(self) -> None:
        """Write a snapshot, so that earlier records can be deleted."""
        self._store.snapshot(METADATA_SHARD, self._snapshot_records())
        if self._snapshot_timer is not None:
            self._snapshot_timer.note_snapshot()

    def _snapshot_records(self) -> Iterator[StateRecord]:
        return (StateRecord(None, value) for value in self._state.snapshot_records())

    # -- ids ------------------------------------------------------------------------------------------------------

    def _new_topic_id(self) -> TopicId:
        """Return an unused, unreserved random id whose text form does not start with a dash."""
        while True:
            topic_id = TopicId(self._random_uuid())
            is_taken = topic_id in (ZERO_TOPIC_ID, METADATA_TOPIC_ID) or self._state.topic_by_id(topic_id) is not None
            if not is_taken and not format_uuid(topic_id).startswith("-"):
                return topic_id

    def _next_producer_id_block(self) -> ProducerIdBlock:
        decision = decide_producer_id_block(self._state, broker_epoch=self._broker_epoch)
        committed = self._commit(decision, needs_space=True)
        self._producer_ids_ticket = committed.ticket
        return committed.answer
