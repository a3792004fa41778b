"""The read side of the cluster's metadata.

`MetadataView` reflects the last replayed record, and returns immutable images. Resolving a topic takes one dictionary
lookup, because every Produce and Fetch does it.
"""

from collections.abc import Iterable, Mapping, Sequence
from typing import Final, NamedTuple, Protocol

from ottla.common.config.resource_type import ResourceType
from ottla.model import TopicId
from ottla.server.broker.metadata.acls import AccessRules
from ottla.server.broker.metadata.client_quotas import ClientQuotas
from ottla.server.broker.metadata.records import BrokerFeature, DelegationTokenRecord
from ottla.server.broker.metadata.scram_users import ScramUsers
from ottla.server.broker.metadata.topic_names import INTERNAL_TOPICS

NO_LEADER: Final = -1


class PartitionImage(NamedTuple):
    """A partition's replicas, leader and epochs. `leader` is -1 if there is none."""

    partition: int
    leader: int
    leader_epoch: int
    partition_epoch: int
    replicas: tuple[int, ...]
    isr: tuple[int, ...]
    directories: tuple[bytes, ...] = ()
    removing_replicas: tuple[int, ...] = ()
    adding_replicas: tuple[int, ...] = ()
    eligible_leader_replicas: tuple[int, ...] = ()
    last_known_elr: tuple[int, ...] = ()
    leader_recovery_state: int = 0


class TopicImage(NamedTuple):
    """A topic with its partitions, in order, and its config overrides."""

    name: str
    topic_id: TopicId
    partitions: Sequence[PartitionImage]
    configs: Mapping[str, str]

    @property
    def is_internal(self) -> bool:
        return self.name in INTERNAL_TOPICS

    def find_partition(self, partition: int) -> PartitionImage | None:
        """Return the partition with this index, or None."""
        return self.partitions[partition] if 0 <= partition < len(self.partitions) else None


class ListenerImage(NamedTuple):
    """An advertised listener of a broker."""

    name: str
    host: str
    port: int
    security_protocol: int


class BrokerImage(NamedTuple):
    """A broker's registration."""

    node_id: int
    incarnation_id: bytes
    broker_epoch: int
    listeners: Sequence[ListenerImage]
    rack: str | None
    is_fenced: bool
    in_controlled_shutdown: bool
    log_dirs: Sequence[bytes]
    features: Sequence[BrokerFeature] = ()


class MetadataView(Protocol):
    """Read access to the current metadata."""

    @property
    def cluster_id(self) -> str: ...

    @property
    def node_id(self) -> int:
        """This broker's own id."""

    @property
    def is_clustered(self) -> bool:
        """Whether the brokers share their storage, so that any of them can lead any partition."""

    @property
    def features(self) -> Mapping[str, int]:
        """Finalized feature levels by name; a feature at level 0 is absent."""

    def topic(self, name: str) -> TopicImage | None: ...

    def topic_by_id(self, topic_id: TopicId) -> TopicImage | None: ...

    def topics(self) -> Iterable[TopicImage]:
        """All topics, in no particular order."""

    def topic_names(self) -> Iterable[str]: ...

    def colliding_topics(self, name: str) -> Sequence[str]:
        """Names of existing topics that differ from `name` only in `.` and `_`."""

    def configs(self, resource_type: ResourceType, name: str) -> Mapping[str, str]:
        """The config overrides of a resource. The broker name "" holds the cluster-wide defaults."""

    def config_resources(self, resource_type: ResourceType) -> Iterable[str]:
        """Names of the resources of a type that have settings."""

    def brokers(self) -> Iterable[BrokerImage]: ...

    def broker(self, node_id: int) -> BrokerImage | None: ...

    def controllers(self) -> Iterable[int]:
        """Node ids of the registered controllers. Ottla does not register as one."""

    @property
    def client_quotas(self) -> ClientQuotas: ...

    @property
    def scram_users(self) -> ScramUsers: ...

    @property
    def delegation_tokens(self) -> Mapping[str, DelegationTokenRecord]:
        """The tokens by id."""

    @property
    def access_rules(self) -> AccessRules: ...

    @property
    def next_producer_id(self) -> int:
        """The first producer id that is not in an allocated block."""
