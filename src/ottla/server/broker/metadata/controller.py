"""Changes to the cluster's metadata. Each is a pure decision function, whose records are stored and replayed.

Changes are `Steps`, because in a cluster they wait for the database. `LocalController` stores the records of a single
broker, and `cluster.control.controller` those of a cluster.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Container, Iterable, Mapping, Sequence
from functools import partial
from typing import Final, Protocol

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.current_config import CurrentConfig
from ottla.common.config.resource_type import ResourceType
from ottla.common.config.topic_settings import validate_topic_configs
from ottla.common.protocol.primitives import DecodeError
from ottla.errors import KafkaError, PolicyViolation
from ottla.model import METADATA_TOPIC_ID, SCHEMAS_TOPIC, ZERO_TOPIC_ID, TopicId, TopicPartition, format_uuid
from ottla.server.broker.metadata.auto_create import topic_to_create
from ottla.server.broker.metadata.create_topics import (
    CreateTopicsResults,
    TopicCreation,
    TopicPlacement,
    TopicSpec,
    check_total,
    decide_create_topics,
    name_errors,
    partitions_of,
)
from ottla.server.broker.metadata.decision import Committed, Decide, Decision
from ottla.server.broker.metadata.features import KRAFT_VERSION
from ottla.server.broker.metadata.image import MetadataView, TopicImage
from ottla.server.broker.metadata.producer_ids import (
    ProducerIdBlock,
    ProducerIds,
    decide_producer_id_block,
    decide_producer_id_range,
)
from ottla.server.broker.metadata.quorum import QuorumImage
from ottla.server.broker.metadata.refusal import MetadataRefused
from ottla.server.broker.metadata.registration import (
    BrokerIdentity,
)
from ottla.server.broker.metadata.restore_mark import decide_schema_id_gap, read_restore_mark
from ottla.server.broker.metadata.state import MetadataState, TopicChanges
from ottla.server.broker.read_only import refuse_change
from ottla.server.broker.runtime.time_slices import Steps, run_to_completion
from ottla.server.storage_interface import Ticket
lazy from ottla.common.config.describe import DescribedSetting, describe_new_topic
lazy from ottla.server.broker.metadata.alter_configs import AlterConfigsResults, ConfigAlteration, decide_alter_configs
lazy from ottla.server.broker.metadata.assign_directory import decide_assign_directory
lazy from ottla.server.broker.metadata.change_mirrors import MirrorChange, decide_mirror_changes
lazy from ottla.server.broker.metadata.copied_access import decide_copied_access
lazy from ottla.server.broker.metadata.create_partitions import (
    CreatePartitionsResults,
    GrownTopic,
    decide_create_partitions,
)
lazy from ottla.server.broker.metadata.delete_topics import (
    DeletedTopic,
    TopicReference,
    decide_delete_topics,
    decide_each,
    deduplicate,
    find_topic,
)
lazy from ottla.server.broker.metadata.reassign_partitions import (
    ReassignmentResults,
    RequestedReassignment,
    decide_reassignments,
)

MANY_PARTITIONS: Final = 128
"""A CreateTopics with more partitions plus topics is split, because creating their directories is slow."""
PARTITIONS_PER_BATCH: Final = 16
"""Partitions per batch of a split request, unless one topic has more."""
TOPICS_PER_STEP: Final = 256
DELETIONS_PER_BATCH: Final = 8
"""Topics per batch of a large DeleteTopics; fewer if they have `MANY_PARTITIONS` together."""


class TopicsListener(Protocol):
    """Is notified of topic changes after replay and before the response."""

    def on_topics_changed(
        self, created: Sequence[TopicImage], deleted: Sequence[TopicImage], reconfigured: Sequence[TopicImage]
    ) -> None:
        """`created` has new and grown topics; `deleted` has the last image of each deleted topic."""


class MetadataController(ABC):
    """This broker's only writer of metadata. Other code reads `view`."""

    changes_wait = True

    def __init__(
        self,
        state: MetadataState,
        identity: BrokerIdentity,
        config: BrokerConfig,
        *,
        random_uuid: Callable[[], bytes],
    ) -> None:
        """`random_uuid` returns a new random UUID as 16 bytes."""
        self._state = state
        self._identity = identity
        self.settings = CurrentConfig(config)
        """This broker's effective settings, including dynamic ones."""
        self._random_uuid = random_uuid
        self._broker_epoch = -1
        self._listener: TopicsListener | None = None
        self._producer_ids = ProducerIds()
        self._producer_ids_ticket: Ticket | None = None
        self.is_read_only = False
        """Whether changes requested by clients are rejected. The broker's own records are still appended."""
        self.serves_registry = bool(config.text("ottla.registry.address"))
        """Whether the registry's topic is protected from clients. A test broker sets it when its registry starts."""

    @property
    def view(self) -> MetadataView:
        """A live view of the metadata."""
        return self._state

    @property
    def broker_epoch(self) -> int:
        """The epoch of this broker's registration, -1 before it has registered."""
        return self._broker_epoch

    @property
    def features(self) -> Mapping[str, int]:
        """Finalized feature levels by name, including kraft.version."""
        level = self.kraft_version
        return {**self._state.features, KRAFT_VERSION: level} if level else self._state.features

    @property
    @abstractmethod
    def features_epoch(self) -> int:
        """The last metadata offset, which increases with every feature change."""

    @property
    @abstractmethod
    def kraft_version(self) -> int:
        """The level of kraft.version, from the log's control records."""

    @property
    @abstractmethod
    def quorum(self) -> QuorumImage:
        """The quorum's voter, leader and offsets."""

    def listen(self, listener: TopicsListener) -> None:
        """Set the listener for topic changes."""
        self._listener = listener

    # -- changes; most decisions are imported on first use to keep startup short --

    def change[ResultT](
        self, decide: Decide[ResultT], *, validate_only: bool = False, needs_space: bool = False
    ) -> Steps[Committed[ResultT]]:
        """Decide on the latest metadata, then store and replay the records unless `validate_only`.

        A change that `needs_space`, such as a new topic, fails on a full disk, which preserves the reserve for
        deletions.

        Raises:
            KafkaError: What `decide` raises; `KafkaStorageError`; `PolicyViolation` in read-only mode; in a cluster
                `RequestTimedOut`, after which the change may still take effect.
        """

        def decide_if_allowed() -> Decision[ResultT]:
            decision = decide()
            if validate_only:
                return Decision((), decision.result)
            if decision.records and self.is_read_only:
                raise refuse_change()
            return decision

        committed = yield from self._submit(decide_if_allowed, needs_space=needs_space)
        return Committed(committed.result, None) if validate_only else committed

    @abstractmethod
    def _submit[ResultT](self, decide: Decide[ResultT], *, needs_space: bool) -> Steps[Committed[ResultT]]:
        """Store and replay the records of a decision."""

    def create_topics_in_steps(
        self, topics: Sequence[TopicSpec], *, validate_only: bool = False
    ) -> Steps[Committed[CreateTopicsResults]]:
        """Create topics, in several batches if there are many. Raises `PolicyViolation` for too many partitions.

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
            decide = partial(self._decide_new_topics, topics)
            return (yield from self.change(decide, validate_only=validate_only, needs_space=True))
        errors = yield from name_errors(self._state, topics)
        results: dict[str, TopicCreation | KafkaError] = {}
        ticket: Ticket | None = None
        chunk: list[TopicSpec] = []
        left = PARTITIONS_PER_BATCH
        valid = [topic for topic in topics if errors[topic.name] is None]
        if not valid:  # a rejection must also wait for the earlier changes that it reveals
            ticket = (yield from self.change(lambda: Decision((), None), validate_only=validate_only)).ticket
        companions = {topic.name for topic in valid}
        for number, topic in enumerate(valid, 1):
            chunk.append(topic)
            left -= 1 + max(partitions_of(topic, placement), 0)
            if left > 0 and number < len(valid):
                continue
            try:
                decide = partial(self._decide_new_topics, chunk, companions)
                committed = yield from self.change(decide, validate_only=validate_only, needs_space=True)
            except KafkaError as error:
                if all(isinstance(result, KafkaError) for result in results.values()):
                    raise
                results.update((one.name, error) for one in chunk)
            else:
                results.update(committed.result)
                ticket = committed.ticket or ticket
            chunk, left = [], PARTITIONS_PER_BATCH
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
        self, topics: Sequence[TopicSpec], companions: Container[str] = ()
    ) -> Decision[CreateTopicsResults]:
        return decide_create_topics(
            self._state,
            topics,
            self._placement(),
            check_configs=self._check_new_topic_configs,
            new_topic_id=self._new_topic_id,
            companions=companions,
        )

    def _check_new_topic_configs(self, name: str, configs: Mapping[str, str]) -> None:
        validate_topic_configs(configs)
        self._check_policy(name, configs)

    def _check_policy(self, name: str, configs: Mapping[str, str]) -> None:
        if name != SCHEMAS_TOPIC or not self.serves_registry:
            return
        config = self.settings.log_config(configs)
        if "delete" in config.cleanup_policy and not config.ottla_mirror:  # a mirror takes its source's settings
            raise PolicyViolation(
                f"{name} holds the schemas of this broker's registry, so its cleanup.policy must not include delete. "
                "Set cleanup.policy=compact in the same request, or leave this topic out."
            )

    def auto_create_topics_in_steps(self, names: Iterable[str]) -> Steps[Committed[CreateTopicsResults]]:
        """Create missing topics with the configured defaults. Errors are reported per topic."""
        topics = []
        for name in dict.fromkeys(names):
            topics.append(topic_to_create(name, self.settings.values))
            if len(topics) % TOPICS_PER_STEP == 0:
                yield
        try:
            return (yield from self.create_topics_in_steps(topics))
        except KafkaError as error:
            return Committed({topic.name: error for topic in topics}, None)

    def create_internal_topic(self, name: str) -> Steps[Committed[CreateTopicsResults]]:
        """Create an internal topic. An error is returned in the result."""
        decide = partial(self._decide_new_topics, [topic_to_create(name, self.settings.values)])
        try:
            return (yield from self._submit(decide, needs_space=True))
        except KafkaError as error:
            return Committed({name: error}, None)

    def describe_topic_configs(self, overrides: Mapping[str, str]) -> list[DescribedSetting]:
        """Return the configs, with their sources, of a new topic with these overrides."""
        return describe_new_topic(self.settings.layers, overrides)

    def delete_topics_in_steps(self, references: Sequence[TopicReference]) -> Steps[Committed[list[DeletedTopic]]]:
        """Delete topics by name or id, in several batches if there are many.

        Errors after the first batch are reported per topic. The ticket is that of the last batch.
        """
        if len(references) <= self._deletions_in_batch(references[:DELETIONS_PER_BATCH]):
            return (yield from self.change(partial(decide_delete_topics, self._state, references)))
        requested = yield from deduplicate(self._state, references)
        results: list[DeletedTopic] = []
        ticket: Ticket | None = None
        while chunk := requested[len(results) : len(results) + DELETIONS_PER_BATCH]:
            del chunk[self._deletions_in_batch([reference for reference, _ in chunk]) :]
            try:
                committed = yield from self.change(partial(decide_each, self._state, chunk))
            except KafkaError as error:
                if all(result.error for result in results):
                    raise
                results += [DeletedTopic(one.name, one.topic_id, rejection or error) for one, rejection in chunk]
            else:
                results += committed.result
                ticket = committed.ticket or ticket
            yield
        return Committed(results, ticket)

    def _deletions_in_batch(self, references: Sequence[TopicReference]) -> int:
        """Return how many of the first topics to delete together."""
        partitions = 0
        for count, reference in enumerate(references, 1):
            topic = find_topic(self._state, reference)
            partitions += 0 if topic is None else len(topic.partitions)
            if partitions >= MANY_PARTITIONS:
                return count
        return len(references)

    def create_partitions_in_steps(
        self, topics: Sequence[GrownTopic], *, validate_only: bool = False
    ) -> Steps[Committed[CreatePartitionsResults]]:
        """Add partitions to topics. Raises `PolicyViolation` if the request has too many."""
        decide = partial(
            decide_create_partitions,
            self._state,
            topics,
            directory_id=self._identity.directory_id,
            is_closed=self.settings.values.is_closed,
        )
        return self.change(decide, validate_only=validate_only, needs_space=True)

    def alter_configs_in_steps(
        self, alterations: Sequence[ConfigAlteration], *, validate_only: bool = False
    ) -> Steps[Committed[AlterConfigsResults]]:
        """Change settings of topics, brokers, groups and client metrics."""
        return self.change(
            lambda: decide_alter_configs(self._state, alterations, self.settings.values, self._check_policy),
            validate_only=validate_only,
        )

    def reassign_partitions(
        self, reassignments: Sequence[RequestedReassignment], *, allow_replication_factor_change: bool
    ) -> Steps[Committed[ReassignmentResults]]:
        """Change partitions' replicas."""
        decide = partial(
            decide_reassignments,
            self._state,
            reassignments,
            allow_replication_factor_change=allow_replication_factor_change,
            is_closed=self.settings.values.is_closed,
        )
        return self.change(decide)

    def change_mirrors(self, changes: Sequence[MirrorChange]) -> Steps[Committed[list[str]]]:
        """Change the marks and partition counts of mirrored topics, and return their names."""
        decide = partial(
            decide_mirror_changes,
            self._state,
            changes,
            directory_id=self._identity.directory_id,
            is_closed=self.settings.values.is_closed,
        )
        return self.change(decide, needs_space=True)

    def raise_producer_ids(self, above_id: int) -> Steps[Committed[None]]:
        """Make every broker issue producer ids from a range above that of `above_id`."""
        decide = partial(decide_producer_id_range, self._state, above_id, broker_epoch=self._broker_epoch)
        return self.change(decide, needs_space=True)

    def skip_schema_ids(self, now_ms: int) -> Steps[Committed[None]]:
        """Make the registry leave a gap in its ids, as after a restore."""
        return self.change(partial(decide_schema_id_gap, self._state, now_ms), needs_space=True)

    def note_copied_access(self, added: Sequence[int], removed: Sequence[int]) -> Steps[Committed[None]]:
        """Change the record of the ACLs and quotas that a mirror's copier has made."""
        return self.change(partial(decide_copied_access, added, removed))

    def next_producer_id(self) -> Steps[Committed[int]]:
        """Allocate a producer id, with the ticket of its block if that is not durable yet."""
        lowest_id = read_restore_mark(self._state).first_producer_id
        while (producer_id := self._producer_ids.take(self._state.next_producer_id, lowest_id)) is None:
            block, ticket = yield from self._submit(self._decide_producer_id_block, needs_space=True)
            if block is not None:
                self._producer_ids.refill(block)
                self._producer_ids_ticket = ticket
        ticket = self._producer_ids_ticket
        if ticket is not None and ticket.is_durable:
            self._producer_ids_ticket = ticket = None
        return Committed(producer_id, ticket)

    @abstractmethod
    def write_leader_epoch(self, topic_id: TopicId, partition: int) -> Ticket | None:
        """Record the leader epoch raised at startup; call this before the partition's first append.

        Returns None if it is already recorded.
        """

    @abstractmethod
    def persist_deletions(self) -> None:
        """Ensure that no crash restores a topic that `view` shows as deleted. Raises `KafkaStorageError`."""

    # -- changes without waiting, for features that only a single broker has, such as lite and Jafka listeners --

    def create_topics(
        self, topics: Sequence[TopicSpec], *, validate_only: bool = False
    ) -> Committed[CreateTopicsResults]:
        return self._run_now(self.create_topics_in_steps(topics, validate_only=validate_only))

    def delete_topics(self, references: Sequence[TopicReference]) -> Committed[list[DeletedTopic]]:
        return self._run_now(self.delete_topics_in_steps(references))

    def create_partitions(
        self, topics: Sequence[GrownTopic], *, validate_only: bool = False
    ) -> Committed[CreatePartitionsResults]:
        return self._run_now(self.create_partitions_in_steps(topics, validate_only=validate_only))

    def assign_directory(self, partition: TopicPartition, directory_id: bytes) -> Committed[None]:
        """Record that a log moved to another log directory. Raises `KafkaStorageError`."""
        return self.commit(decide_assign_directory(self._state, partition, directory_id))

    def commit[ResultT](self, decision: Decision[ResultT]) -> Committed[ResultT]:
        """Store and replay a decision that was made on the current `view`. Raises as `change`."""
        return self._run_now(self.change(lambda: decision))

    def _run_now[ResultT](self, steps: Steps[Committed[ResultT]]) -> Committed[ResultT]:
        assert not self.changes_wait, "changes in a cluster wait, so they must run as steps"
        return run_to_completion(steps)

    # -- replay --

    def _replay_stored(self, offset: int, value: bytes) -> None:
        try:
            self._state.replay(value)
        except DecodeError as error:
            raise MetadataRefused(f"the metadata record at offset {offset} is corrupt: {error}") from error

    def _notify_listener(self) -> TopicChanges:
        changes = self._state.take_changes()
        if changes.reconfigures_all:
            self._apply_settings()
        touched = self._state.topic_names() if changes.reconfigures_all else changes.reconfigured
        created = self._images(changes.created)
        reconfigured = self._images(touched)
        if self._listener is not None and (created or changes.deleted or reconfigured):
            self._listener.on_topics_changed(created, changes.deleted, reconfigured)
        return changes

    def _apply_settings(self) -> None:
        self.settings.change(
            self._state.configs(ResourceType.BROKER, str(self._identity.node_id)),
            self._state.configs(ResourceType.BROKER, ""),
        )

    def _images(self, names: Iterable[str]) -> list[TopicImage]:
        return [topic for name in list(names) if (topic := self._state.topic(name)) is not None]

    # -- ids ------------------------------------------------------------------------------------------------------

    def _new_topic_id(self) -> TopicId:
        """Return an unused, unreserved random id whose text form does not start with a dash."""
        while True:
            topic_id = TopicId(self._random_uuid())
            is_taken = topic_id in (ZERO_TOPIC_ID, METADATA_TOPIC_ID) or self._state.topic_by_id(topic_id) is not None
            if not is_taken and not format_uuid(topic_id).startswith("-"):
                return topic_id

    def _decide_producer_id_block(self) -> Decision[ProducerIdBlock | None]:
        if not self._producer_ids.is_empty:  # refilled for another request while this one waited
            return Decision((), None)
        return Decision(*decide_producer_id_block(self._state, broker_epoch=self._broker_epoch))
