"""The controller of a single broker, the only writer of its `__cluster_metadata` log.

A decision's records are appended as one batch and replayed immediately, so that the next decision sees them. The
response waits for the ticket. Startup calls `load`, `begin` and `register`, in that order.
"""

import logging
from collections.abc import Callable, Iterator, Sequence
from functools import partial
from itertools import chain, islice
from typing import Final, Protocol

from ottla.common.clock import Clock, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.health.health import Problem, ProblemKind
from ottla.errors import KafkaStorageError
from ottla.model import METADATA_TOPIC, TopicId, TopicPartition
from ottla.server.broker.metadata.control import kraft_version_level, quorum_voter
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.decision import Committed, Decide
from ottla.server.broker.metadata.features import ELIGIBLE_LEADER_REPLICAS
from ottla.server.broker.metadata.quorum import QuorumImage
from ottla.server.broker.metadata.records import (
    AbortTransactionRecord,
    MetadataRecord,
    PartitionChangeRecord,
    ProducerIdsRecord,
    RemoveTopicRecord,
    encode_record,
)
from ottla.server.broker.metadata.refusal import MetadataRefused
from ottla.server.broker.metadata.registration import (
    BrokerIdentity,
    bootstrap_records,
    leadership_records,
    registration_record,
    resignation_record,
    unfence_record,
)
from ottla.server.broker.metadata.snapshot_timer import SnapshotTimer
from ottla.server.broker.metadata.state import MetadataState
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.storage_interface import Shard, StateRecord, StateStore, Ticket

_log = logging.getLogger(__name__)

DISK_FULL: Final = "The disk is full: only topic deletions and config changes are accepted."
SNAPSHOT_RECORDS_PER_STEP: Final = 250
MAX_SNAPSHOT_RESTARTS: Final = 20
METADATA_SHARD: Final = Shard(METADATA_TOPIC, 0)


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

    def has_space(self) -> bool:
        """Return False if only the disk space reserved for deletions and config changes is left."""

    def sync(self) -> None:
        """Make all appends durable before returning. Raises `KafkaStorageError`."""

    def become_leader(self) -> int:
        """Begin a new epoch and return it. Everything must have been loaded."""


