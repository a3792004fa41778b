"""Keeps a view's table up to date, and knows when the table can no longer be trusted.

One task owns a consumer without a group. It *loads* the topic into a new table, as a read with `until_end`, and shows
that table only when it is complete. It then *follows* the topic, and applies each batch to the table that is shown.
Retention and trimming delete records without a tombstone. So when the start of a partition moves, the task drops the
keys whose last records lie below it. If the start has passed the consumer's position, the task goes on at the start.

Following is right only while the task sees every record. If it misses a tombstone, a deleted key stays for ever. So
the table is *outdated*, and the task loads another one, in these cases:

* The log was truncated, so the table may hold records that no longer exist. The consumer has
  `auto_offset_reset="none"`, so it reports that instead of moving on.
* The topic was deleted, or has another id.
* An *interruption* has lasted longer than the topic keeps its tombstones. Compaction may have removed one meanwhile,
  and no error would show that. An interruption is a time in which requests have failed, a response was overdue, or the
  task has not run. An ordinary wait for records does not count, however briefly the topic keeps its tombstones.

An error ends the first load, so that opening raises it. Later the task tries again every second. In an outage, the
table is still shown. Any other error is a *failure*, which every read raises until the task succeeds again. Only an
unreadable key ends the task, since each load would meet it again.

`refresh` runs in its caller's task and only watches the positions, so it never holds up the following.
"""

import asyncio
import copy
import math
from collections.abc import Iterable
from contextlib import aclosing, suppress
from dataclasses import replace
from typing import Any, Final

from ottla.client.consumer.consumer import Consumer, core_of
from ottla.client.consumer.deserializing import Deserializers
from ottla.client.consumer.fetch_settings import FetchSettings
from ottla.client.consumer.open_transactions import describe_blocked
from ottla.client.consumer.records import ConsumerBatch
from ottla.client.errors import BlockedByTransaction, ClientClosed, UnreadableRecord, reworded, silent_seconds_before
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.network.time_limits import OutOfPatience, Progress
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import is_outage
from ottla.client.runtime.threads import in_thread
from ottla.client.serializers import Deserializer, PreparedDeserializer
from ottla.client.view.retention import TOMBSTONE_SECONDS, check_compaction, read_retention
from ottla.client.view.table import Table
from ottla.common.clock import Clock
from ottla.common.records.record import Headers
from ottla.errors import KafkaError, OffsetOutOfRange, RequestTimedOut, UnknownTopicOrPartition
from ottla.model import ZERO_TOPIC_ID, IsolationLevel, TopicPartition

PAUSE_SECONDS: Final = 5
"""A longer delay is an interruption: of a response, or of the task, which comes round every second while it follows."""
MISSING_TOPIC_SECONDS: Final = 30
"""A deleted topic counts as an outage for this long, because it may be about to be created again."""
METADATA_MAX_AGE_MS: Final = 5_000
"""New partitions are found after this time, instead of a consumer's five minutes."""
RETRY_SECONDS: Final = 1
REPORT_SECONDS: Final = 60
CHECK_SECONDS: Final = 0.1
"""How often `refresh` looks at the positions while no batch arrives. They also move past transaction markers."""
MAX_BATCH_RECORDS: Final = 2_000
"""The event loop runs nothing else while it deserializes a batch."""

type AnyDeserializer[T] = Deserializer[T] | PreparedDeserializer[T] | None

_log = client_logger(__name__)


