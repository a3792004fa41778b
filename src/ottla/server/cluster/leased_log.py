"""The calls between the control plane, which holds a broker's lease, and the data plane, which commits under it."""

from collections.abc import Collection
from contextlib import AbstractContextManager
from typing import NamedTuple, Protocol
from uuid import UUID

from ottla.model import ProducerIdentity, TopicPartition
from ottla.server.cluster.errors import StoreError
from ottla.server.storage_interface import SharedLog, Ticket


class LeaseListener(Protocol):
    """Receives what the data plane learns about its lease. The first three calls should lead to `ClusterLog.detach`."""

    def on_fenced(self) -> None:
        """A commit found the lease fenced."""

    def on_regression(self, reason: str) -> None:
        """The database has lost commits that it confirmed. The cluster must halt."""

    def on_storage_failure(self, reason: str) -> None:
        """This broker cannot use its cache or tell the outcome of a commit, and should surrender its lease."""

    def on_discarded(self, partitions: Collection[TopicPartition], error: StoreError) -> None:
        """Records of these partitions could not be uploaded. The partitions have resigned, and need a new term."""

    def on_cache_lost(self, partitions: Collection[TopicPartition]) -> None:
        """The cached copies of these partitions lack bytes. The partitions must resign, and need a new term."""

    def expect_retry(
        self, partition: TopicPartition, producer: ProducerIdentity, sequence: int, expires_ms: int
    ) -> None:
        """This batch was discarded, and its producer's later ones must not overtake it. See `ExpectedRetries`."""


class LateCommit(NamedTuple):
    """A commit that seems to hang. `next_end` completes when any commit ends; ask again then."""

    age_seconds: float
    next_end: Ticket


class LeasedLog(SharedLog, Protocol):
    """The data plane, which commits under the lease that it is attached to."""

    @property
    def confirmed_seq(self) -> int: ...

    def attach(self, lease_id: UUID, listener: LeaseListener, /) -> None: ...

    def detach(self) -> None: ...

    def new_object(self) -> AbstractContextManager[str]: ...

    def late_commit(self) -> LateCommit | None: ...
