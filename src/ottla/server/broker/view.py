"""The part of `Broker` that share delivery and the reviews of unread records use. `Broker` documents the members.

`Broker` creates those parts, so they depend on this protocol instead of importing the class that imports them.
"""

from collections.abc import Callable, Sequence
from typing import Protocol

from ottla.common.clock import Clock, Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.health.health import Health
from ottla.model import TopicPartition
from ottla.server.broker.metadata.controller import MetadataController
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.peer_calls import PeerCalls
from ottla.server.broker.runtime.time_slices import Steps, TimeSlices
from ottla.server.broker.topics import Topics
from ottla.server.storage_interface import Offload, StartOffsetsReply, Ticket


class BrokerView(Protocol):
    clock: Clock
    timers: Timers
    time_slices: TimeSlices
    offload: Offload
    health: Health
    metadata: MetadataController
    topics: Topics

    @property
    def config(self) -> BrokerConfig: ...

    @property
    def image(self) -> MetadataView: ...

    def partition(self, topic: str, number: int) -> Partition: ...

    def partitions_of(self, topic: str) -> list[Partition]: ...

    def read_start_offsets(self, partitions: Sequence[TopicPartition], done: StartOffsetsReply) -> None: ...

    def append_in_steps(self, partition: Partition, records: memoryview) -> Steps[Ticket]: ...

    def check_writable(self) -> None: ...

    def share_calls(self, is_wanted: Callable[[], bool]) -> PeerCalls: ...
