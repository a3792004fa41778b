"""Runs `process`, `transform` and `replay` on a `Consumer`, and closes the consumer in step with those calls.

`running_call.py` has what a `ShareConsumer` needs too, and explains the order of a close. This module adds two things:

* While a worker runs, it replaces the consumer's `ProgressTracker`. The consumer's `position`, `lag`, `seek` and
  `pause` then take the worker's pending records into account.
* A replay may run beside the worker. It reads the dead letters with consumers of its own, so it never touches this
  consumer's partitions. It only has to stop when this consumer closes.

Most of the worker's modules are imported on first use, so that a consumer that only polls starts faster.
"""

import asyncio
from importlib import import_module
lazy import shlex

from ottla.client.consumer.backlog import BacklogReader
from ottla.client.consumer.core import ConsumerCore
from ottla.client.consumer.health import find_problems
from ottla.client.consumer.progress import PollTracker
from ottla.client.consumer.records import ConsumerRecord
from ottla.client.errors import ClientClosed
from ottla.client.runtime.foreign_errors import add_note, attribute_of
from ottla.client.worker.running_call import RunningCall
from ottla.model import IsolationLevel, TopicPartition
lazy from ottla.client.producer.outputs import check_transactional, cluster_id_of
lazy from ottla.client.producer.producer import Producer, ProducerSettings
lazy from ottla.client.worker.assembly import Host, assemble_for_partitions
lazy from ottla.client.worker.letters.policy import NOT_COUNTED, DeadLetters, ReplayResult
lazy from ottla.client.worker.options import ProcessOptions
lazy from ottla.client.worker.partitions.source import PartitionSource
lazy from ottla.client.worker.partitions.windows import ConsumerParts
lazy from ottla.client.worker.replay import ReaderFactory, Replay


