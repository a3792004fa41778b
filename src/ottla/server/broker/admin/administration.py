"""Administrative operations on configurations, users, quotas, features, replicas, log directories and the quorum."""

from collections.abc import Iterable, Mapping, Sequence
from functools import partial

from ottla.acls import Acl, AclFilter
from ottla.common.system.random_ids import random_uuid
from ottla.errors import ReplicaNotAvailable, UnknownTopicOrPartition
from ottla.model import TopicPartition
from ottla.server.broker.admin.loggers import alter_logger_resources
from ottla.server.broker.metadata.alter_acls import (
    CreateAclsResults,
    DeleteAclsResults,
    decide_create_acls,
    decide_delete_acls,
    match_acls,
)
from ottla.server.broker.metadata.alter_client_quotas import QuotaAlteration, QuotaResults, decide_alter_client_quotas
from ottla.server.broker.metadata.alter_configs import AlterConfigsResults, ConfigAlteration
from ottla.server.broker.metadata.alter_scram_users import CredentialAlteration, ScramResults, decide_alter_scram_users
from ottla.server.broker.metadata.client_quotas import QuotaEntity, QuotaFilter
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.decision import Committed
from ottla.server.broker.metadata.quorum import QuorumImage
from ottla.server.broker.metadata.reassign_partitions import ReassignmentResults, RequestedReassignment
from ottla.server.broker.metadata.unregister import decide_unregister_broker, decide_unregister_controller
from ottla.server.broker.metadata.update_features import FeatureUpdate, decide_update_features
from ottla.server.broker.read_only import refuse_change
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.storage_interface import LogDirectories, LogDirectoryInfo, ProducerSummary, RecordLog


