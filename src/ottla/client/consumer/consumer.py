"""The consumer's public interface.

    async with Consumer("localhost:9092", group="billing") as consumer:
        await consumer.subscribe("orders")
        await consumer.process(charge, concurrency=64)

Records are prefetched within a memory limit. In a poll, the position advances when a record or batch is returned.

This module documents the interface and checks its arguments. The work is done in three places:

* `core.py` has the consumer's parts, and changes the assignment and the positions. Read it first.
* `poller.py` waits for records.
* `worker/consumer_calls.py` runs `process`, `transform` and `replay`, and stops them when the consumer closes.
"""

import asyncio
import sys
from asyncio import current_task
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from dataclasses import replace
from functools import partial
from types import TracebackType
from typing import Any, Generic, Literal, Self, overload

from ottla.client.arguments.forms import (
    IsolationLevelLike,
    Partitions,
    Topics,
    flatten_partitions,
    flatten_topics,
    warn_of_doubtful_time,
)
from ottla.client.arguments.validation import checked_arguments, conform, hot_path
from ottla.client.consumer.core import ConsumerCore
from ottla.client.consumer.fetch_settings import FetchSettings
from ottla.client.consumer.health import is_unreadable
from ottla.client.consumer.records import ConsumerBatch, ConsumerRecord
from ottla.client.group.membership import GroupSettings, RebalanceListener
from ottla.client.group.offsets import GroupMetadata, OffsetAndMetadata, with_metadata
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.requests.list_offsets import OffsetAndTimestamp, require_offsets
from ottla.client.runtime.type_variables import NewKeyT, NewValueT, ReadKeyT, ReadValueT
from ottla.client.serializers import Deserializer, PreparedDeserializer
from ottla.client.worker.consumer_calls import ConsumerCalls
from ottla.common.clock import Clock
from ottla.common.records.reading import NO_LIMIT
from ottla.errors import KafkaError
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, IsolationLevel, TopicPartition
lazy from ottla.client.consumer.status import ConsumerPartitionStatus, ConsumerStatus
lazy from ottla.client.producer.new_record import Outputs
lazy from ottla.client.producer.producer import Producer
lazy from ottla.client.worker.batched import Batched
lazy from ottla.client.worker.failures import FailedRecord
lazy from ottla.client.worker.letters.policy import DeadLetters, ReplayResult
lazy from ottla.client.worker.options import ProcessOptions
lazy from ottla.client.worker.replay import Reader


