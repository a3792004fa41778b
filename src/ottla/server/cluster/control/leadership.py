"""`ClusterLeadership`: makes a cluster broker's partitions and coordinator shards follow the metadata.

A partition that is assigned to this broker is loaded and then served. One that has to move is no longer served, is
drained, and is then handed over in a metadata change. One whose uncommitted records or cached files are gone takes the
same steps, although it stays on this broker: it is loaded again, and its offsets are reused only in a new epoch.
"""

import logging
import math
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass
from enum import Enum, auto
from functools import partial
from typing import Any, Final

from ottla.common.health.health import Problem, ProblemKind
from ottla.errors import KafkaError, NotLeaderOrFollower, RequestTimedOut
from ottla.model import TopicPartition
from ottla.server.broker.broker import Broker
from ottla.server.broker.expected_retries import ExpectedRetries
from ottla.server.broker.metadata.image import PartitionImage
from ottla.server.broker.metadata.leaders import Term, decide_handover, must_move
from ottla.server.broker.metadata.placement import eligible_brokers
from ottla.server.broker.partition import Partition
from ottla.server.broker.runtime.lease import Lease
from ottla.server.broker.runtime.shards import ShardSet
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.broker.runtime.waiting import Promise, wait_for
from ottla.server.cluster.leased_log import LeasedLog
from ottla.server.cluster.limits import Limits
from ottla.server.storage_interface import Offload, Ticket

BRIEF_WAIT_SECONDS: Final = 2.0
"""How long a request waits for metadata or for a load, unless it has its own timeout."""

_log = logging.getLogger(__name__)


class _Phase(Enum):
    LOADING = auto()
    SERVING = auto()
    FAILED = auto()
    LEAVING = auto()


@dataclass(slots=True)
class _Tenure:
    """This broker's ownership of a partition in one leader epoch."""

    partition: Partition
    term: Term
    waiting_since: float
    phase: _Phase = _Phase.LOADING
    drained: Ticket | None = None
    has_discarded: bool = False