class ConsumerCalls(RunningCall["PartitionSource"]):
    """The worker and the replay of one `Consumer`. At most one of each runs at a time.

    Args:
        core: The inside of the consumer.
        consumer: The consumer itself. `until_end` uses its public methods, which a subclass may have overridden.
        new_reader: Creates a consumer with which a replay reads the dead-letter topic.
    """

    def __init__(self, core: ConsumerCore, consumer: BacklogReader, new_reader: ReaderFactory) -> None:
        super().__init__(
            core.cluster,
            assemble=self._assemble_worker,
            is_closed=lambda: core.poller.is_closed,
            shut_down=self._stop_and_close,
        )
        self.core = core
        self._consumer = consumer
        self._new_reader = new_reader
        self._replay: Replay | None = None
        self._skipped_topics: set[str] = set()
        """The dead-letter topics whose replay was called after the close."""
        self._reader_at_error: object = None
        """The task that had polled last when an error ended the worker. `problems` uses it to notice a later poll."""

    # ---- the worker

    def import_worker_if_needed(self) -> None:
        """Import the worker before the consumer joins its group, so that the import delays no rebalance or heartbeat.

        A consumer that has not chosen `enable_auto_commit` may not poll, so it can read only through a worker. Any
        other consumer imports the worker when it starts one.
        """
        if self.core.group_settings is not None and self.core.group_settings.enable_auto_commit is None:
            import_module("ottla.client.worker.assembly")

    def _assemble_worker(self, options: ProcessOptions) -> PartitionSource:
        core = self.core
        if options.producer is not None and options.receipts is None:  # a replay's transactions have no offsets
            self._check_stage_producer(options.producer)
        if core.group_settings is not None:
            core.require_group()
        return assemble_for_partitions(
            options,
            Host(core.group_id, self._new_letter_producer, self.letters, core.cluster, self.meter, self.spans),
            self._consumer,
            ConsumerParts(core.poller, core.subscription, core.collector, core.fetcher),
            deserializers=core.plain_deserializers,
            max_bytes=core.settings.max_buffered_bytes,
        )

    def _check_stage_producer(self, producer: Producer) -> None:
        """Raise `ValueError` unless the consumer and the producer can share the transactions of `transform`."""
        check_transactional(producer)
        if self.core.settings.isolation_level is not IsolationLevel.READ_COMMITTED:
            raise ValueError(
                'isolation_level is "read_uncommitted", so `transform` would also copy aborted records; '
                "leave that setting out"
            )
        self.core.require_group()
        own, other = self.core.cluster.cluster_id, cluster_id_of(producer)
        if own and other and own != other:
            raise ValueError(
                f"the consumer reads cluster {own} and the producer writes to {other}, "
                "but a transaction cannot span two"
            )

    def _new_letter_producer(self, *, settings: ProducerSettings) -> Producer:
        core = self.core
        return Producer(core.bootstrap, settings=settings, cluster=core.cluster.settings, clock=core.clock)

    async def _run(self, source: PartitionSource) -> BaseException | None:
        self.core.progress = source
        try:
            error = await super()._run(source)
        finally:
            # The worker has moved each position back to its first unfinished record, so polls can go on from there.
            self.core.progress = PollTracker()
        if error is not None:
            self._reader_at_error = self.core.poller.reader
            self._explain_how_to_skip(error, source)
        return error

    def _explain_how_to_skip(self, error: BaseException, source: PartitionSource) -> None:
        """If a deserializer has stopped the worker, every restart stops there too. Name the command that gets past."""
        record, group_id = attribute_of(error, "consumer_record"), self.core.group_id
        if group_id is None or not isinstance(record, ConsumerRecord):
            return
        first_unfinished = source.given_up.get(TopicPartition(record.topic, record.partition))
        if first_unfinished is None:  # the handler has read that record itself, with another consumer
            return
        place = f"--topic {record.topic} --partition {record.partition} --to {record.offset + 1}"
        command = f"ottla groups reset {shlex.quote(group_id)} {place}"
        note = f"to skip this record, stop the group's workers and run `{command}`"
        if first_unfinished < record.offset:
            note += (
                f". But now that would also skip unfinished records from offset {first_unfinished} on, "
                "so first run the worker again"
            )
        add_note(error, note)

    # ---- the replay

    async def replay(self, options: ProcessOptions) -> ReplayResult | BaseException:
        """Run a replay, and return its result or the error that has ended it."""
        if not self._may_start("replay", is_running=self._replay is not None):
            return self._skip_replay(options)
        replay = self._replay = Replay(
            options, self.core.cluster, self.core.group_id, self._new_reader, self._new_letter_producer
        )
        try:
            error = await replay.run()
        finally:
            self._replay = None
        await self._wait_for_close()
        return replay.result if error is None else error

    def _skip_replay(self, options: ProcessOptions) -> ReplayResult:
        """Return the result for a closed consumer, but only once: a loop that waits for `unfinished=0` would spin."""
        options.check()
        assert isinstance(options.on_error, DeadLetters)
        topic = options.on_error.topic
        if topic in self._skipped_topics:
            raise ClientClosed(f"the consumer is closed, so it cannot replay {topic}")
        self._skipped_topics.add(topic)
        return NOT_COUNTED

    @property
    def is_in_replay(self) -> bool:
        """Whether the caller is a handler of the replay."""
        return self._replay is not None and self._replay.is_in_handler

    # ---- closing

    async def close(self) -> None:
        """Stop the calls and close the consumer. If the close would wait for its own caller, only start it."""
        group = self.core.group
        is_in_listener = group is not None and group.is_in_listener
        if self.is_in_handler or self.is_in_replay or is_in_listener:
            self.close_soon()
            return
        self.stop_reading()
        await self._stop_and_close()
        if self.closing is not None:  # a handler, a listener or a signal has started a close too
            await asyncio.wait([self.closing])

    def stop_reading(self) -> None:
        if self._replay is not None:
            self._replay.request_stop()
        super().stop_reading()
        if self.worker is None:  # a worker goes on polling until its handlers have ended
            self.core.poller.close()

    async def stop(self) -> None:
        await super().stop()
        if self._replay is not None:
            await self._replay.stop()

    async def _stop_and_close(self) -> None:
        try:
            await self.stop()
        finally:
            await self.core.close()

    # ---- health

    def problems(self, now: float) -> dict[str, str]:
        """Return the value of `ConsumerStatus.problems` at the loop time `now`."""
        core = self.core
        failure = self.describe_error()
        # A worker polls on a task of its own, which ends with the worker. So any later poll comes from another task.
        has_polled_since = core.poller.reader is not self._reader_at_error
        if failure is not None and not has_polled_since:
            return {"stopped": failure}
        if core.poller.is_closed:
            return {"stopped": "the consumer is closed"}
        found = find_problems(core.subscription, core.group, core.progress.held, now)
        found |= core.progress.problems()
        found["dead_letters"] = self.letters.describe_run(now)
        return {kind: sentence for kind, sentence in found.items() if sentence is not None}
