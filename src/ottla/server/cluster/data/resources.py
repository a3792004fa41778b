"""What the data plane keeps from one lease to the next."""

from dataclasses import dataclass, field
from typing import NamedTuple

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.model import TopicId, TopicPartition
from ottla.server.cluster.data.cache_directory import CacheDirectory
from ottla.server.cluster.services import Services
from ottla.server.storage.remote import CapUsage, LogContext


class KnownPartition(NamedTuple):
    topic_id: TopicId
    config: LogConfig


@dataclass
class Resources:
    services: Services
    cache: CacheDirectory
    context: LogContext
    settings: BrokerConfig
    """The current settings, including dynamic changes."""
    known: dict[TopicPartition, KnownPartition] = field(default_factory=dict)
    """All partitions of the cluster."""
    cap_usage: CapUsage = field(default_factory=CapUsage)

    @property
    def inline_bytes_per_second(self) -> int:
        """The budget of the whole cluster."""
        return self.settings.integer("ottla.cluster.inline.bytes.per.second")

    @property
    def cache_share_bytes(self) -> int:
        """The cache is split evenly between recently sealed segments and downloaded blocks."""
        return self.settings.integer("ottla.cluster.cache.bytes") // 2
