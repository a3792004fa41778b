"""The runtime shared by all coordinators: one state machine per partition of an internal topic.

`ShardSet` maps keys to shards, and loads and unloads them as leadership changes. Every load creates a new state machine
with a new `ShardLog`, which is valid for one leader epoch. The state machine appends, waits and sets timers only
through that log, so unloading stops all of its activity and no state survives into the next epoch.

Loading is background work. A request for a shard that is still loading waits for it, and moves it ahead of the others.
"""

import logging
from collections import deque
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from functools import partial
from typing import Any, Final, Protocol
from weakref import WeakSet

from ottla.common.clock import Clock, Timer, Timers
from ottla.common.health.health import Health, Problem, ProblemKind
from ottla.common.health.retries import RETRY_SECONDS, TaskRetries
from ottla.common.protocol.primitives import DecodeError
from ottla.common.records.hashing import coordinator_partition
from ottla.errors import (
    CoordinatorLoadInProgress,
    CorruptMessage,
    KafkaError,
    KafkaStorageError,
    NotCoordinator,
    NotLeaderOrFollower,
    UnknownTopicOrPartition,
)
from ottla.model import ProducerIdentity, TopicPartition, TxnMarker
from ottla.server.broker.runtime.background import BackgroundWork
from ottla.server.broker.runtime.deadlines import Deadline
from ottla.server.broker.runtime.interruptions import Interruptions
from ottla.server.broker.runtime.lease import Lease
from ottla.server.broker.runtime.time_slices import Steps, TimeSlices
from ottla.server.broker.runtime.waiting import Promise
from ottla.server.storage_interface import CoordinatorStore, SegmentReplaced, Shard, StateBatch, StateRecord, Ticket

_log = logging.getLogger(__name__)

SLOW_LOAD_SECONDS: Final = 0.25
"""Loading is logged once it has lasted this long, or as soon as one shard needs several steps."""
RECORDS_PER_STEP: Final = 256
"""How many records a shard processes between yields."""
MAX_RELOAD_SECONDS: Final = 30.0

type Done = Callable[[KafkaError | None], None]


@dataclass(frozen=True, slots=True)
class ShardServices:
    """What the shard runtime needs from the broker."""

    store: CoordinatorStore
    timers: Timers
    clock: Clock
    time_slices: TimeSlices
    background: BackgroundWork
    health: Health
    prepare_append: Callable[[Shard], None]
    """Called before each append. Raises if this broker cannot write to the partition."""
    lease: Lease | None = None
    """In a cluster, shards serve requests only while it is valid."""


