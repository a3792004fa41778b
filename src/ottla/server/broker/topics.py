"""`Topics`: the broker's `Partition` objects and their logs, which follow the metadata."""

import logging

from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.errors import (
    InconsistentTopicId,
    KafkaStorageError,
    UnknownTopicId,
    UnknownTopicOrPartition,
)
from ottla.model import (
    ZERO_TOPIC_ID,
    TopicId,
    TopicPartition,
)
from ottla.server.broker.fetch.plan import FetchEntry
from ottla.server.broker.leadership import Leadership
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.image import TopicImage
from ottla.server.broker.metadata.topic_names import INTERNAL_TOPICS
from ottla.server.broker.partition import Partition
from ottla.server.broker.read_only import refuse_change
from ottla.server.storage_interface import (
    RecordLog,
)

_log = logging.getLogger(__name__)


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


class Topics:
    """All topics of the cluster, whichever brokers lead their partitions."""

    def __init__(self, log: RecordLog, metadata: MetadataController, leadership: Leadership) -> None:
        self._log = log
        self._metadata = metadata
        self._leadership = leadership
        self.by_name: dict[str, Topic] = {}
        self.by_id: dict[TopicId, Topic] = {}
        self._failed_creations: set[Partition] = set()
        """Their logs may be open, but lack the topic id without which no record may be acknowledged."""

    def get(self, name: str) -> Topic:
        """Return a topic. Raises `UnknownTopicOrPartition`."""
        topic = self.by_name.get(name)
        if topic is None:
            raise UnknownTopicOrPartition
        return topic

    def resolve(self, entry: FetchEntry) -> Partition:
        """Resolve a fetch entry by topic id or name, and fill in the name of an id that was unknown before."""
        if entry.topic is None:
            topic = self.by_id.get(entry.topic_id)
            if topic is None:
                raise UnknownTopicId
            entry.topic = topic.name
        else:
            topic = self.get(entry.topic)
            if entry.topic_id not in (ZERO_TOPIC_ID, topic.topic_id):
                raise InconsistentTopicId
        return topic.any_partition(entry.partition)

    def load(self, health: Health) -> None:
        """Create the partitions of every topic in the metadata. Logs are opened on first use."""
        stored = set(self._log.partitions())
        for image in self._metadata.view.topics():
            self.add(image)
        known = {partition.topic_partition for topic in self.by_name.values() for partition in topic.partitions}
        for stray in sorted(stored - known):
            if not stray.topic.startswith("__cluster_metadata"):
                message = (
                    f"the log {stray} belongs to no topic; if that was deleted, stop the broker and remove the log"
                )
                health.report(Problem(ProblemKind.STRAY_LOG, str(stray), message), _log)

    def add(self, image: TopicImage) -> None:
        """Create a topic's partitions, or only the added ones if the topic is known."""
        config = self._metadata.settings.log_config(image.configs)
        log = self._log.for_format(config)  # first, because it may fail to import the format
        topic = self.by_name.get(image.name)
        if topic is None:
            topic = Topic(image.name, image.topic_id, is_internal=image.name in INTERNAL_TOPICS)
            self.by_name[image.name] = self.by_id[image.topic_id] = topic
        for partition in image.partitions[len(topic.partitions) :]:
            topic_partition = TopicPartition(image.name, partition.partition)
            added = Partition(topic_partition, image.topic_id, log, config, partition.leader_epoch)
            self._leadership.adopt(added)
            topic.partitions.append(added)
            try:
                self._log.create(topic_partition, image.topic_id, config)
            except KafkaStorageError:  # the engine reports the failure, and retries
                self._failed_creations.add(added)

    def reconfigure(self, image: TopicImage) -> None:
        """Apply a topic's effective configuration to its partitions."""
        topic = self.by_name.get(image.name)
        if topic is not None:
            config = self._metadata.settings.log_config(image.configs)
            for partition in topic.partitions:
                if partition.config != config:
                    partition.configure(config)

    def remove(self, image: TopicImage) -> list[Partition]:
        """Delete a topic's logs and return its former partitions."""
        topic = self.by_id.pop(image.topic_id, None)
        if topic is None:
            return []
        del self.by_name[topic.name]
        for partition in topic.partitions:
            self._leadership.forget(partition)
            self._failed_creations.discard(partition)
            try:
                self._log.delete(partition.topic_partition)
            except KafkaStorageError:
                pass  # the engine reports the failure, and retries
            except UnknownTopicOrPartition:  # the topic is deleted regardless
                _log.exception("failed to delete a log", extra={"partition": str(partition.topic_partition)})
        return topic.partitions

    def prepare_first_append(self, partition: Partition) -> None:
        """Persist the leader epoch, and create the log if a disk error prevented that earlier.

        A read-only broker never persists an epoch, so all of its appends fail here with `PolicyViolation`.
        """
        if self._metadata.is_read_only:
            raise refuse_change()
        self.complete_creation(partition)
        self._metadata.write_leader_epoch(partition.topic_id, partition.topic_partition.partition)
        partition.is_epoch_written = True

    def complete_creation(self, partition: Partition) -> None:
        """Repeat the creation of a log if it failed; no append may precede this. Raises `KafkaStorageError`."""
        if partition in self._failed_creations:
            self._log.create(partition.topic_partition, partition.topic_id, partition.config)
            self._failed_creations.remove(partition)

    def persist_leader_epoch(self, partition: Partition) -> None:
        """Write the leader epoch to the metadata log, before it is stored anywhere else."""
        if not partition.is_epoch_written and not self._metadata.is_read_only:
            self.prepare_first_append(partition)
