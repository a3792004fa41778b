"""Composes the parts of a worker for each kind of call."""

import math
import sys
from collections.abc import Callable
from contextvars import copy_context
from functools import partial
from typing import Any, NamedTuple

from ottla.client.consumer.backlog import BacklogReader
from ottla.client.consumer.deserializing import Deserializers, Preparations
from ottla.client.group.offsets import HANDLER_GROUP
from ottla.client.network.cluster import Cluster
from ottla.client.producer.outputs import OutputWriter
from ottla.client.share.member import ShareGroupMember
from ottla.client.share.records import deserialized_share_record
from ottla.client.worker.batch_schedule import BatchSchedule
from ottla.client.worker.batched import Batched
from ottla.client.worker.ledger import Ledger, OffsetLedger, QueueLedger, TransactionLedger
from ottla.client.worker.letters.letter_format import is_no_receipt
from ottla.client.worker.letters.policy import DeadLetters
from ottla.client.worker.letters.sender import ProducerFactory
from ottla.client.worker.letters.tally import LetterTally
from ottla.client.worker.letters.topic import default_topic
from ottla.client.worker.letters.writer import DeadLetterWriter
from ottla.client.worker.meter import HandlerMeter
from ottla.client.worker.options import ProcessOptions
from ottla.client.worker.partitions.completion import Completion
from ottla.client.worker.partitions.offset_commits import OffsetCommits
from ottla.client.worker.partitions.source import PartitionSource
from ottla.client.worker.partitions.windows import ConsumerParts, Windows
from ottla.client.worker.queue.acknowledgements import Acknowledgements
from ottla.client.worker.queue.delivery_limit import DeliveryLimit
from ottla.client.worker.queue.end import wait_for_end
from ottla.client.worker.queue.last_deliveries import LastDeliveries
from ottla.client.worker.queue.source import QueueSource
from ottla.client.worker.schedule import RecordSchedule, Schedule
from ottla.client.worker.stage.completion import TransactionCommits
from ottla.client.worker.stage.output_keeper import OutputKeeper
from ottla.client.worker.throttle import Throttle
from ottla.client.worker.worker import Worker
lazy from ottla.client.worker.spans import HandlerSpans

type _Spans = HandlerSpans | None


class Host(NamedTuple):
    """What a worker needs of any kind of consumer."""

    group_id: str | None
    new_producer: ProducerFactory
    letters: LetterTally
    cluster: Cluster
    meter: HandlerMeter
    spans: _Spans


def assemble_for_partitions(
    options: ProcessOptions,
    host: Host,
    consumer: BacklogReader,
    parts: ConsumerParts,
    *,
    deserializers: Deserializers | None,
    max_bytes: int,
) -> PartitionSource:
    """Return the source of a worker for `process`, or for `transform` if the options have a producer."""
    options.check()
    throttle = Throttle()
    group, keeper = parts.poller.group, None

    def is_input(topic: str) -> bool:
        is_assigned = any(partition.topic == topic for partition in parts.subscription.states)
        return is_assigned or (group is not None and group.is_subscribed_to(topic))

    dead_letters = None
    if isinstance(options.on_error, DeadLetters):
        dead_letters = _dead_letter_writer(options.on_error, options, host, is_input, throttle)
    if options.producer is not None:
        writer = OutputWriter(options.producer)
        keeper = OutputKeeper(options.function, writer, _patience(options, host), options.receipts, throttle)
        options = options.with_function(keeper.handle_on_thread if options.uses_threads else keeper.handle)
    if host.spans is not None:
        options = host.spans.around(options)
    if dead_letters is not None and keeper is not None:
        dead_letters.keep = keeper.keep_letter
    if dead_letters is not None and group is not None:
        dead_letters.is_subscribed_to = group.is_subscribed_to

    ledger: OffsetLedger | TransactionLedger
    if keeper is None:
        ledger = OffsetLedger(options.max_pending_records, max_bytes)
    else:
        ledger = TransactionLedger(options.max_pending_records, max_bytes)
    may_start = (lambda: True) if group is None else group.lease.is_valid
    new_schedule = partial(_new_schedule, options, ledger, may_start)
    handler_context = copy_context()
    if group is not None:
        handler_context.run(HANDLER_GROUP.set, group.commits.metadata())
    worker = handler_context.run(
        Worker, options, new_schedule, dead_letters, host.letters, host.meter, parts.poller.preparations, throttle
    )
    windows = Windows(worker, parts)
    completion: Completion
    if isinstance(ledger, OffsetLedger):
        completion = OffsetCommits(ledger, windows, host.group_id or "")
    else:
        assert keeper is not None
        completion = TransactionCommits(worker, ledger, parts, windows, keeper)
    return PartitionSource(worker, consumer, parts, windows, completion, deserializers)