class ShardLog:
    """A state machine's access to its partition during one leader epoch."""

    def __init__(self, shard: Shard, epoch: int, services: ShardServices, on_failure: Callable[[], None]) -> None:
        """`on_failure` is called when an append will never be durable; it must close this log."""
        self.shard = shard
        self.epoch = epoch
        self.is_open = True
        self.retries = TaskRetries(ProblemKind.COORDINATOR, services.health, services.timers, services.clock, _log)
        self._services = services
        self._on_failure = on_failure
        self._pending: Ticket | None = None  # the last append, until it is durable
        self._pending_since = 0.0  # since then, an append has been pending and none has become durable
        self._slow_appends = Interruptions()
        self._waiters: deque[tuple[Ticket, Done]] = deque()
        self._calls: dict[Promise[Any], None] = {}  # a dict as an ordered set
        self._deadlines: WeakSet[Deadline] = WeakSet()
        self._background: dict[str, Steps[None]] = {}  # by task

    def __str__(self) -> str:
        return f"{self.shard.topic}-{self.shard.partition}"

    def check_open(self) -> None:
        """Raise `NotCoordinator` if the shard was unloaded."""
        if not self.is_open:
            raise NotCoordinator

    def read(self, apply: Callable[[StateBatch], None]) -> Steps[None]:
        """Pass every stored batch to `apply`, in order. Raises `KafkaStorageError`."""
        count = 0
        for batch in self._services.store.load(self.shard):
            if batch.records or batch.is_commit is not None:
                apply(batch)
                count += len(batch.records) or 1
            else:
                count = RECORDS_PER_STEP  # the store has skipped many obsolete batches
            if count >= RECORDS_PER_STEP:
                count = 0
                yield

    def append(self, records: Sequence[StateRecord]) -> int:
        """Append records as one batch and return the first one's offset.

        Raises:
            NotCoordinator: The shard was unloaded or its partition is not writable. Nothing was appended.
            RecordListTooLarge: The batch exceeds the segment size.
        """
        return self._write(partial(self._services.store.append, self.shard, records, self.epoch))

    def append_transactional(self, records: Sequence[StateRecord], producer: ProducerIdentity) -> int:
        """Like `append`, within a transaction. Also raises `InvalidProducerEpoch`."""
        store = self._services.store
        return self._write(partial(store.append_transactional, self.shard, records, self.epoch, producer))

    def append_marker(self, marker: TxnMarker) -> None:
        """End a transaction. Raises `NotCoordinator`, `InvalidProducerEpoch` or `TransactionCoordinatorFenced`."""
        self._write(partial(self._services.store.append_marker, self.shard, marker, self.epoch))

    def _write(self, append: Callable[[], Ticket]) -> int:
        self.check_open()
        try:
            self._services.prepare_append(self.shard)
            ticket = append()
        except (KafkaStorageError, NotLeaderOrFollower, UnknownTopicOrPartition) as error:
            raise NotCoordinator from error
        if not ticket.is_durable:
            if self._pending is None:
                self._pending_since = self._services.clock.monotonic()
            self._pending = ticket
            ticket.on_done(partial(self._on_settled, ticket))
        return ticket.base_offset

    def _on_settled(self, ticket: Ticket) -> None:
        if not self.is_open:
            return
        if ticket.error is not None:  # the state in memory is now ahead of the log
            _log.warning("unloading %s after a failed append: %s", self, ticket.error)
            self._on_failure()
            return
        now = self._services.clock.monotonic()
        self._slow_appends.add(self._pending_since, now)
        self._pending_since = now
        if self._pending is ticket:
            self._pending = None
        while self._waiters and self._waiters[0][0].is_durable:
            _, done = self._waiters.popleft()
            done(None)

    def when_durable(self, done: Done) -> None:
        """Call `done` once all appends so far are durable (possibly at once), or with `NotCoordinator`."""
        if not self.is_open:
            done(NotCoordinator())
        elif self._pending is None:
            done(None)
        else:
            self._waiters.append((self._pending, done))

    def wait_durable(self) -> Steps[None]:
        """Wait until all appends so far are durable. Raises `NotCoordinator`."""
        if self._pending is not None:
            settled: Promise[KafkaError | None] = Promise()
            self.when_durable(settled.resolve)
            yield from settled.wait()
        self.check_open()

    def wait[T](self, reply: Promise[T | None], timeout_ms: int) -> Steps[T | None]:
        """Wait for a reply, such as a peer's; return None on timeout. Raises `NotCoordinator` on unload."""
        self.check_open()
        self._calls[reply] = None
        deadline = self._services.clock.monotonic() + timeout_ms / 1000
        value = yield from reply.wait_until(self._services.timers, deadline, None)
        self._calls.pop(reply, None)
        self.check_open()
        return value

    def sleep(self, milliseconds: int) -> Steps[None]:
        """Wait for a time. Raises `NotCoordinator` on unload."""
        yield from self.wait(Promise[None](), milliseconds)

    def deadline(self, expire: Callable[[], None]) -> Deadline:
        """Return an unarmed deadline that never fires after the shard is unloaded."""
        return self._new_deadline(expire, None)

    def member_deadline(self, expire: Callable[[], None]) -> Deadline:
        """Like `deadline`, for the time within which a member must send a request. It outlasts interruptions."""
        return self._new_deadline(expire, self._seconds_since_interruption)

    def _new_deadline(
        self, expire: Callable[[], None], since_interruption: Callable[[float], float] | None
    ) -> Deadline:
        timers, clock = self._services.timers, self._services.clock
        deadline = Deadline(timers, clock, lambda: expire() if self.is_open else None, since_interruption)
        self._deadlines.add(deadline)
        return deadline

    def _seconds_since_interruption(self, min_seconds: float) -> float:
        """Return how long ago this shard last failed to read requests for `min_seconds`; 0 if it still does.

        Without a valid lease, the shard refuses all requests. And while an append is not durable, the response to a
        member's commit waits for it, and the member's heartbeats wait behind that commit on the same connection.
        """
        now, lease = self._services.clock.monotonic(), self._services.lease
        if self._pending is not None and now - self._pending_since >= min_seconds:
            return 0.0
        since_slow_append = now - self._slow_appends.last_end(min_seconds)
        return since_slow_append if lease is None else min(since_slow_append, lease.seconds_since_lapse(min_seconds))

    def spawn(self, steps: Steps[None]) -> None:
        """Run background steps until they end or the shard is unloaded. Failures are logged."""
        self._services.time_slices.run(self._while_open(steps), lambda _: None, self._log_failure)

    def spawn_retrying(self, task: str, attempt: Callable[[], Steps[None]]) -> None:
        """Like `spawn`, but start again after a `KafkaError`. `task` is as for `TaskRetries`."""

        self.spawn(self._attempt(task, attempt, self.spawn_retrying))

    def run_in_background(self, task: str, attempt: Callable[[], Steps[None]]) -> None:
        """Like `spawn_retrying`, as `BackgroundWork`. Does nothing while an earlier attempt at `task` has not ended."""

        def run() -> Steps[None]:
            try:
                yield from self._attempt(task, attempt, self.run_in_background)
            except Exception as error:
                self._log_failure(error)
            if self.is_open:
                del self._background[task]

        if task not in self._background:
            self._background[task] = run()
            self._services.background.add(self._background[task])

    def hurry(self) -> None:
        """Give this shard's background work priority, because a request waits for it."""
        for steps in self._background.values():
            self._services.background.hurry(steps)

    def _attempt(self, task: str, attempt: Callable[[], Steps[None]], again: Callable[..., None]) -> Steps[None]:
        self.retries.cancel(task)
        try:
            yield from attempt()
        except KafkaError as error:
            self.check_open()
            self.retries.schedule(task, error, partial(again, task, attempt))
        else:
            self.retries.resolve(task)

    def _while_open(self, steps: Steps[None]) -> Steps[None]:
        for wait in steps:
            yield wait
            if wait is None:  # after a wait, the steps clean up and raise by themselves
                self.check_open()

    def _log_failure(self, error: Exception) -> None:
        if self.is_open:
            _log.error("a background task of %s failed", self, exc_info=error)

    def close(self) -> None:
        """Cancel all timers and fail all waiters with `NotCoordinator`."""
        self.is_open = False
        self.retries.close()
        for steps in self._background.values():
            self._services.background.cancel(steps)
        self._background.clear()
        for deadline in list(self._deadlines):
            deadline.cancel()
        while self._waiters:
            _, done = self._waiters.popleft()
            done(NotCoordinator())
        while self._calls:
            self._calls.popitem()[0].resolve(None)