@checked_arguments
class Consumer(Generic[ReadKeyT, ReadValueT]):
    """Reads assigned partitions, or subscribed topics as a member of a group.

    Tasks on one event loop may share a consumer; each record goes to exactly one of them. Type checkers infer the
    types of keys and values from the deserializers, as in `Consumer[str, Order]`.

    Args:
        bootstrap: HOST:PORT addresses, as a list or separated by commas.
        settings: Fetch settings.
        auto_offset_reset: Where to start without a valid position: "earliest", "latest" or another value of
            `FetchSettings`. It overrides the value in `settings`.
        isolation_level: Overrides the value in `settings`.
        key_deserializer: Converts the keys of single records. Batches always hold bytes.
        value_deserializer: The same for values.
        group: A group id or `GroupSettings`. Required to subscribe or commit.
        enable_auto_commit: Overrides the value in `group`. A loop in a group must choose: True if each record is
            finished before the next is read, or False to call `commit`. `process` and `transform` need no choice.
        cluster: Connection and retry settings.
        clock: The time source for `by_duration` resets.
        on_retry: Called on the event loop with the error of each partition fetch that will be retried.
        tracing: Run each call of a handler in an OpenTelemetry span that continues the trace of the record's sender.
            This needs the extra `tracing`. Polls make no spans.

    Raises:
        ValueError: An address or setting is invalid.
    """

    def __init__(
        self,
        bootstrap: str | Iterable[str],
        *,
        settings: FetchSettings | None = None,
        auto_offset_reset: str | None = None,
        isolation_level: IsolationLevelLike | None = None,
        key_deserializer: Deserializer[ReadKeyT] | PreparedDeserializer[ReadKeyT] | None = None,
        value_deserializer: Deserializer[ReadValueT] | PreparedDeserializer[ReadValueT] | None = None,
        group: GroupSettings | str | None = None,
        enable_auto_commit: bool | None = None,
        cluster: ClusterSettings | None = None,
        clock: Clock | None = None,
        on_retry: Callable[[KafkaError], object] | None = None,
        tracing: bool = False,
    ) -> None:
        core = ConsumerCore(
            bootstrap,
            _with_overrides(settings or FetchSettings(), auto_offset_reset, isolation_level),
            key_deserializer=key_deserializer,
            value_deserializer=value_deserializer,
            group=_group_settings(group, enable_auto_commit),
            cluster=cluster,
            clock=clock,
            on_retry=on_retry,
        )
        self._core = core
        # This runs `process`, `transform` and `replay`, and closes the consumer.
        self._running_call = ConsumerCalls(core, self, self._letter_reader)
        if tracing:
            self._running_call.trace_handlers(core.group_id)
        # These shortcuts save a lookup in the methods that run for each record.
        self._cluster = core.cluster
        self._subscription = core.subscription
        self._collector = core.collector
        self._poller = core.poller

    # ---- lifecycle

    async def start(self) -> None:
        """Connect to the cluster.

        Raises:
            ClusterUnreachable: No bootstrap address responds.
        """
        await self._cluster.start()

    async def close(self) -> None:
        """Auto-commit if enabled, leave the group and disconnect.

        A running `process` or `replay` first stops gracefully. In a handler, this requests that and returns at once.

        A poll's last record or batch is committed only if the task that read it closes the consumer, is not
        handling an exception, and has not left its last loop over it early. Otherwise it is read again, with a warning.

        Iteration ends in all tasks, and other pending calls raise `ClientClosed`. An exception from the rebalance
        listener is raised after the consumer has closed. Later offset lookups and commits reconnect.
        """
        self._cluster.check_loop()
        # If the application may not have finished the last poll's records, move the position back before the commit.
        self._poller.unread_unfinished(sys.exception())
        await self._running_call.close()

    async def __aenter__(self) -> Self:
        try:
            await self.start()
        except BaseException:
            await self.close()
            raise
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self._cluster.check_loop()
        self._poller.unread_unfinished(error)
        await self._running_call.close()

    # ---- assignment

    async def assign(self, partitions: Iterable[TopicPartition], *, resume: bool | None = None) -> None:
        """Replace the assignment. Retained partitions keep their position.

        New ones start at the group's committed offset if there is one, or else at `auto_offset_reset`. With a group,
        auto-commit applies as it does to a member, unless a seek replaces a committed offset before the first poll.

        Args:
            partitions: The partitions to read.
            resume: Whether to use the group's offsets in that way. With False, new partitions start at
                `auto_offset_reset`, and this consumer never again auto-commits assigned partitions. None acts as True.

        Raises:
            UnknownTopicOrPartition: A partition does not exist.
            KafkaError: The committed offsets could not be fetched.
            ValueError: The consumer is subscribed.
        """
        await self._core.assign(partitions, resume)

    async def assign_topics(self, *topics: Topics, resume: bool | None = None) -> None:
        """Assign all current partitions of some topics.

        Args:
            *topics: Topic names, or lists of them.
            resume: As for `assign`.

        Raises:
            UnknownTopicOrPartition: A topic does not exist.
            ValueError: The consumer is subscribed.
        """
        await self.assign(await partitions_of_topics(self, topics), resume=resume)

    async def partitions_of(self, topic: str) -> list[TopicPartition]:
        """Look up a topic's partitions.

        Args:
            topic: The topic name.

        Returns:
            The partitions in order.

        Raises:
            UnknownTopicOrPartition: The topic does not exist.
        """
        (info,) = await self._cluster.require_topics([topic])
        return [TopicPartition(topic, row.partition) for row in info.partitions]

    @property
    def assignment(self) -> Sequence[TopicPartition]:
        """The currently assigned partitions."""
        return list(self._subscription.states)

    # ---- the group

    async def subscribe(
        self, *topics: Topics, pattern: str | None = None, listener: RebalanceListener | None = None
    ) -> None:
        """Join the group and read from its committed offsets, replacing any earlier subscription.

        Args:
            *topics: Topic names, or lists of them.
            pattern: A regular expression for whole topic names. A classic member matches it with `re`, every
                `metadata_max_age_ms`. With the consumer protocol the broker does, in RE2 syntax.
            listener: Notified of assignment changes.

        Raises:
            ValueError: There is no group, neither topic nor pattern, an illegal name, or an invalid pattern.
        """
        self._running_call.import_worker_if_needed()
        await self._core.subscribe(topics, pattern, listener or RebalanceListener())

    async def unsubscribe(self) -> None:
        """Auto-commit as `close` does, leave the group and drop all partitions. Pending polls raise `NotAssigned`."""
        await self._core.unsubscribe()

    async def commit(self, offsets: Mapping[TopicPartition, int | OffsetAndMetadata] | None = None) -> None:
        """Commit offsets for the group.

        Args:
            offsets: The next offset to read for each partition; by default the current positions. During `process`,
                an offset that would pass an unfinished record is held back until that record is finished. A handler
                may commit its own record once all earlier ones are finished.

        Raises:
            KafkaError: The coordinator rejected an offset.
            ValueError: The consumer has no group.
        """
        self._core.require_group()
        if self._running_call.is_in_replay:  # the offset of a letter's record would move the group back
            return
        await self._core.commit(None if offsets is None else with_metadata(offsets))

    def group_metadata(self) -> GroupMetadata:
        """Identify this consumer for `Producer.send_offsets_to_transaction`.

        Returns:
            The group id, and the member identity as of the last poll.

        Raises:
            ValueError: The consumer has no group, auto-commit is enabled, or the caller is a handler of `replay`.
        """
        if self._running_call.is_in_replay:
            raise ValueError("a handler of `replay` cannot commit offsets, since that would move the group back")
        commits = self._core.require_group().commits
        commits.leave_to_transactions()
        return commits.metadata()

    async def seek_to_committed(self) -> None:
        """Rewind all assigned partitions to their committed offsets, for example after an aborted transaction.

        A partition without a committed offset returns to where this consumer started reading it.

        Raises:
            KafkaError: The offsets could not be fetched.
            ValueError: The consumer has no group.
        """
        await self._core.seek_to_committed()

    async def committed(self, *partitions: Partitions) -> Mapping[TopicPartition, OffsetAndMetadata]:
        """Fetch the group's committed offsets, waiting for pending transactional commits.

        Args:
            *partitions: Partitions, or lists of them; all if there is no argument.

        Returns:
            The offset of each partition that has one. Its metadata is empty if `process` has written it.

        Raises:
            KafkaError: The lookup failed.
            ValueError: The consumer has no group.
        """
        wanted = flatten_partitions(partitions)
        if partitions and not wanted:  # an empty list means no partition, but no argument means all
            return {}
        return await self._core.require_group().committed_for_application(wanted)

    # ---- positions

    def seek(self, partition: TopicPartition, offset: int | OffsetAndMetadata) -> None:
        """Set a partition's position.

        Args:
            partition: An assigned partition.
            offset: The next offset to read. With a leader epoch, the log is first checked for truncation.

        Raises:
            NotAssigned: The partition is not assigned.
            OffsetOutOfRange: The offset is negative.
        """
        self._core.seek(partition, offset)

    def seek_to_beginning(self, *partitions: Partitions) -> None:
        """Seek to the first record.

        Args:
            *partitions: Partitions, or lists of them; all if there is no argument.

        Raises:
            NotAssigned: A partition is not assigned, or none has been assigned yet.
        """
        self._core.seek_to_time(partitions, EARLIEST_TIMESTAMP)

    def seek_to_end(self, *partitions: Partitions) -> None:
        """Seek past the last record.

        The end is looked up after this call has returned, so a record that is written meanwhile may be skipped. To read
        all later records, such as the reply to a request, first wait for each partition's `position`.

        Args:
            *partitions: Partitions, or lists of them; all if there is no argument.

        Raises:
            NotAssigned: A partition is not assigned, or none has been assigned yet.
        """
        self._core.seek_to_time(partitions, LATEST_TIMESTAMP)

    def seek_to_time(self, timestamp_ms: int, *partitions: Partitions) -> None:
        """Seek to the first record at or after a time, or to the end if there is none.

        As with `seek_to_end`, the offset is looked up later, and `position` waits for it.

        Args:
            timestamp_ms: Milliseconds since the Unix epoch.
            *partitions: Partitions, or lists of them; all if there is no argument.

        Raises:
            NotAssigned: A partition is not assigned, or none has been assigned yet.
        """
        warn_of_doubtful_time([timestamp_ms])
        self._core.seek_to_time(partitions, timestamp_ms)

    @hot_path
    async def position(self, partition: TopicPartition) -> int:
        """Get a partition's position, waiting for a pending offset lookup.

        Args:
            partition: An assigned partition.

        Returns:
            The next offset to read. During `process`, that of the first unfinished record.

        Raises:
            NotAssigned: The partition is not assigned.
            KafkaError: The lookup failed.
        """
        position = self._core.known_position(partition)
        if position is None:
            position = await self._core.wait_for_position(partition)
        return position

    @hot_path
    def known_position(self, partition: TopicPartition) -> int | None:
        """Get a partition's position without waiting.

        Args:
            partition: An assigned partition.

        Returns:
            As `position`, or None if not known yet.

        Raises:
            NotAssigned: The partition is not assigned.
        """
        return self._core.known_position(partition)

    async def beginning_offsets(self, partitions: Iterable[TopicPartition]) -> Mapping[TopicPartition, int]:
        """Look up log start offsets.

        Args:
            partitions: Any partitions, assigned or not.

        Returns:
            The first offset of each.

        Raises:
            KafkaError: A lookup failed.
        """
        return await self._offsets_at(partitions, EARLIEST_TIMESTAMP)

    async def end_offsets(self, partitions: Iterable[TopicPartition]) -> Mapping[TopicPartition, int]:
        """Look up end offsets.

        Args:
            partitions: Any partitions, assigned or not.

        Returns:
            The high watermark of each, or the last stable offset under READ_COMMITTED.

        Raises:
            KafkaError: A lookup failed.
        """
        return await self._offsets_at(partitions, LATEST_TIMESTAMP)

    async def offsets_for_times(
        self, timestamps_ms: Mapping[TopicPartition, int]
    ) -> Mapping[TopicPartition, OffsetAndTimestamp | None]:
        """Look up offsets by time.

        Args:
            timestamps_ms: A timestamp for each partition.

        Returns:
            The first record at or after each timestamp, or None if there is none.

        Raises:
            KafkaError: A lookup failed.
        """
        warn_of_doubtful_time(timestamps_ms.values())
        results = await require_offsets(self._cluster, timestamps_ms, self._core.settings.isolation_level)
        return {partition: result if result.offset >= 0 else None for partition, result in results.items()}

    async def _offsets_at(self, partitions: Iterable[TopicPartition], timestamp_ms: int) -> dict[TopicPartition, int]:
        requested = dict.fromkeys(partitions, timestamp_ms)
        results = await require_offsets(self._cluster, requested, self._core.settings.isolation_level)
        return {partition: result.offset for partition, result in results.items()}

    # ---- pausing and lag

    def pause(self, *partitions: Partitions) -> None:
        """Stop returning records of some partitions until `resume`. Prefetched records are kept.

        Args:
            *partitions: Partitions, or lists of them; all if there is no argument.

        Raises:
            NotAssigned: A partition is not assigned.
        """
        self._core.pause(partitions)

    def resume(self, *partitions: Partitions) -> None:
        """Resume paused partitions.

        Args:
            *partitions: Partitions, or lists of them; all if there is no argument.

        Raises:
            NotAssigned: A partition is not assigned.
        """
        self._core.resume(partitions)

    @property
    def paused(self) -> Sequence[TopicPartition]:
        """The paused partitions."""
        return self._core.paused()

    @hot_path
    def high_watermark(self, partition: TopicPartition) -> int | None:
        """Get the high watermark from the latest Fetch response.

        Args:
            partition: An assigned partition.

        Returns:
            The offset, or None before the first response.

        Raises:
            NotAssigned: The partition is not assigned.
        """
        high_watermark = self._subscription.state(partition).high_watermark
        return high_watermark if high_watermark >= 0 else None

    @hot_path
    def lag(self, partition: TopicPartition) -> int | None:
        """Get the distance from the position to the high watermark, or under READ_COMMITTED the last stable offset.

        Records that have been fetched and still wait in the buffer count towards the lag. While `process` runs, the
        records that `process` has taken from the buffer and not finished count too.

        The partition's end comes from the last Fetch response. If `process` has stopped fetching because its handlers
        are behind, the consumer looks the end up every 5 seconds.

        Args:
            partition: An assigned partition.

        Returns:
            The number of offsets, or None if not known yet.

        Raises:
            NotAssigned: The partition is not assigned.
        """
        return self._core.lag(partition)

    def status(self) -> ConsumerStatus:
        """Describe the consumer for a health check or for metrics, without sending a request.

        Returns:
            Whether it can do its job and why not, its membership, the times since its last contact and commit, and the
            progress in each partition.
        """
        self._cluster.check_loop()
        core, now = self._core, asyncio.get_running_loop().time()

        def since(time: float | None) -> float | None:
            return None if time is None else now - time

        partitions = {}
        for partition, state in core.subscription.states.items():
            pending_records, oldest_pending_seconds = core.progress.pending(state)
            lag = None if is_unreadable(state) else self.lag(partition)
            partitions[partition] = ConsumerPartitionStatus(lag, pending_records, oldest_pending_seconds)
        group = core.group
        if group is not None and group.is_subscribed:
            membership, seconds_since_contact = group.standing, group.lease.seconds_since_renewal
        else:
            membership, seconds_since_contact = "none", since(core.fetcher.responded_at)
        return ConsumerStatus(
            membership=membership,
            seconds_since_contact=seconds_since_contact,
            seconds_since_commit=None if group is None else since(group.commits.committed_at),
            partitions=partitions,
            problems=self._running_call.problems(now),
            dead_letters=self._running_call.letters.total,
        )

    # ---- workers

    async def process(
        self,
        handler: Callable[[ConsumerRecord[ReadKeyT, ReadValueT]], Any]
        | Batched[ConsumerRecord[ReadKeyT, ReadValueT], Any],
        *,
        concurrency: int = 1,
        order: str = "key",
        until_end: bool = False,
        on_error: Callable[[FailedRecord], Any] | DeadLetters | None = None,
        max_pending_records: int = 10_000,
        drain_timeout_ms: float = 30_000,
        stop_on_signal: bool = False,
    ) -> None:
        """Call a handler for each record, until the consumer is closed.

        A record is finished when its handler returns, and only an unbroken run of finished records is committed. That
        happens every `auto_commit_interval_ms`, before a revocation and at the end, whatever `enable_auto_commit` says.
        The commit's metadata lists the records that are finished beyond it, which the next `process` skips. No record
        starts while the group has not confirmed the membership within the session timeout.

        Outages are logged and outlasted, except with `until_end`. Cancelling this call cancels the running handlers.

        Args:
            handler: An `async def` function that takes a record, or `Batched` for one that takes a list of them. A
                plain function must not block. It may return `Retry(delay_ms)` to be called again.
            concurrency: The most handlers that run at once.
            order: Which records of a partition run one after another: those with the same "key", all of the
                "partition", or "none". A record without a key waits for no other under "key".
            until_end: As for `records`.
            on_error: What happens when the handler or a deserializer raises an `Exception`: `DeadLetters`, or a
                function that is awaited if necessary. It returns `Retry(delay_ms)`, `Skip()`, or None to raise.
            max_pending_records: How far a partition is read past its oldest unfinished record. `max_buffered_bytes`
                also limits the size of those records.
            drain_timeout_ms: How long a revocation, an error or `close` waits for running handlers before it cancels
                them. A revocation waits at most half of `max_poll_interval_ms`.
            stop_on_signal: SIGTERM and SIGINT close the consumer, and this call returns. The earlier signal handlers
                are then restored. A second SIGINT goes to the earlier handler. After a SIGTERM, later calls with this
                option stop at once.

        Raises:
            Exception: The first error of a handler, a deserializer, `on_error` or the listener. No record starts after
                it, and finished work is committed first. The positions are then at the first unfinished records.
            KafkaError: Reading failed permanently.
            NotAssigned: There is no assignment or subscription.
            RuntimeError: `process` is already running, or something else has cancelled a handler.
            ValueError: `stop_on_signal` is used outside the main thread.
        """
        options = ProcessOptions(
            handler, concurrency, order, until_end, on_error, max_pending_records, drain_timeout_ms
        )
        with self._running_call.signals(stop_on_signal, asyncio.get_running_loop()):
            error = await self._running_call.process(options)
        if error is not None:
            raise error

    async def transform(
        self,
        handler: Callable[
            [ConsumerRecord[ReadKeyT, ReadValueT]],
            Awaitable[Outputs[NewKeyT, NewValueT]] | Outputs[NewKeyT, NewValueT],
        ]
        | Batched[
            ConsumerRecord[ReadKeyT, ReadValueT],
            Awaitable[Iterable[Outputs[NewKeyT, NewValueT]]] | Iterable[Outputs[NewKeyT, NewValueT]],
        ],
        producer: Producer[NewKeyT, NewValueT],
        *,
        concurrency: int = 1,
        order: str = "key",
        until_end: bool = False,
        on_error: Callable[[FailedRecord], Any] | DeadLetters | None = None,
        max_pending_records: int = 10_000,
        drain_timeout_ms: float = 30_000,
        stop_on_signal: bool = False,
    ) -> None:
        """Like `process`, but write the records that the handler returns exactly once, in the order of their inputs.

        Each transaction takes the outputs and dead letters of every partition's unbroken run of finished records, and
        the offset after that run. No other commit is made, except that of a starting position. A handler may run again
        after a crash or a rebalance, so its effects outside the cluster can be repeated.

        Args:
            handler: Takes a record, and returns a list of `NewRecord`, a single one, or None. With `Batched`, it takes
                a list of records, and returns such an entry for each.
            producer: A producer with a `transactional_id` that no other process uses. Only this call can write with it.
            concurrency: As for `process`.
            order: As for `process`.
            until_end: As for `process`.
            on_error: As for `process`. It also gets the error of an output that cannot be serialized or is refused.
            max_pending_records: As for `process`. A record is pending, with its outputs, until it is committed.
            drain_timeout_ms: As for `process`.
            stop_on_signal: As for `process`.

        Raises:
            Exception: As for `process`.
            ProducerFenced: A newer producer has the transactional id.
            ValueError: The producer has no `transactional_id`, or the consumer has no `group` or an `isolation_level`
                other than "read_committed".
        """
        options = ProcessOptions(
            handler, concurrency, order, until_end, on_error, max_pending_records, drain_timeout_ms, producer=producer
        )
        with self._running_call.signals(stop_on_signal, asyncio.get_running_loop()):
            error = await self._running_call.process(options)
        if error is not None:
            raise error

    async def replay(
        self,
        handler: Callable[[ConsumerRecord[ReadKeyT, ReadValueT]], Any]
        | Batched[ConsumerRecord[ReadKeyT, ReadValueT], Any],
        dead_letters: DeadLetters,
        *,
        outdated: str | None = None,
        producer: Producer | None = None,
        concurrency: int = 1,
        order: str = "key",
        max_pending_records: int = 10_000,
        drain_timeout_ms: float = 30_000,
        stop_on_signal: bool = False,
    ) -> ReplayResult:
        """Call a handler for each dead letter of this consumer's group that no replay has finished, and return.

        A finished letter gets a receipt in the dead-letter topic, and one that is still bad stays for the next replay.
        This neither joins the group nor commits, so the workers may run. Run only one replay of a group at a time.

        A crash between the handler and the receipt repeats the letter. A record that was stored twice before a replay
        is handled once, but one that fails again afterwards is a new letter. Letters of aborted transactions are left
        out. Those behind an open transaction wait for the next replay; with `producer`, this one waits for them.

        A letter from a compacted topic is *outdated* if its key has a later committed record in the same partition, or
        if compaction has removed its record and that was no tombstone. To find out, the replay reads that partition
        from its oldest letter on. A letter that cannot be checked runs, with a warning. One that is stored after the
        check may be left to the next replay.

        If a replay dies without having finished a letter, the next one begins with one letter at a time. If two of
        those die or hang in the same letter, later replays log it, and run it last. Only the letters that must follow
        it under `order` wait for it.

        Args:
            handler: As for `process`. Its record has the topic, partition, offset and timestamp of the one that failed.
                Its calls of `commit` do nothing.
            dead_letters: The workers' `on_error`. Other failures are retried as by `process` with `until_end`.
                A letter that uses up `max_attempts` stays for the next replay.
            outdated: None leaves outdated letters unfinished, with a warning. "skip" finishes them without the handler.
                "run" handles them like all others, and reads no other topic; use it if each record is an event.
            producer: For the letters of `transform`, a transactional producer. The outputs that the handler returns are
                then written in one transaction with the letter's receipt.
            concurrency: As for `process`.
            order: As for `process`, within the partitions of the dead-letter topic.
            max_pending_records: As for `process`.
            drain_timeout_ms: As for `process`.
            stop_on_signal: As for `process`.

        Returns:
            How many letters this call has finished, and how many are left.

        Raises:
            ClientClosed: A closed consumer is asked for the same replay a second time.
            Exception: The handler has kept failing with an error that shows a bug.
            KafkaError: The topic cannot be read, an outage prevents the check, or a receipt cannot be stored.
            RuntimeError: `replay` is already running on this consumer.
        """
        options = ProcessOptions(
            handler, concurrency, order, True, dead_letters, max_pending_records, drain_timeout_ms, producer=producer
        )
        with self._running_call.signals(stop_on_signal, asyncio.get_running_loop()):
            outcome = await self._running_call.replay(options._replace(outdated=outdated))
        if isinstance(outcome, BaseException):
            raise outcome
        return outcome

    def _letter_reader(self, isolation_level: IsolationLevel, *, waits_for_transactions: bool = False) -> Reader:
        """Return a consumer like this one that has no group, creates no topic, and starts at the beginning."""
        core = self._core
        consumer = Consumer(
            core.bootstrap,
            settings=_with_overrides(core.settings, "earliest", isolation_level),
            key_deserializer=core.key_deserializer,
            value_deserializer=core.value_deserializer,
            cluster=replace(core.cluster.settings, allow_auto_create_topics=False),
            clock=core.clock,
        )
        consumer._core.fetcher.open_transactions.is_watching = waits_for_transactions
        call = consumer._running_call
        call.meter, call.spans = self._running_call.meter, self._running_call.spans
        return Reader(consumer, call)

    # ---- polls

    @hot_path
    async def next_batch(
        self, timeout_ms: int | None = None, *, max_records: int | None = None, join_batches: bool = False
    ) -> ConsumerBatch | None:
        """Read the next batch of any assigned partition. This is much cheaper than reading single records.

        Args:
            timeout_ms: How long to wait; None waits indefinitely.
            max_records: The most records to return. By default a batch is as large as its producer made it.
            join_batches: Add the partition's following batches that are already buffered, up to `max_records`.

        Returns:
            The batch, or None on timeout.

        Raises:
            NotAssigned: There is no assignment or subscription.
            ClientClosed: The consumer is closed.
            ValueError: The consumer has a group, and the program has not chosen `enable_auto_commit`.
            KafkaError: A partition failed permanently or for `api_timeout_ms`. The consumer stays usable; after
                `CorruptMessage`, seek past the batch.
        """
        take = partial(self._poller.batch_taker(max_records, join_batches), NO_LIMIT)
        return await self._poller.poll(take, timeout_ms)

    @overload
    async def next_record(
        self, timeout_ms: int | None = None, *, deserialize: Literal[True] = True
    ) -> ConsumerRecord[ReadKeyT, ReadValueT] | None: ...
    @overload
    async def next_record(self, timeout_ms: int | None = None, *, deserialize: bool) -> ConsumerRecord | None: ...
    @hot_path
    async def next_record(self, timeout_ms: int | None = None, *, deserialize: bool = True) -> ConsumerRecord | None:
        """Read the next record of any assigned partition.

        Args:
            timeout_ms: How long to wait; None waits indefinitely.
            deserialize: If False, return the key and value as bytes.

        Returns:
            The record, or None on timeout.

        Raises:
            KafkaError: As for `next_batch`.
            Exception: A deserializer's exception, with the raw record as its `consumer_record` attribute. The position
                stays at that record until the next poll, which continues after it. Seek to it to retry.
            RegistryError: A deserializer cannot get the next record's schema for now. The next poll tries it again.
        """
        if deserialize is not True:
            deserialize = conform("deserialize", deserialize, bool)
        poller = self._poller
        if deserialize and poller.preparations is not None:
            return await poller.poll(poller.take_record, timeout_ms)
        # The fast path: a record that is already buffered is returned without the cost of a second coroutine.
        if current_task(poller.loop) is not poller.reader:
            poller.set_reader()
        self._collector.last_returned = None  # asking for a record shows that the previous one is finished
        if not poller.is_closed and (poller.group is None or poller.group.try_poll()):
            record = self._collector.take_without_yielding(deserialize)
            if record is not None:
                return record
        return await poller.poll(partial(self._collector.take_record, deserialize), timeout_ms)

    def batches(
        self, *, max_records: int | None = None, join_batches: bool = False, until_end: bool = False
    ) -> AsyncIterator[ConsumerBatch]:
        """Iterate over batches until the consumer is closed. Raises the errors of `next_batch`.

        Args:
            max_records: The most records in a batch.
            join_batches: As for `next_batch`.
            until_end: As for `records`.

        Returns:
            The iterator.
        """
        take = self._poller.batch_taker(max_records, join_batches)
        until_end_of = self if until_end else None  # the poller finds the end through this consumer's public methods
        return self._poller.iterate(take, until_end_of)

    def records(self, *, until_end: bool = False) -> AsyncIterator[ConsumerRecord[ReadKeyT, ReadValueT]]:
        """Iterate over records until the consumer is closed. Raises the errors of `next_record`.

        Args:
            until_end: Read only the records that are waiting, then auto-commit if enabled and stop. A member first
                waits for its assignment, and raises if joining keeps failing. Paused partitions are left out. It
                waits for the transactions that are open, and raises `BlockedByTransaction` after `api_timeout_ms`.
                If a rebalance refuses the last commit, the member joins again and repeats the uncommitted records.
                It raises the fifth such refusal.

        Returns:
            The iterator.
        """
        if not until_end:
            return self
        # The poller passes the offset at which to stop. Only a batch has to be cut there, so it is ignored here.
        return self._poller.iterate(lambda _end_offset: self._poller.take_record(), until_end_of=self)

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> ConsumerRecord[ReadKeyT, ReadValueT]:
        """Iterate over records until the consumer is closed. Raises the errors of `next_record`."""
        # This repeats the fast path of `next_record`, because a shared helper would cost a call per record.
        poller = self._poller
        if current_task(poller.loop) is not poller.reader:
            poller.set_reader()
        self._collector.last_returned = None
        if poller.preparations is None and not poller.is_closed and (poller.group is None or poller.group.try_poll()):
            record = self._collector.take_without_yielding()
            if record is not None:
                return record
        record = await poller.poll(poller.take_record, None, ends_on_close=True)
        if record is None:
            raise StopAsyncIteration
        return record


