"""Applications that use `Consumer.transform`: committed outputs and dead letters equal the committed inputs."""

import asyncio
import math
from collections import defaultdict

from ottla.client import (
    Consumer,
    DeadLetters,
    FetchSettings,
    GroupSettings,
    NewRecord,
    Producer,
    ProducerSettings,
)
from ottla.client.errors import ClientClosed
from ottla.common.protocol.messages.offset_commit import OffsetCommitRequest
from ottla.common.protocol.messages.txn_offset_commit import TxnOffsetCommitRequest
from ottla.errors import KafkaError, MessageTooLarge
from tests.simulation.applications.batches import check_offset_order, choose_handler
from tests.simulation.applications.members import PROTOCOLS, Member
from tests.simulation.applications.process import Bug, WorkerApplication
from tests.simulation.applications.processors import DEAD, BadRecord, read_committed
from tests.simulation.applications.stage import MAX_POLL_SECONDS, SESSION_SECONDS
from tests.simulation.model import COMMITTED, require

OUTPUT = "output"
MAX_MESSAGE_BYTES = 1500


def is_bad(serial):
    return serial % 7 == 0


def has_large_output(serial):
    return serial % 19 == 0


def outputs_of(origin, serial):
    """Return the values that a record's handler writes."""
    return [f"{origin} {number}".encode() for number in range((1, 1, 2, 1, 2, 0)[serial % 6])]


def _origin_of(record):
    return f"{record.topic}-{record.partition}@{record.offset}"


def _entry_of(record):
    serial = int(record.value)
    values = outputs_of(_origin_of(record), serial) + [bytes(MAX_MESSAGE_BYTES)] * has_large_output(serial)
    return [NewRecord(OUTPUT, value, key=record.key) for value in values]


class Line:
    """A group whose members transform records."""

    def __init__(self, stage, name, topics):
        self.name = name
        self.topics = topics
        self.protocol = stage.world.random.choice(list(PROTOCOLS))
        self.is_static = stage.world.chance(0.3)
        stage.has_keys = True
        self.uses_kip_890 = stage.network.has_features = stage.world.seed % 3 != 0
        stage.world.trace("group:", vars(self))
        self.members = []

    async def check_results(self, stage, committed_offsets):
        """Call this once the inputs have been read. A record that was trimmed may lack its results, but only all."""
        outputs, letters = defaultdict(list), defaultdict(list)
        offsets = defaultdict(list)
        for record in await read_committed(stage, OUTPUT):
            origin = record.value.split()[0].decode()
            outputs[origin].append(record.value)
            source, _, offset = origin.partition("@")
            offsets[source].append(int(offset))
        for record in await read_committed(stage, DEAD):
            letters[dict(record.headers)["ottla.dead.origin"].decode()].append(record.value)
        for source, end in committed_offsets.items():
            for offset, write in source.by_offset.items():
                if write.transaction.state == COMMITTED and offset < end:
                    origin, serial = f"{source}@{offset}", write.serial
                    found = outputs.pop(origin, []), letters.pop(origin, [])
                    is_dead = is_bad(serial) or has_large_output(serial)
                    expected = ([], [b"%d" % serial]) if is_dead else (outputs_of(origin, serial), [])
                    is_gone = offset < source.trimmed_to and found == ([], [])
                    require(found == expected or is_gone, "not exactly once", origin, "has", found, "for", expected)
        require(not outputs and not letters, "result without a committed input", *outputs, *letters)
        for source, order in offsets.items():
            require(order == sorted(order), "reordered outputs", source, order)


