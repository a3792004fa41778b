"""A stopped broker's logs, presented as the sealed segments that an import uploads."""

from typing import NamedTuple

from ottla.common.config.current_config import CurrentConfig
from ottla.model import ZERO_TOPIC_ID, TopicPartition
from ottla.server.broker.metadata.state import MetadataState
from ottla.server.cluster.errors import ClusterError
from ottla.server.storage.fs.files import FileSystem
from ottla.server.storage.logdir.directory import list_partitions
from ottla.server.storage.remote import LogManager, SourceLog, open_source_log


class ImportSource(NamedTuple):
    """Recovered log directories. `filesystem` keeps all changes in memory."""

    metadata: MetadataState
    metadata_end: int
    settings: CurrentConfig
    logs: LogManager
    filesystem: FileSystem
    retention: str
    """The record of the last run's retention settings. Kafka leaves none."""
    backup_ms: int | None
    """When the data was backed up, if it is a backup, or is restored from one and has not been served since."""

    def open_logs(self, *, converts_jafka: bool) -> dict[TopicPartition, SourceLog]:
        """Raises `ClusterError` or `KafkaStorageError` unless every partition can be imported."""
        self._check_complete()
        logs = {}
        for topic in self.metadata.topics():
            config = self.settings.log_config(topic.configs)
            if config.is_jafka and not converts_jafka:
                raise ClusterError(
                    f"topic {topic.name} has ottla.format=jafka, which a cluster cannot serve; delete it, or pass "
                    "--convert-jafka to keep its records and Kafka offsets"
                )
            for one in topic.partitions:
                partition = TopicPartition(topic.name, one.partition)
                logs[partition] = open_source_log(self.logs, self.filesystem, partition, config)
        return logs

    def _check_complete(self) -> None:
        stored, node_id = self.logs.partitions(), self.metadata.node_id
        replicated, missing = [], []
        for topic in self.metadata.topics():
            if topic.configs.get("remote.storage.enable", "").strip().lower() == "true":
                raise ClusterError(
                    f"topic {topic.name} has records in Kafka's tiered storage, which cannot be imported; copy it to "
                    "a topic without remote.storage.enable and delete it"
                )
            for one in topic.partitions:
                partition = TopicPartition(topic.name, one.partition)
                if one.replicas != (node_id,):  # this copy may lag
                    replicated.append(partition)
                elif stored.get(partition) not in (topic.topic_id, ZERO_TOPIC_ID):
                    missing.append(partition)
        if replicated:
            raise ClusterError(
                f"other brokers have replicas of {list_partitions(replicated)}; reassign all partitions to broker "
                f"{node_id} alone before the import"
            )
        if missing:
            raise ClusterError(
                f"found no log for {list_partitions(missing)}; name all of the broker's log directories, or see "
                "docs/operations/repair.md if these logs are lost"
            )
