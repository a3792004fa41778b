"""Applications that write: every record is stored once and in order, or its failure is reported."""

import asyncio
from contextlib import suppress

from ottla.client import Producer, ProducerSettings
from ottla.client.errors import CommitOutcomeUnknown, DeliveryExpired
from ottla.errors import (
    InvalidProducerEpoch,
    InvalidProducerIdMapping,
    KafkaError,
    ProducerFenced,
    UnknownTopicOrPartition,
)
from ottla.model import NO_OFFSET
from tests.simulation.applications.process import Application, Bug
from tests.simulation.applications.stage import VIEW_KEY
from tests.simulation.model import Transaction, require

FATAL_ERRORS = (ProducerFenced, InvalidProducerEpoch, InvalidProducerIdMapping, CommitOutcomeUnknown)
"""After these, the manual tells an application to close its producer."""


class Writer(Application):
    """Sends bursts of records, and awaits their deliveries, flushes, or leaves them to `close`."""

    EXPECTED_ERRORS = (UnknownTopicOrPartition,)  # a new partition is unknown until the next metadata refresh

    def __init__(self, stage, name):
        super().__init__(stage, name)
        self.unconfirmed = []
        """The writes since the last flush whose outcome the application does not know."""
        self.in_progress = []
        """The partitions of those writes and of the current burst, which the operator must not delete."""
        self.succeeded_at = -1

    async def main(self):
        async with new_producer(self) as producer:
            while not self.is_stopping:
                await asyncio.sleep(self.random.uniform(0, 12))
                began = self.loop.now
                try:
                    await self.burst(producer)
                except KafkaError as error:
                    self.tolerate(error, began)
                self.maybe_fail(0.03)

    async def burst(self, producer):
        began = self.loop.now
        sent = await self.send_some(producer)
        if self.world.chance(0.5):
            for partition, write, delivery in sent:
                self.unconfirmed.remove(write)
                offset = (await delivery).offset
                confirm([write])
                if offset != NO_OFFSET:
                    partition.observe_offset(write, offset)
                else:
                    require(self.stage.was_disturbed(began), "no offset", partition, write)
            self.succeeded_at = self.loop.now
        if self.world.chance(0.6):
            flushed, self.unconfirmed = self.unconfirmed, []
            await producer.flush()
            confirm(flushed)
            self.in_progress = []

    async def send_some(self, producer, transaction=None):
        sent = []
        for _ in range(self.random.randint(1, 12 if self.stage.has_batches else 6)):
            partition = self.random.choice([one for topic in self.stage.writable for one in topic.partitions])
            self.in_progress.append(partition)
            key = self.random.choice((b"a", b"a", b"b", b"c", None)) if self.stage.has_keys else None
            event_ms = self._event_time_ms()
            write = partition.new_write(event_ms or self.loop.wall_ms(), key, self, transaction)
            if self.stage.has_views:
                write.key = b"%b-%d-%d" % (VIEW_KEY, partition.index, self.random.randrange(4))
                write.is_tombstone = self.world.chance(0.25)
            sent.append((partition, write, await send(producer, partition, write, event_ms)))
            self.unconfirmed.append(write)
        return sent

    def _event_time_ms(self):
        """Records for `process` share timestamps. Rising ones would void a finished list that is off by one."""
        now_ms = self.loop.wall_ms()
        return now_ms - now_ms % 60_000 if self.stage.has_keys else None

    def on_exit(self, error):
        """A loss at the exit must show in the exception or in the log."""
        is_logged = any(not warning.startswith("waiting for") for warning in self.warnings)
        is_reported = isinstance(error, KafkaError) or getattr(error, "__notes__", None) or is_logged
        if error is None or not is_reported:
            confirm(self.unconfirmed)


class Closer(Writer):
    """Fills its buffer and closes, and is cancelled at random points of that close, often many times."""

    def __init__(self, stage, name):
        super().__init__(stage, name)
        self.deliveries = []

    async def main(self):
        async with new_producer(self) as producer:
            while not self.is_stopping:
                await asyncio.sleep(self.random.uniform(0, 5))
                began = self.loop.now
                try:
                    await self.fill_buffer(producer)
                except KafkaError as error:
                    self.tolerate(error, began)
                if self.misbehaves(0.6):
                    self._cancel_at_random()
                    if self.world.chance(0.5):
                        await producer.close()
                    return

    async def fill_buffer(self, producer):
        for _, _, delivery in await self.send_some(producer):
            self.deliveries.append(delivery)
        if not self.stage.is_wild:
            await self.burst(producer)

    def _cancel_at_random(self):
        self._awaits_left = self.random.choice((-1, 0, 0, 1, 2))
        for _ in range(self.random.randrange(6)):
            delay = self.random.choice((0, self.random.uniform(0, 0.02), self.random.uniform(0, 15)))
            self.loop.call_later(delay, self.random.choice((self.cancel, self._cancel_all_tasks)))

    def _cancel_all_tasks(self):
        """As `asyncio.run` does at its end."""
        self.cancel()
        for task in self.tasks:
            task.cancel()

    def on_exit(self, error):
        super().on_exit(error)
        for delivery in self.deliveries:
            require(delivery.is_done, "unsettled record", self)
            failure = delivery._batch.error
            is_discarded = isinstance(failure, DeliveryExpired) and "closed before delivery" in str(failure)
            require(not is_discarded, "discarded buffer", self, failure)