class LocalController(MetadataController):
    """A controller whose changes never wait or conflict."""

    changes_wait = False

    def __init__(
        self,
        store: MetadataStore,
        identity: BrokerIdentity,
        config: BrokerConfig,
        *,
        random_uuid: Callable[[], bytes],
    ) -> None:
        super().__init__(
            MetadataState(identity.cluster_id, identity.node_id), identity, config, random_uuid=random_uuid
        )
        self._store = store
        self._max_record_bytes = config.integer("metadata.log.max.record.bytes.between.snapshots")
        self._epoch = 0
        self._lacks_space = False
        self._last_ticket: Ticket | None = None
        self._deletion_ticket: Ticket | None = None
        self._snapshot_problem: Problem | None = None
        self._snapshot_timer: SnapshotTimer | None = None
        self._call_soon: Callable[[Callable[[], None]], object] | None = None
        self._is_encoding = False

    @property
    def state(self) -> MetadataState:
        """The complete state, for offline tools."""
        return self._state

    @property
    def features_epoch(self) -> int:
        return self._store.next_offset - 1

    @property
    def kraft_version(self) -> int:
        return kraft_version_level(self._store.kraft_version)

    @property
    def quorum(self) -> QuorumImage:
        node_id, store = self._identity.node_id, self._store
        voter = quorum_voter(store.voters, node_id, self._identity.directory_id)
        return QuorumImage(node_id, store.leader_epoch, store.high_watermark, store.next_offset, voter)

    # -- startup --

    def load(self) -> None:
        """Replay the stored metadata without writing. Raises `MetadataRefused` or `KafkaStorageError`."""
        for batch in self._store.load(METADATA_SHARD):
            for offset, record in enumerate(batch.records, batch.base_offset):
                if record.value is None:
                    raise MetadataRefused(f"the metadata record at offset {offset} is empty")
                self._replay_stored(offset, record.value)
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

    def register(self, identity: BrokerIdentity, skipped_producer_ids: int = 0) -> None:
        """Register and unfence this broker with the listeners in `identity`."""
        self._identity = identity
        self._broker_epoch = self._store.next_offset
        records: list[MetadataRecord] = [registration_record(identity, broker_epoch=self._broker_epoch)]
        if skipped_producer_ids:  # in the same batch, because the next start measures its skip from this one
            next_id = self._state.next_producer_id + skipped_producer_ids
            records.append(
                ProducerIdsRecord(broker_id=identity.node_id, broker_epoch=self._broker_epoch, next_producer_id=next_id)
            )
        self._append(records)
        self._append([unfence_record(identity.node_id, broker_epoch=self._broker_epoch)])

    def watch_snapshot_age(self, timers: Timers, clock: Clock) -> None:
        """Start writing snapshots by age, if configured, and encoding large ones in steps."""
        self._call_soon = lambda callback: timers.call_at(clock.monotonic(), callback)
        interval_ms = self.settings.layers.broker.integer("metadata.log.max.snapshot.interval.ms")
        if interval_ms > 0:
            self._snapshot_timer = SnapshotTimer(timers, clock, interval_ms, self._try_snapshot)
            if self._store.record_bytes_since_snapshot:
                self._snapshot_timer.note_append()

    # -- append and replay --

    def _submit[ResultT](self, decide: Decide[ResultT], *, needs_space: bool) -> Steps[Committed[ResultT]]:
        yield from ()
        records, result = decide()
        for record in records:
            if isinstance(record, PartitionChangeRecord):
                self.write_leader_epoch(TopicId(record.topic_id), record.partition_id)
        if records:
            return Committed(result, self._append(records, needs_space=needs_space))
        last = self._last_ticket  # a result such as "the topic exists" must not reveal what a crash could undo
        return Committed(result, None if last is None or last.is_durable else last)

    def write_leader_epoch(self, topic_id: TopicId, partition: int) -> Ticket | None:
        if not self._state.has_unwritten_epoch(topic_id, partition):
            return None
        recorded = self._state.recorded_partition(topic_id, partition)
        assert recorded is not None, "a raised epoch belongs to a partition"
        return self._append(leadership_records(topic_id, recorded, self._identity.node_id), needs_space=True)

    def persist_deletions(self) -> None:
        if self._deletion_ticket is not None and not self._deletion_ticket.is_durable:
            self._store.sync()
        self._deletion_ticket = None

    def resign(self, topic_id: TopicId, partition: int) -> None:
        """Record at shutdown that a partition has no leader. Raises `KafkaStorageError`."""
        self.write_leader_epoch(topic_id, partition)
        uses_elr = ELIGIBLE_LEADER_REPLICAS in self._state.features
        self._append([resignation_record(topic_id, partition, self._identity.node_id, uses_elr=uses_elr)])

    def _append(self, records: Sequence[MetadataRecord], *, needs_space: bool = False) -> Ticket:
        if needs_space and not self._store.has_space():
            self._lacks_space = True
            raise KafkaStorageError(DISK_FULL)
        version = self._state.metadata_version
        values = [encode_record(record, version) for record in records]
        ticket = self._store.append(METADATA_SHARD, [StateRecord(None, value) for value in values], self._epoch)
        self._last_ticket = ticket
        if any(isinstance(record, RemoveTopicRecord) for record in records):
            self._deletion_ticket = ticket
        for value in values:
            self._state.replay(value)
        self._notify_listener()
        if self._snapshot_timer is not None:
            self._snapshot_timer.note_append()
        if self._store.record_bytes_since_snapshot >= self._max_record_bytes:
            self._try_snapshot()
        return ticket

    def _try_snapshot(self) -> None:
        if not self._is_encoding:
            self._encode_snapshot(self._snapshot_records(), [], self._store.next_offset, 0)

    def _encode_snapshot(
        self, rest: Iterator[StateRecord], records: list[StateRecord], offset: int, restarts: int
    ) -> None:
        """Encode one step of the state as of `offset`. A change starts it again; after too many, it does not pause."""
        self._is_encoding = False
        if offset != self._store.next_offset:
            rest, records, offset, restarts = self._snapshot_records(), [], self._store.next_offset, restarts + 1
        step = list(islice(rest, SNAPSHOT_RECORDS_PER_STEP))
        records += step
        if self._call_soon is not None and len(step) == SNAPSHOT_RECORDS_PER_STEP and restarts < MAX_SNAPSHOT_RESTARTS:
            self._is_encoding = True
            self._call_soon(partial(self._encode_snapshot, rest, records, offset, restarts))
            return
        try:
            self._write_snapshot(chain(records, rest))
        except OSError as error:  # the log still has the records; the next change or timer retries
            message = f"the metadata snapshot cannot be written: {error}"
            if self._snapshot_problem is None:
                _log.error("%s", message)
            self._snapshot_problem = Problem(ProblemKind.METADATA, "snapshot", message)

    def problems(self) -> list[Problem]:
        """A check for `Health`."""
        problems = [] if self._snapshot_problem is None else [self._snapshot_problem]
        self._lacks_space = self._lacks_space and not self._store.has_space()
        if self._lacks_space:  # new producers and each partition's first write after startup fail too
            problems.append(Problem(ProblemKind.METADATA, TopicPartition(*METADATA_SHARD), DISK_FULL, is_outage=True))
        return problems

    def snapshot(self) -> None:
        """Write a snapshot, so that earlier records can be deleted."""
        self._write_snapshot(self._snapshot_records())

    def _write_snapshot(self, records: Iterator[StateRecord]) -> None:
        self._store.snapshot(METADATA_SHARD, records)
        self._snapshot_problem = None
        if self._snapshot_timer is not None:
            self._snapshot_timer.note_snapshot()

    def _snapshot_records(self) -> Iterator[StateRecord]:
        return (StateRecord(None, value) for value in self._state.snapshot_records())