class Transformer(WorkerApplication):
    """Its handlers are slow, fail and close the consumer. In a storm, it is cut off in the middle of transactions."""

    EXPECTED_ERRORS = Member.EXPECTED_ERRORS

    def __init__(self, group, stage, name):
        super().__init__(stage, name)
        choose = self.random.choice
        self.group = group
        self.options = {
            "concurrency": choose((1, 3, 16, 16)),
            "order": choose(("key", "key", "partition", "none")),
            "max_pending_records": choose((2, 6, 1000, 1000)),
            "drain_timeout_ms": choose((0, 2000, 30_000)),
        }
        self._handler = choose_handler(self, self.handle)
        self._lanes = {}
        """For the task of each running handler, the lanes of its records."""
        group.members.append(self)

    def new_consumer(self):
        choose, group = self.random.choice, self.group
        settings = GroupSettings(
            group_id=group.name,
            group_instance_id=self.name if group.is_static else None,
            session_timeout_ms=SESSION_SECONDS * 1000,
            heartbeat_interval_ms=2500,
            max_poll_interval_ms=MAX_POLL_SECONDS * 1000,
            enable_auto_commit=self.world.chance(0.7),
            auto_commit_interval_ms=choose((300, 5000)),
            **PROTOCOLS[group.protocol],
        )
        fetching = FetchSettings(
            fetch_max_wait_ms=5000,
            fetch_max_bytes=16_000,
            max_buffered_bytes=choose((3000, 1 << 20)),
            isolation_level="read_committed",
            auto_offset_reset="earliest",
        )
        return Consumer(self.address, settings=fetching, group=settings, cluster=self.cluster, clock=self.loop)

    async def main(self):
        self.trace("uses", self.options)
        timeout_ms = self.random.choice((10_000, 40_000))
        settings = ProducerSettings(transactional_id=self.name, transaction_timeout_ms=timeout_ms)
        producer = Producer(self.address, settings=settings, cluster=self.cluster, clock=self.loop)
        async with producer, self.new_consumer() as self.consumer:
            await self.consumer.subscribe(self.group.topics)
            while not self.is_stopping and not self.is_closing:
                await self._transform(producer)

    async def _transform(self, producer):
        began, until_end = self.loop.now, self.misbehaves(0.3)
        options = self.options | {"on_error": DeadLetters(DEAD, bad=(BadRecord, MessageTooLarge))}
        self.trace("transforms", "until the end" * until_end)
        try:
            await self.consumer.transform(self._handler, producer, until_end=until_end, **options)
        except KafkaError as error:
            require(until_end or not error.retriable, "gave up in an outage", self, error)
            if not error.retriable or isinstance(error, ClientClosed):
                raise
            self.tolerate(error, began - 2 * MAX_POLL_SECONDS)
        except SystemExit:
            if self.world.chance(0.5):
                raise
        else:
            require(until_end or self.is_closing, "returned early", self)
        if not self.is_closing:
            await asyncio.sleep(1)

    async def handle(self, records):
        task = asyncio.current_task()
        self._lanes[task] = self.checked(self._begin, records) or set()  # none after a violation
        try:
            await self._work()
        finally:
            del self._lanes[task]
        if any(is_bad(int(record.value)) for record in records):
            raise BadRecord
        return [_entry_of(record) for record in records]

    def _begin(self, records):
        """Return the lanes of the records. A cancelled handler may still hold one, in a partition that was regained."""
        self.trace("starts", *map(_origin_of, records))
        check_offset_order(self, records)
        lanes = set()
        for record in records:
            lane = {"key": record.key, "partition": True, "none": None}[self.options["order"]] or _origin_of(record)
            lanes.add((self.stage.source_of(record.topic, record.partition, record), lane))
        for task, others in self._lanes.items():
            require(task.cancelling() or lanes.isdisjoint(others), "lane runs twice", self, lanes & others)
        return lanes

    async def _work(self):
        seconds = self.random.choice((0, 0, 0.001, 0.3, 1))
        if self.misbehaves(0.05):
            seconds = self.random.choice((3, SESSION_SECONDS + 4, MAX_POLL_SECONDS + 15))
        await asyncio.sleep(seconds)
        if self.misbehaves(0.005):
            await self.close_consumer()
        if self.misbehaves(0.04):
            raise Bug
        self.maybe_fail(0.01)

    def on_request(self, request):
        require(not isinstance(request, OffsetCommitRequest), "commit outside a transaction", self)
        if isinstance(request, TxnOffsetCommitRequest):
            require(request.member_id, "commit without an identity", self)
            if self.stage.disturbed_until == math.inf and self.world.chance(0.3):
                self.loop.call_later(self.random.uniform(0, 0.01), self._cut_off)

    def _cut_off(self):
        """The scenario reconnects it at the next change of the network's faults, or at the end of the storm."""
        if self.stage.disturbed_until == math.inf:
            self.trace("is cut off")
            self.stage.network.unreachable.append(self)