class Administration:
    """The broker operations that only admin clients use."""

    __slots__ = ("_directories", "_log", "_metadata")

    def __init__(self, metadata: MetadataController, log: RecordLog, directories: LogDirectories) -> None:
        self._metadata = metadata
        self._log = log
        self._directories = directories

    # -- the cluster ----------------------------------------------------------------------------------------------

    @property
    def quorum(self) -> QuorumImage:
        """The current metadata quorum."""
        return self._metadata.quorum

    def update_features(
        self, updates: Sequence[FeatureUpdate], *, validate_only: bool = False
    ) -> Steps[Committed[Sequence[str]]]:
        """Change feature levels, all or none. Raises `InvalidUpdateVersion`, `KafkaStorageError`."""
        decide = partial(
            decide_update_features,
            self._metadata.view,
            updates,
            kraft_version=self._metadata.kraft_version,
            min_insync_replicas=self._metadata.settings.layers.broker.integer("min.insync.replicas"),
        )
        return self._metadata.change(decide, validate_only=validate_only)

    def alter_configs(
        self, alterations: Sequence[ConfigAlteration], *, validate_only: bool = False
    ) -> Steps[Committed[AlterConfigsResults]]:
        """Change logger levels in memory and all other configurations in the metadata log.

        The result has one entry per alteration, in order, and None means success. Raises `KafkaStorageError`.
        """
        for_loggers = [one for one in alterations if one.is_for_loggers]
        committed = yield from self._metadata.alter_configs_in_steps(
            [one for one in alterations if not one.is_for_loggers], validate_only=validate_only
        )
        recorded = iter(committed.result)
        logged = iter(alter_logger_resources(for_loggers, self._metadata.view.node_id, validate_only=validate_only))
        results = [next(logged if one.is_for_loggers else recorded) for one in alterations]
        return Committed(results, committed.ticket)

    def unregister_broker(self, broker_id: int) -> Steps[Committed[None]]:
        """Unregister a broker. Raises `BrokerIdNotRegistered`, `InvalidRequest` or `KafkaStorageError`."""
        return self._metadata.change(partial(decide_unregister_broker, self._metadata.view, broker_id))

    def unregister_controller(self, controller_id: int) -> Steps[Committed[None]]:
        """Unregister a controller. Raises `ControllerIdNotRegistered`, `InvalidRequest` or `KafkaStorageError`."""
        return self._metadata.change(partial(decide_unregister_controller, self._metadata.view, controller_id))

    def reassign_partitions(
        self, reassignments: Sequence[RequestedReassignment], *, allow_replication_factor_change: bool
    ) -> Steps[Committed[ReassignmentResults]]:
        """Change partitions' replicas. Raises `KafkaStorageError`."""
        return self._metadata.reassign_partitions(
            reassignments, allow_replication_factor_change=allow_replication_factor_change
        )

    # -- users and quotas -----------------------------------------------------------------------------------------

    def alter_client_quotas(
        self, alterations: Sequence[QuotaAlteration], *, validate_only: bool = False
    ) -> Steps[Committed[QuotaResults]]:
        """Change quotas. Raises `KafkaStorageError`."""
        decide = partial(decide_alter_client_quotas, self._metadata.view, alterations)
        return self._metadata.change(decide, validate_only=validate_only)

    def client_quotas(
        self, filters: Sequence[QuotaFilter], *, strict: bool
    ) -> Iterable[tuple[QuotaEntity, Mapping[str, float]]]:
        """Return the entities that match, with their quotas. Raises as `ClientQuotas.matching`."""
        quotas = self._metadata.view.client_quotas
        return [(entity, quotas.of(entity)) for entity in quotas.matching(filters, strict=strict)]

    def create_acls(self, acls: Sequence[Acl]) -> Steps[Committed[CreateAclsResults]]:
        """Create ACLs. Raises `PolicyViolation`, `KafkaStorageError`."""
        return self._metadata.change(partial(decide_create_acls, self._metadata.view, acls, random_uuid))

    def delete_acls(self, filters: Sequence[AclFilter]) -> Steps[Committed[DeleteAclsResults]]:
        """Delete the ACLs that match any filter. Raises `PolicyViolation`, `KafkaStorageError`."""
        rules = self._metadata.view.access_rules
        matches = yield from match_acls(rules, filters)
        return (yield from self._metadata.change(partial(decide_delete_acls, rules, matches)))

    def alter_scram_users(self, alterations: Sequence[CredentialAlteration]) -> Steps[Committed[ScramResults]]:
        """Set and delete SCRAM credentials. Raises `KafkaStorageError`."""
        return self._metadata.change(partial(decide_alter_scram_users, self._metadata.view, alterations))

    # -- logs -----------------------------------------------------------------------------------------------------

    def log_directories(self) -> Sequence[LogDirectoryInfo]:
        """Return the log directories and their partitions."""
        return self._directories.describe_directories()

    def size_bytes(self, partition: TopicPartition) -> int:
        """Bytes of a partition's segments. Raises `UnknownTopicOrPartition`, `KafkaStorageError`."""
        return self._log.size_bytes(partition)

    def producers(self, partition: TopicPartition) -> Iterable[ProducerSummary]:
        """The producers that a partition's log remembers. Raises as `size_bytes`."""
        return self._log.producers(partition)

    def keep_log_in(self, path: str, partition: TopicPartition) -> None:
        """Move a log to a log directory in the background, or prefer that directory once the topic is created.

        Raises `LogDirNotFound`, `UnknownTopicOrPartition`, `ReplicaNotAvailable` if the log could not be created, and
        the errors of `LogDirectories.move_to_directory`.
        """
        if self._metadata.is_read_only:
            raise refuse_change()
        is_here = self._log.contains(partition)
        self._directories.move_to_directory(partition, path)
        if not is_here:
            topic = self._metadata.view.topic(partition.topic)
            if topic is not None and topic.find_partition(partition.partition) is not None:
                raise ReplicaNotAvailable(f"The log of {partition} is not on this broker.")
            raise UnknownTopicOrPartition(f"There is no partition {partition}.")