class ClusterLeadership:
    """The partitions that this broker owns. Nothing is loaded before `start`."""

    _broker: Broker

    def __init__(
        self,
        log: LeasedLog,
        lease: Lease,
        offload: Offload,
        refresh: Callable[[Callable[[bool], None]], None],
        on_failure: Callable[[Exception], None],
        limits: Limits,
    ) -> None:
        """`refresh` replays all committed metadata and reports to its callback whether that succeeded."""
        self.log = log
        self.lease = lease
        self.limits = limits
        self.has_lapsed = False
        """Whether the lease has expired and is known to be fenced or given up. Requests then do not wait for it."""
        self.discarded_at = -math.inf
        """A write that has waited since before this time may follow one that was discarded."""
        self._offload = offload
        self._refresh = refresh
        self._on_failure = on_failure
        self._is_started = False
        self._tenures: dict[Partition, _Tenure] = {}
        self._waiters: dict[Promise[bool], None] = {}

    def start(self, broker: Broker) -> None:
        self._broker = broker
        self._is_started = True
        self.follow(broker.image.topic_names())

    def adopt(self, partition: Partition) -> None:
        partition.lease, partition.is_led = self.lease, False

    def open_shards(self, shards: ShardSet[Any], partitions: Sequence[Partition]) -> None:
        shards.open(len(partitions))  # each is loaded after its partition

    @property
    def owned_count(self) -> int:
        return len(self._tenures)

    @property
    def expected_retries(self) -> ExpectedRetries:
        return self._broker.expected_retries

    def is_settled(self, partition: Partition) -> bool:
        """Return False while this broker is loading the partition or handing it over."""
        tenure = self._tenures.get(partition)
        return tenure is None or tenure.phase in (_Phase.SERVING, _Phase.FAILED)

    def problems(self) -> Iterator[Problem]:
        """Yield an outage for each partition that this broker owns and fails to serve."""
        for partition, tenure in self._tenures.items():
            if tenure.phase is _Phase.SERVING:
                continue
            name, seconds = partition.topic_partition, self._broker.clock.monotonic() - tenure.waiting_since
            has_moved = isinstance(partition.load_error, NotLeaderOrFollower)  # the metadata will soon show that
            if tenure.phase is _Phase.FAILED and not has_moved:
                remedy = "put the object back, or run `ottla cluster accept-loss`"
                yield Problem(ProblemKind.LOAD, name, f"{partition.load_error}; {remedy}", is_outage=True)
            elif seconds >= self.limits.load_seconds:
                activity = "draining" if tenure.phase is _Phase.LEAVING else "loading"
                yield Problem(ProblemKind.LOAD, name, f"{name} has been {activity} for {seconds:.0f} s", is_outage=True)

    # -- waiting --

    def catch_up(self) -> Steps[bool]:
        """Replay all metadata that was committed before this call. Returns False if the database is unavailable.

        It also does so before `start`: peers send requests as soon as this broker has registered.
        """
        if not self._is_started:
            return False
        refreshed: Promise[bool] = Promise()
        self._refresh(refreshed.resolve)
        return (yield from refreshed.wait_until(self._broker.timers, self.deadline(), False))

    def deadline(self, seconds: float = BRIEF_WAIT_SECONDS) -> float:
        return self._broker.clock.monotonic() + seconds

    def wait_until(self, condition: Callable[[], bool], deadline: float) -> Steps[bool]:
        """Wait for a condition on leadership, metadata or the lease. Returns False at the deadline."""
        while not condition():
            changed: Promise[bool] = Promise()
            self._waiters[changed] = None
            if not (yield from changed.wait_until(self._broker.timers, deadline, False)):
                self._waiters.pop(changed, None)
                return False
        return True

    def wait_until_settled(self, partitions: Iterable[Partition], deadline: float) -> Steps[bool]:
        for partition in partitions:
            if not (yield from self.wait_until(partial(self.is_settled, partition), deadline)):
                return False
        return True

    def wait_until_loaded(self, partitions: Sequence[Partition]) -> Steps[None]:
        yield from self.wait_until_settled(partitions, self.deadline())

    def notify(self) -> None:
        """Have all waiters check their conditions, once the current change is complete."""
        waiters, self._waiters = self._waiters, {}
        for waiter in waiters:
            self._offload.call_soon(partial(waiter.resolve, True))

    # -- following the metadata --

    def follow(self, names: Iterable[str]) -> None:
        """Bring the partitions of these topics in line with the metadata and the lease."""
        if not self._is_started:
            return
        broker = self._broker
        eligible = eligible_brokers(broker.image)
        leaving = []
        images = [image for name in names if (image := broker.image.topic(name)) is not None]
        for image in sorted(images, key=lambda one: not one.is_internal):  # coordinators load first
            for partition, wanted in zip(broker.partitions_of(image.name), image.partitions, strict=True):
                tenure = self._follow(partition, wanted)
                if tenure is not None and tenure.phase is not _Phase.LEAVING and must_move(wanted, eligible):
                    leaving.append(tenure)
        self._resign(leaving)

    def begin_new_terms(self, discarded: Collection[TopicPartition]) -> None:
        """Hand over the partitions whose uncommitted records or cached files are gone, normally to this broker."""
        tenures = [tenure for partition, tenure in self._tenures.items() if partition.topic_partition in discarded]
        for tenure in tenures:
            tenure.has_discarded = True
        self._resign([tenure for tenure in tenures if tenure.phase is not _Phase.LEAVING])

    def _resign(self, tenures: list[_Tenure]) -> None:
        for tenure in tenures:
            tenure.phase, tenure.waiting_since = _Phase.LEAVING, self._broker.clock.monotonic()
            self._stop_serving(tenure.partition)
            tenure.drained = self.log.resign(tenure.partition.topic_partition)
        if tenures:
            self._broker.time_slices.run(self._hand_over(tenures), lambda _: None, self._on_failure)
        self.notify()

    def forget(self, partition: Partition) -> None:
        """End the ownership of a partition that was handed over, lost or deleted."""
        if self._tenures.pop(partition, None) is not None:
            self._stop_serving(partition)

    def _follow(self, partition: Partition, wanted: PartitionImage) -> _Tenure | None:
        is_owned = wanted.leader == self._broker.image.node_id and self.lease.incarnation_id is not None
        is_new_epoch = wanted.leader_epoch != partition.leader_epoch
        partition.leader_id, partition.leader_epoch = wanted.leader, wanted.leader_epoch
        if is_new_epoch or not is_owned:
            self.forget(partition)
        if is_owned and partition not in self._tenures:
            term = Term(partition.topic_id, wanted.partition, wanted.leader_epoch)
            self._tenures[partition] = _Tenure(partition, term, self._broker.clock.monotonic())
            self._load(self._tenures[partition])
        return self._tenures.get(partition)

    def _is_wanted(self, tenure: _Tenure) -> bool:
        return self._tenures.get(tenure.partition) is tenure and tenure.phase is not _Phase.LEAVING

    def _load(self, tenure: _Tenure) -> None:
        if not self._is_wanted(tenure):
            return
        loaded = self.log.lead(tenure.partition.topic_partition, tenure.term.leader_epoch)
        loaded.on_done(partial(self._on_loaded, tenure, loaded))
        if (shards := self._shards_of(tenure.partition)) is not None:
            shards.expect(tenure.term.partition)

    def _on_loaded(self, tenure: _Tenure, loaded: Ticket) -> None:
        if not self._is_wanted(tenure):
            return
        partition = tenure.partition
        if loaded.error is None:
            tenure.phase = _Phase.SERVING
            partition.is_led = True
            if (shards := self._shards_of(partition)) is not None:
                shards.load(tenure.term.partition, tenure.term.leader_epoch)
        else:
            _log.error("cannot load %s, will retry: %s", partition.topic_partition, loaded.error)
            tenure.phase = _Phase.FAILED
            self._stop_serving(partition)
            self._broker.timers.call_at(self.deadline(self.limits.reload_seconds), partial(self._load, tenure))
        partition.load_error = loaded.error
        self.notify()

    def _stop_serving(self, partition: Partition) -> None:
        partition.is_led = False
        partition.load_error = None
        if (shards := self._broker.coordinators.started().get(partition.topic_partition.topic)) is not None:
            shards.unload(partition.topic_partition.partition)
        self._broker.on_leadership_lost(partition)

    def _shards_of(self, partition: Partition) -> ShardSet[Any] | None:
        return self._broker.coordinators.find_shards(partition.topic_partition.topic)

    def _hand_over(self, tenures: list[_Tenure]) -> Steps[None]:
        drained = []
        for tenure in tenures:
            with suppress(KafkaError):  # the topic was deleted, or the lease is lost and the partition fails over
                yield from wait_for(tenure.drained)
                drained.append(tenure)
        if any(tenure.has_discarded for tenure in drained):
            # A request that was in the middle of its appends has failed too, and its producer needs a moment to learn
            # of that. `ExpectedRetries` learns only of the batches that reached the log.
            yield from self.wait_until(lambda: False, self.deadline(self.limits.round_seconds))
            self.discarded_at = self._broker.clock.monotonic()
        metadata = self._broker.metadata
        while terms := [one.term for one in drained if self._tenures.get(one.partition) is one]:
            with suppress(RequestTimedOut):
                yield from metadata.change(partial(decide_handover, metadata.view, terms))
                _log.info("handed over %d partition(s)", len(terms))