class Loader(Writer):
    """Calls `send_many`, with a source that is quick or waits, and that sometimes raises."""

    async def main(self):
        self.chosen = {}
        """The partition of each value, which the model must know before it is sent."""
        async with new_producer(self, partitioner=lambda topic, key, value, count: self.chosen[value]) as producer:
            while not self.is_stopping:
                await asyncio.sleep(self.random.uniform(0, 12))
                began = self.loop.now
                try:
                    await self.load(producer)
                except KafkaError as error:
                    self.tolerate(error, began)
                self.in_progress = []

    async def load(self, producer):
        topic, writes = self.random.choice(self.stage.writable), {}
        self.in_progress = list(topic.partitions)

        def values():
            for _ in range(self.random.randint(0, 12)):
                self.maybe_fail(0.03)
                partition = self.random.choice(topic.partitions)
                key = self.random.choice((b"a", b"b", None)) if self.stage.has_keys else None
                write = partition.new_write(self.loop.wall_ms(), key, self)
                value = b"%d" % write.serial
                writes[value], self.chosen[value] = write, partition.index
                yield value

        async def slowly():
            for value in values():
                yield value
                await asyncio.sleep(self.random.choice((0, 0.003, 1)))

        source = self.random.choice((values, slowly))()
        with suppress(Bug):  # the values before it must be stored too
            count = await producer.send_many(topic.name, source, key=lambda value: writes[value].key)
            require(count == len(writes), "wrong count", self, count)
        confirm(writes.values())
        self.succeeded_at = self.loop.now


class TransactionalWriter(Writer):
    """Commits and aborts transactions. A restart fences the previous run."""

    async def main(self):
        async with new_producer(self, transactional_id=self.name) as producer:
            while not self.is_stopping:
                await asyncio.sleep(self.random.uniform(0, 15))
                began = self.loop.now
                try:
                    await self.transact(producer)
                except FATAL_ERRORS:
                    raise
                except (KafkaError, Bug) as error:
                    self.tolerate(error, began)
                except TimeoutError:
                    self.trace("gave up waiting")
                self.unconfirmed, self.in_progress = [], []

    async def transact(self, producer):
        transaction = Transaction()
        limit = self.random.uniform(0, 0.03) if self.misbehaves(0.15) else None
        async with asyncio.timeout(limit), producer.transaction():
            sent = await self.send_some(producer, transaction)
            await asyncio.sleep(self.random.choice((0, 0, 3)))
            self.maybe_fail(0.15)
            transaction.request_commit()
        transaction.observe_commit(self)
        self.succeeded_at = self.loop.now
        for partition, write, delivery in sent:
            partition.observe_offset(write, delivery.result().offset)

    def on_exit(self, error):
        """Only a commit promises anything."""


def new_producer(application, partitioner=None, **settings):
    choose = application.random.choice
    chosen = ProducerSettings(
        linger_ms=choose((0, 5, 2000)),
        batch_size=choose((0, 100, 65_536)),
        buffer_memory=choose((500, 1 << 20, 1 << 20)),
        max_in_flight=choose((1, 5, 5)),
        delivery_timeout_ms=choose((20_000, 120_000)),
        max_block_ms=choose((10_000, 60_000)),
        **settings,
    )
    options = {"cluster": application.cluster, "clock": application.loop, "partitioner": partitioner}
    return Producer(application.address, settings=chosen, **options)


async def send(producer, partition, write, timestamp_ms=None):
    topic, value = partition.topic.name, b"%d" % write.serial
    options = {"key": write.key, "partition": partition.index, "timestamp_ms": timestamp_ms}
    if write.is_tombstone:
        return await producer.enqueue(topic, None, headers={"serial": value}, **options)
    return await producer.enqueue(topic, value, **options)


def confirm(writes):
    for write in writes:
        write.is_acknowledged = True


def check_confirmed_writes(partition):
    """Call this once the whole log has been read."""
    for write in partition.writes.values():
        require(write.offset is not None or not write.is_acknowledged, "silent loss", partition, write)