class Follower:
    """The inside of a `TableView`, which documents the arguments, from one `start` to the next `close`."""

    def __init__(
        self,
        bootstrap: str | Iterable[str],
        topic: str,
        *,
        key_deserializer: AnyDeserializer[Any],
        value_deserializer: AnyDeserializer[Any],
        settings: FetchSettings,
        cluster: ClusterSettings,
        clock: Clock,
        require_compaction: bool,
        uses_threads: bool,
    ) -> None:
        """With `uses_threads`, the deserializers run on another thread, where they may block."""
        metadata_max_age_ms = min(cluster.metadata_max_age_ms, METADATA_MAX_AGE_MS)
        self._consumer = Consumer(
            bootstrap,
            settings=settings,
            auto_offset_reset="none",
            isolation_level=IsolationLevel.READ_COMMITTED,
            key_deserializer=key_deserializer,
            value_deserializer=value_deserializer,
            cluster=replace(cluster, allow_auto_create_topics=False, metadata_max_age_ms=metadata_max_age_ms),
            on_retry=self._note_interruption,
        )
        self._core = core_of(self._consumer)
        self._cluster = self._core.cluster
        self._topic = topic
        self._clock = clock
        self._requires_compaction = require_compaction
        self._uses_threads = uses_threads
        self.is_closed = False
        self._task: asyncio.Task[None] | None = None
        self._table = Table()
        self._failure: BaseException | None = ClientClosed("it is not open; use `async with`, or call `start`")
        """While this is set, every read raises it."""
        self._has_opened = self._has_ended = False
        self._must_load = True
        """Set until a load is complete. Meanwhile the consumer's positions do not belong to `_table`."""
        self._topic_id = ZERO_TOPIC_ID
        self._in_hand: ConsumerBatch | None = None
        """The batch that the consumer's position has passed, and that is not in the table yet."""
        self._seen_bounds: dict[int, tuple[int, int]] = {}
        """For each partition in which the table is behind, a start to apply later, and the end at that time."""
        self._loaded_batches = 0
        self._changed = asyncio.Event()
        """Set and cleared at once, to wake the callers of `start` and `refresh`."""
        self._read_at: tuple[float, ...] = (0.0, 0.0)
        """When all partitions were last being read, as a result of `_now`."""
        self._has_failed = False
        """Whether a request has failed since then."""
        self._tombstone_seconds: float = TOMBSTONE_SECONDS
        """The shortest time for which the topic was seen to keep its tombstones, since the load began."""
        self._tombstones_forgotten_at = 0.0
        self._last_error: Exception | None = None
        self._missing_since = math.inf
        self._reported_at = -math.inf

    # ---- for the view

    def values(self) -> dict[Any, Any]:
        """Return the live values, or raise the failure. Any thread may call this."""
        self._raise_failure()
        return self._table.values

    def _raise_failure(self) -> None:
        failure = self._failure
        if failure is None:
            return
        # Each read gets an exception of its own, since raising one again would add to its traceback for ever.
        if isinstance(failure, KafkaError):
            raise reworded(failure, f"cannot use the view of {self._topic!r}: {failure}") from failure.__cause__
        if isinstance(failure, UnreadableRecord | RegistryError):
            raise copy.copy(failure) from failure.__cause__
        raise RuntimeError(f"cannot use the view of {self._topic!r}: {failure!r}") from failure

    async def start(self) -> None:
        self._cluster.check_loop()
        if self._task is None:
            self._task = asyncio.get_running_loop().create_task(self._run(), eager_start=False)
            self._task.add_done_callback(self._on_end)
        try:
            while not (self._has_opened or self._has_ended):
                await self._changed.wait()
            self._raise_failure()
        except BaseException:
            if not self._has_opened:
                await self.close()
            raise

    async def close(self) -> None:
        self._cluster.check_loop()
        self.is_closed = True
        self._failure = ClientClosed("it is closed")
        if self._task is not None:
            self._task.cancel()
        await asyncio.shield(self._disconnect())  # a cancelled close must not leave sockets open

    async def _disconnect(self) -> None:
        if self._task is not None:
            await asyncio.wait([self._task])
        await self._consumer.close()
        await self._cluster.close()  # a closed consumer would connect again for a `refresh` that is still running

    def _on_end(self, task: asyncio.Task[None]) -> None:
        if not task.cancelled():
            self._failure = task.exception()
        elif not self.is_closed:  # the application has cancelled all tasks, as `asyncio.run` does at its end
            self._failure = ClientClosed("its task was cancelled")
        self._has_ended = True
        self._notify()

    def _notify(self) -> None:
        self._changed.set()
        self._changed.clear()

    # ---- the task

    async def _run(self) -> None:
        while True:
            try:
                await (self._load() if self._must_load else self._follow())
            except OffsetOutOfRange as error:
                if self._must_load:  # records were deleted during the load, which may happen again and again
                    await asyncio.sleep(RETRY_SECONDS)
                self._outdate(str(error))
            except Exception as error:
                if not self._has_opened or isinstance(error, UnreadableRecord):
                    raise
                self._note_error(error)
                await asyncio.sleep(RETRY_SECONDS)

    async def _load(self) -> None:
        """Read the whole topic into a new table, and show it unless it is outdated already."""
        consumer, table = self._consumer, Table()
        self._in_hand, self._seen_bounds = None, {}
        await consumer.assign([])
        await consumer.start()
        (topic,) = await self._cluster.require_topics([self._topic])
        self._topic_id, self._missing_since = topic.topic_id, math.inf
        retention = await read_retention(self._cluster, self._topic)
        if self._requires_compaction and not self._has_opened:
            check_compaction(self._topic, retention)
        self._tombstone_seconds = retention.tombstone_seconds
        self._note_reading()
        await self._assign_new_partitions()
        batches: Any = consumer.batches(max_records=MAX_BATCH_RECORDS, join_batches=True, until_end=True)
        async with aclosing(batches):
            async for batch in batches:
                await self._apply(batch, table)
                self._loaded_batches += 1
                if await self._why_outdated() is not None:
                    return
        if await self._why_outdated() is None:
            self._table, self._must_load, self._has_opened = table, False, True
            self._tombstones_forgotten_at = self._cluster.loop_guard.now()
            self._note_success()

    async def _follow(self) -> None:
        """Apply the next batch, if one comes within a second."""
        if self._in_hand is None:  # otherwise its schema could not be fetched
            await self._assign_new_partitions()
            self._in_hand = await self._next_batch()
        if self._in_hand is not None:
            await self._apply(self._in_hand, self._table)
            self._in_hand = None
        if (reason := await self._why_outdated()) is not None:
            self._outdate(reason)
        elif self._is_reading():
            self._note_success()
        await self._drop_deleted_records()
        if (now := self._cluster.loop_guard.now()) - self._tombstones_forgotten_at > TOMBSTONE_SECONDS:
            self._tombstones_forgotten_at = now
            self._table.forget_old_tombstones()
        self._notify()

    async def _next_batch(self) -> ConsumerBatch | None:
        """Skip records that were deleted unread. A tombstone among them could only remove a key that goes anyway."""
        consumer = self._consumer
        try:
            return await consumer.next_batch(RETRY_SECONDS * 1000, max_records=MAX_BATCH_RECORDS, join_batches=True)
        except OffsetOutOfRange:
            states = self._core.subscription.states.values()
            refused = [state for state in states if state.read_outage is not None and state.read_outage.is_permanent]
            starts = await consumer.beginning_offsets([state.partition for state in refused])
            if not refused or not all(0 <= state.position <= starts[state.partition] for state in refused):
                raise
            for partition, start in starts.items():
                consumer.seek(partition, start)
            return None

    async def _drop_deleted_records(self) -> None:
        """Apply each partition's start, once the table has reached the end that was seen with that start.

        Suppose that somebody writes all keys again and then trims the old records. If the start were applied at once,
        the keys would be missing until their new records have been read.
        """
        starts = {}
        for (_, number), state in self._core.subscription.states.items():
            start, end = self._seen_bounds.setdefault(number, (state.log_start_offset, state.last_stable_offset))
            if state.position >= min(end, state.last_stable_offset):  # a new leader may have a shorter log
                starts[number] = start
                del self._seen_bounds[number]
        if not self._must_load and self._table.reaches_below(starts):
            for _ in self._table.drop_below(starts):
                await asyncio.sleep(0)

    async def _assign_new_partitions(self) -> None:
        known_count = len(self._core.subscription.states)
        if (count := self._partition_count()) > known_count and not self._is_other_topic():
            partitions = [TopicPartition(self._topic, number) for number in range(count)]
            await self._consumer.assign(partitions)
            self._consumer.seek_to_beginning(partitions[known_count:])

    async def _apply(self, batch: ConsumerBatch, table: Table) -> None:
        records, core = list(batch.records), self._core
        if core.plain_deserializers is not None:
            deserializers = [core.plain_deserializers] * len(records)
        else:
            records = [record for record in records if record.key is not None]
            deserializers = [
                Deserializers(
                    await self._prepared(core.key_deserializer, record.key, record.headers, is_key=True),
                    await self._prepared(core.value_deserializer, record.value, record.headers, is_key=False),
                )
                for record in records
            ]
        if self._uses_threads:
            await in_thread(table.apply, batch.partition, records, deserializers)
        else:
            table.apply(batch.partition, records, deserializers)

    async def _prepared(
        self, given: AnyDeserializer[Any], data: bytes | None, headers: Headers, *, is_key: bool
    ) -> Deserializer | None:
        """Return the function for a key or a value. An outage of the registry is waited out, even during opening."""
        if not isinstance(given, PreparedDeserializer):
            return given
        if data is None:
            return None
        while (function := given.prepared(data, headers, is_key=is_key)) is None:
            try:
                await given.prepare(data, headers, is_key=is_key)
            except RegistryUnavailable as error:
                self._report(error, "waits for the schema registry")
                await asyncio.sleep(RETRY_SECONDS)
        return function

    # ---- whether the table can be trusted

    def _now(self) -> tuple[float, float]:
        """Return two times in seconds. The loop's stops while a laptop sleeps, and the wall clock may be set back."""
        return self._cluster.loop_guard.now(), self._clock.wall_ms() / 1000

    def _partition_count(self) -> int:
        topic = self._cluster.topics.get(self._topic)
        return 0 if topic is None else len(topic.partitions)

    def _is_other_topic(self) -> bool:
        topic = self._cluster.topics.get(self._topic)
        return topic is not None and topic.topic_id != self._topic_id

    def _is_reading(self) -> bool:
        return all(state.read_outage is None for state in self._core.subscription.states.values())

    def _unread_seconds(self) -> float:
        elapsed = (now - then for now, then in zip(self._now(), self._read_at, strict=True))
        return max(self._core.fetcher.overdue_seconds, *elapsed)

    def _is_interrupted(self) -> bool:
        """Return whether an interruption has yet to be judged. A load may well wait long, as for a transaction."""
        return self._has_failed or self._unread_seconds() > (TOMBSTONE_SECONDS if self._must_load else PAUSE_SECONDS)

    async def _why_outdated(self) -> str | None:
        """Judge the table that is being filled. If it is not outdated, note that it has been kept up to date."""
        if self._is_interrupted() and self._is_reading():
            retention = await read_retention(self._cluster, self._topic)  # the settings may have changed
            self._tombstone_seconds = min(self._tombstone_seconds, retention.tombstone_seconds)
        if self._is_other_topic():
            return "the topic was deleted and created again"
        if not self._is_reading():
            return None  # the interruption is judged at its end, so that the partitions that work are still followed
        if self._is_interrupted() and self._unread_seconds() > self._tombstone_seconds:
            return f"it could not read for over {self._tombstone_seconds:g} s, so it may have missed tombstones"
        self._note_reading()
        return None

    def _outdate(self, reason: str) -> None:
        _log.warning("the view of %r loads its topic again: %s", self._topic, reason)
        self._must_load = True

    def _note_reading(self) -> None:
        self._read_at, self._has_failed = self._now(), False
        self._core.fetcher.overdue_seconds = 0.0

    def _note_interruption(self, error: Exception) -> None:
        """An interruption begins with its first failure or, after a timeout, when the broker fell silent."""
        if not self._is_interrupted():
            self._note_reading()
        silent_seconds = silent_seconds_before(error) if isinstance(error, KafkaError) else 0
        self._read_at = tuple(
            min(then, now - silent_seconds) for now, then in zip(self._now(), self._read_at, strict=True)
        )
        self._has_failed = True

    def _note_success(self) -> None:
        if self._last_error is not None:
            _log.info("the view of %r follows its topic again", self._topic)
        self._failure = self._last_error = None
        self._notify()

    def _note_error(self, error: Exception) -> None:
        """Decide whether the table is still shown after an error."""
        now = self._cluster.loop_guard.now()
        is_passing = isinstance(error, KafkaError) and is_outage(error)
        if isinstance(error, UnknownTopicOrPartition):
            self._must_load = True  # on a broker without topic ids, nothing else would show a new topic
            self._missing_since = min(self._missing_since, now)
            is_passing = now - self._missing_since < MISSING_TOPIC_SECONDS
        if not is_passing:
            if self._failure is None:
                self._reported_at = -math.inf
            self._failure = error
        self._report(error, "serves old values" if self._failure is None else "refuses all reads")
        self._notify()

    def _report(self, error: Exception, consequence: str) -> None:
        self._note_interruption(error)
        self._last_error = error
        if (now := self._cluster.loop_guard.now()) - self._reported_at >= REPORT_SECONDS:
            self._reported_at = now
            _log.warning("the view of %r %s, and keeps trying: %s", self._topic, consequence, error)

    # ---- refresh

    async def refresh(self) -> None:
        cluster, progress = self._cluster, Progress()
        cluster.check_loop()
        seconds = max(cluster.api_timeout_ms, cluster.settings.min_call_timeout_ms) / 1000
        deadline, failures = cluster.deadline(), 0
        try:
            async with cluster.limits.patience(seconds, progress):
                while True:
                    self._raise_failure()
                    try:
                        if await self._catch_up(progress):
                            return
                    except KafkaError as error:
                        if not is_outage(error):
                            raise
                        failures += 1
                        await cluster.pause(failures, deadline, error)
        except OutOfPatience:
            raise self._timeout(seconds) from None

    async def _catch_up(self, progress: Progress) -> bool:
        """Wait until the table has what is stored now. Return False if that table has become outdated meanwhile."""
        await self._cluster.refresh()  # finds new partitions, and a new topic of the same name
        while not self._is_in_step():
            loaded_batches = self._loaded_batches
            await self._wait()
            if self._loaded_batches > loaded_batches:
                progress.note()

        table, states = self._table, list(self._core.subscription.states.values())
        starts = await self._consumer.beginning_offsets([state.partition for state in states])
        backlog = self._core.poller.open_backlog(self._consumer)  # the task takes the records, so this pauses nothing
        least_missing = math.inf
        while not await backlog.is_finished():
            ends = await backlog.ends()
            missing = sum(max(ends.get(state.partition, 0) - state.position, 0) for state in states)
            if missing < least_missing:
                least_missing = missing
                progress.note()
            await self._wait()
            if self._table is not table or not self._is_in_step():
                return False

        for state in states:  # its waiting fetch would tell the task of a new start only later
            state.log_start_offset = max(state.log_start_offset, starts[state.partition])
        starts_by_number = {partition.partition: start for partition, start in starts.items()}
        last_batch = self._in_hand
        while self._table is table and self._is_in_step():
            is_applied = last_batch is None or self._in_hand is not last_batch
            if is_applied and not table.reaches_below(starts_by_number) and not self._is_interrupted():
                self._raise_failure()
                return True
            await self._wait()
        return False

    def _is_in_step(self) -> bool:
        """Return whether the consumer's positions are those of the table, in all partitions of the present topic."""
        has_all_partitions = 0 < self._partition_count() <= len(self._core.subscription.states)
        return not self._must_load and has_all_partitions and not self._is_other_topic()

    async def _wait(self) -> None:
        """Wait briefly for the task. Raises its failure."""
        with suppress(TimeoutError):
            async with asyncio.timeout(CHECK_SECONDS):
                await self._changed.wait()
        self._raise_failure()

    def _timeout(self, seconds: float) -> KafkaError:
        """Return the error of a `refresh` that has reached its time limit."""
        blocked = {
            partition: state.last_stable_offset
            for partition, state in self._core.subscription.states.items()
            if 0 <= state.last_stable_offset <= state.position < state.high_watermark
        }
        if blocked and self._is_reading() and self._last_error is None:
            return BlockedByTransaction(describe_blocked(blocked))
        began = self._cluster.loop_guard.now() - seconds
        cause = self._cluster.limits.describe_last_error(began) if self._last_error is None else f": {self._last_error}"
        return RequestTimedOut(f"the view of {self._topic!r} has not caught up within {seconds:g} s{cause}")