async def partitions_of_topics(consumer: Consumer, topics: Iterable[Topics]) -> list[TopicPartition]:
    """Look up the partitions of several topics with one request."""
    names = flatten_topics(topics)
    await core_of(consumer).cluster.load_topics(names)
    return [partition for topic in names for partition in await consumer.partitions_of(topic)]


def core_of(consumer: Consumer) -> ConsumerCore:
    """Return the inside of a consumer, on which the blocking consumer and the command line build."""
    return consumer._running_call.core


def running_call_of(consumer: Consumer) -> ConsumerCalls:
    """Return the object through which the blocking consumer runs and stops its handlers."""
    return consumer._running_call


def _group_settings(group: GroupSettings | str | None, enable_auto_commit: bool | None) -> GroupSettings | None:
    settings = GroupSettings(group_id=group) if isinstance(group, str) else group
    if settings is None or enable_auto_commit is None:
        return settings
    return replace(settings, enable_auto_commit=enable_auto_commit)


def _with_overrides(
    settings: FetchSettings, auto_offset_reset: str | None, isolation_level: IsolationLevelLike | None
) -> FetchSettings:
    if auto_offset_reset is not None:
        settings = replace(settings, auto_offset_reset=auto_offset_reset)
    if isolation_level is not None:
        settings = replace(settings, isolation_level=isolation_level)
    return settings