class ShardState(Protocol):
    """The state machine of one shard."""

    def load(self) -> Steps[None]:
        """Replay the log and start timers. Raises `KafkaStorageError` or `DecodeError` if it is unreadable."""

    def close(self) -> None:
        """Release the state and fail requests that wait outside the `ShardLog`, which is already closed."""


class ShardSet[StateT: ShardState]:
    """The shards of one internal topic that this broker coordinates."""

    def __init__(
        self,
        topic: str,
        services: ShardServices,
        create: Callable[[ShardLog], StateT],
        on_load: Callable[[StateT], Steps[None]] | None = None,
    ) -> None:
        """`on_load` runs at the end of each load, to catch up with events that the unloaded shard missed."""
        self.topic = topic
        self.partition_count = 0
        """Zero until the topic exists. Partitions that it gains later are not used."""
        self._services = services
        self._create = create
        self._on_load = on_load
        self._logs: dict[int, ShardLog] = {}  # loading or loaded
        self._loaded: dict[int, StateT] = {}
        self._unreadable: dict[int, Timer | None] = {}  # with the next attempt to load
        self._expected: set[int] = set()
        self._loading_since = 0.0
        self._is_loading_logged = False
        self._waiting: dict[int, list[Promise[None]]] = {}  # requests, by the loading shard that they need

    def open(self, partition_count: int) -> None:
        """Note that the topic exists, without loading any shard."""
        self.partition_count = self.partition_count or partition_count

    def expect(self, partition: int) -> None:
        """Report a shard as loading while its log is restored. `load` or `unload` must follow."""
        self._expected.add(partition)

    def load(self, partition: int, epoch: int) -> None:
        """Queue a shard for loading, unless it is already held at this leader epoch or a later one."""
        current = self._logs.get(partition)
        if current is None or current.epoch < epoch:
            self.unload(partition)
            self._begin_load(partition, epoch, RETRY_SECONDS)

    def _begin_load(self, partition: int, epoch: int, retry_seconds: float) -> None:
        log = ShardLog(Shard(self.topic, partition), epoch, self._services, partial(self.unload, partition))
        if not self.is_replaying and not self._is_loading_logged:
            self._loading_since = self._services.clock.monotonic()
        self._logs[partition] = log
        log.run_in_background(f"load {log}", partial(self._load, log, retry_seconds))

    def _load(self, log: ShardLog, retry_seconds: float) -> Steps[None]:
        partition = log.shard.partition
        try:
            state = self._create(log)
            for wait in state.load():
                self._announce_loading()  # only a shard with some history pauses
                yield wait
            if self._on_load is not None:
                yield from self._on_load(state)
        except Exception as error:  # whatever went wrong, the waiting requests need a response
            log.check_open()
            self._discard(partition)
            if isinstance(error.__cause__, SegmentReplaced):
                self._begin_load(partition, log.epoch, retry_seconds)
            else:
                self._fail_load(log, error, retry_seconds)
            return
        log.check_open()
        self._loaded[partition] = state
        self._forget_failure(partition)
        if self.is_replaying and self._services.clock.monotonic() - self._loading_since > SLOW_LOAD_SECONDS:
            self._announce_loading()  # small shards take long too if they share the loop with clients
        self._wake(partition)

    def _announce_loading(self) -> None:
        if not self._is_loading_logged:
            self._is_loading_logged = True
            _log.info("loading %s; requests for its state wait, and its metrics are incomplete", self.topic)

    def _fail_load(self, log: ShardLog, error: Exception, retry_seconds: float) -> None:
        """Report the outage, and try again unless the stored bytes are at fault."""
        partition, services = log.shard.partition, self._services
        may_be_transient = isinstance(error, KafkaError | OSError | ImportError)  # an import needs a file descriptor
        if not may_be_transient and not isinstance(error, DecodeError):
            _log.error("loading %s failed unexpectedly", log, exc_info=error)
        if not may_be_transient or isinstance(error.__cause__, CorruptMessage):
            self._unreadable[partition], remedy = None, "it is repaired"
        else:
            again = partial(self._begin_load, partition, log.epoch, min(2 * retry_seconds, MAX_RELOAD_SECONDS))
            timer = services.timers.call_at(services.clock.monotonic() + retry_seconds, again)
            self._unreadable[partition], remedy = timer, "a retry succeeds"
        reason = error if isinstance(error, KafkaStorageError) else f"{log} cannot be loaded: {error}"
        message = f"{reason}. Its keys have no coordinator until {remedy}; other partitions are served"
        services.health.report(
            Problem(ProblemKind.COORDINATOR, TopicPartition(*log.shard), message, is_outage=True), _log
        )

    def _forget_failure(self, partition: int) -> None:
        if (timer := self._unreadable.pop(partition, None)) is not None:
            timer.cancel()
        self._services.health.resolve(ProblemKind.COORDINATOR, TopicPartition(self.topic, partition))

    def unload(self, partition: int) -> None:
        """Discard a shard, loaded or loading. Its waiting requests fail with `NotCoordinator`."""
        self._forget_failure(partition)
        self._discard(partition)

    def _discard(self, partition: int) -> None:
        self._expected.discard(partition)
        log, state = self._logs.pop(partition, None), self._loaded.pop(partition, None)
        if log is not None:
            log.close()
        if state is not None:
            state.close()
        self._wake(partition)

    def _wake(self, partition: int) -> None:
        for waiter in self._waiting.pop(partition, ()):
            self._services.background.wake(waiter)
        if self._is_loading_logged and not self.loading_count:
            self._is_loading_logged = False
            seconds = self._services.clock.monotonic() - self._loading_since
            _log.info("loaded %d partitions of %s in %.1f s", len(self._loaded), self.topic, seconds)

    def wait_for(self, partition: int) -> Steps[None]:
        """Wait while this broker replays a shard. Call `get` afterwards, because the load may fail."""
        while partition in self._logs and partition not in self._loaded:
            self._logs[partition].hurry()
            self._waiting.setdefault(partition, []).append(ended := Promise[None]())
            yield from ended.wait()

    def wait_for_key(self, key: str) -> Steps[None]:
        """Like `wait_for`, for the shard that owns a key."""
        if self.is_replaying:
            yield from self.wait_for(self.partition_of(key))

    def wait_for_all(self) -> Steps[None]:
        """Like `wait_for`, for one shard after another."""
        while self.is_replaying:
            yield from self.wait_for(self.replaying()[0])

    def close(self) -> None:
        """Unload all shards, because the broker is stopping or the topic was deleted."""
        self.partition_count = 0
        self._is_loading_logged = False  # an abandoned load must not be logged as complete
        for partition in [*self._logs, *self._unreadable, *self._expected]:
            self.unload(partition)

    def partition_of(self, key: str) -> int:
        """Return the partition that owns a key. Raises `NotCoordinator` if the topic does not exist."""
        if not self.partition_count:
            raise NotCoordinator
        return coordinator_partition(key, self.partition_count)

    def for_key(self, key: str) -> StateT:
        """Return the shard that owns a key. Raises as `get`."""
        return self.get(self.partition_of(key))

    def get(self, partition: int) -> StateT:
        """Return a loaded shard. Raises `CoordinatorLoadInProgress` or `NotCoordinator`."""
        if self._is_lease_expired():
            raise NotCoordinator
        state = self._loaded.get(partition)
        if state is not None:
            return state
        if partition in self._logs:
            self._logs[partition].hurry()  # the caller will retry
        if partition in self._logs or partition in self._expected:
            raise CoordinatorLoadInProgress
        if partition in self._unreadable:
            raise NotCoordinator(f"{self.topic}-{partition} could not be loaded: see the broker's log")
        raise NotCoordinator

    def loaded(self) -> list[StateT]:
        """Return the loaded shards."""
        return list(self._loaded.values())

    def replaying(self) -> list[int]:
        """Return the partitions whose shards are being replayed, or are queued for that."""
        return [partition for partition in self._logs if partition not in self._loaded]

    @property
    def is_replaying(self) -> bool:
        return len(self._logs) > len(self._loaded)

    @property
    def loading_count(self) -> int:
        return len(self._logs) + len(self._expected) - len(self._loaded)

    @property
    def is_loading(self) -> bool:
        """Whether a shard is still loading, so that a listing would be incomplete."""
        return self.loading_count > 0 or self._is_lease_expired()

    def _is_lease_expired(self) -> bool:
        lease = self._services.lease
        return lease is not None and not lease.is_valid()