def assemble_for_queue(
    options: ProcessOptions,
    host: Host,
    member: ShareGroupMember,
    deserializers: Deserializers | Preparations,
) -> QueueSource:
    """Return the source of a worker for `ShareConsumer.process`."""
    options.check()
    throttle = Throttle()
    locks, membership = member.locks, member.membership

    def admits(record: Any) -> bool:
        """Return whether a job may start: it is no receipt, and this worker still holds its lock."""
        return is_no_receipt(record) and locks.may_start(record)

    def may_start() -> bool:
        return last_deliveries.may_start_jobs()

    def is_subscribed_to(topic: str) -> bool:
        return topic in membership.topics

    ledger = QueueLedger(options.max_pending_records, max_bytes=sys.maxsize)
    new_schedule = partial(_new_schedule, options, ledger, may_start)
    options = options._replace(admits=admits, decode=deserialized_share_record)
    if host.spans is not None:
        options = host.spans.around(options)
    policy = options.on_error if isinstance(options.on_error, DeadLetters) else None
    default_policy = DeadLetters(default_topic(member.group_id))
    letters = _dead_letter_writer(policy or default_policy, options, host, is_subscribed_to, throttle)
    letters.is_subscribed_to = is_subscribed_to
    preparations = deserializers if isinstance(deserializers, Preparations) else None
    worker = Worker(
        options, new_schedule, letters if policy else None, host.letters, host.meter, preparations, throttle
    )
    end = partial(wait_for_end, host.cluster, member) if options.until_end else None
    acknowledgements = Acknowledgements(member)
    limit = DeliveryLimit(host.cluster, member.group_id, throttle)
    last_deliveries = LastDeliveries(worker, letters, member, acknowledgements, limit, host.cluster)
    return QueueSource(worker, ledger, member, acknowledgements, last_deliveries, deserializers, end)


def _new_schedule(
    options: ProcessOptions, ledger: Ledger, may_start: Callable[[], bool], notify: Callable[[], None]
) -> Schedule:
    handler = options.handler
    if not isinstance(handler, Batched):
        return RecordSchedule(ledger, options.order, options.concurrency, notify, may_start)
    return BatchSchedule(
        ledger,
        options.order,
        options.concurrency,
        notify,
        may_start,
        batch_size=handler.max_records,
        wait_seconds=handler.max_wait_ms / 1000,
    )


def _dead_letter_writer(
    policy: DeadLetters, options: ProcessOptions, host: Host, is_input: Callable[[str], bool], throttle: Throttle
) -> DeadLetterWriter:
    patience_seconds = _patience(options, host)
    return DeadLetterWriter(
        policy, host.cluster, is_input, host.new_producer, host.group_id, host.letters, throttle, patience_seconds
    )


def _patience(options: ProcessOptions, host: Host) -> float:
    """Return how many seconds a call waits for what keeps failing. A service waits for ever."""
    return host.cluster.api_timeout_ms / 1000 if options.until_end else math.inf
