"""Plain, idempotent and transactional producers."""

import asyncio
from collections import Counter
from contextlib import suppress
from copy import copy
from itertools import pairwise

from ottla import errors
from ottla.model import TRANSACTION_TOPIC
from tests.simulation.clients.client import GROUP, TRANSACTION, Client, check_exists, topics_field
from tests.simulation.loop import DAY
from tests.simulation.model import OPEN, Transaction, require
from tests.simulation.network import check
from tests.simulation.settings import JAFKA_TOPIC


class PlainProducer(Client):
    """Has no producer id, and so never retries. It is the only one that a topic in Jafka's format accepts."""

    RESETTING_ERRORS = (errors.InvalidTimestamp,)
    PAUSE_SECONDS = 2

    async def step(self):
        partitions = self.model.partitions(JAFKA_TOPIC) or [self.choose_partition()]
        first = self.random.choice(partitions)
        others = [one for one in self.model.partitions() if one.topic is first.topic and self.world.chance(0.4)]
        await self.produce_to_several(
            {one: self.new_writes(one, self.random.randint(1, 3)) for one in dict.fromkeys([first, *others])}
        )


class Producer(Client):
    """Pipelines batches and retries them until they are acknowledged."""

    RESETTING_ERRORS = (errors.OutOfOrderSequenceNumber, errors.InvalidTimestamp)
    USES_JAFKA_TOPIC = False

    def reset(self):
        self.identity = None
        self.sent_serial = 0
        self.sequences = Counter()
        self.age_ms = self.random.choice((0, 0, 0, 2 * DAY, 30 * DAY)) * 1000

    def adopt(self, response):
        check(response.error_code)
        self.identity = response.producer_id, response.producer_epoch
        self.sequences = Counter()

    async def initialize(self):
        self.adopt(await self.call("INIT_PRODUCER_ID", 5, transactional_id=None))

    def new_batch(self, partition, transaction=None):
        count, sequence = self.random.randint(1, 3), self.sequences[partition]
        self.sequences[partition] += count
        writes = self.new_writes(partition, count, age_ms=self.age_ms, producer=self.identity, transaction=transaction)
        return sequence, writes

    async def step(self):
        if self.identity is None:
            await self.initialize()
        partition = self.choose_partition()
        batches = [self.new_batch(partition) for _ in range(self.random.choice((1, 1, 3)))]
        await self.retry(self._send, partition, list(batches))
        if self.world.chance(0.2):  # the responses came after the client's timeout
            await asyncio.sleep(self.random.uniform(0, 20))
            await self.retry(self._send, partition, batches[-1:])

    async def _send(self, partition, batches):
        serial = batches[-1][1][0].serial
        is_first_attempt, self.sent_serial = serial > self.sent_serial, max(serial, self.sent_serial)
        sends = [self.produce(partition, writes, sequence=sequence) for sequence, writes in batches]
        results = await asyncio.gather(*sends, return_exceptions=True)
        for earlier, later in pairwise(results if is_first_attempt else ()):
            require(later or not isinstance(earlier, errors.KafkaStorageError), "overtaken batch", partition, batches)
        batches[:] = [one for one, error in zip(batches, results, strict=True) if error]
        for error in sorted(filter(None, results), key=lambda error: isinstance(error, errors.KafkaError)):
            raise error


class TransactionalProducer(Producer):
    """Speaks KIP-98 or KIP-890. Its name is its transactional id and the group whose offsets it commits."""

    RESETTING_ERRORS = (
        *Producer.RESETTING_ERRORS,
        errors.ProducerFenced,
        errors.InvalidProducerEpoch,
        errors.InvalidProducerIdMapping,
        errors.InvalidTxnState,
        errors.TransactionAbortable,
    )

    def reset(self):
        super().reset()
        self.bumps_epoch = self.world.chance(0.5)

    def _fields(self, prefix=""):
        producer_id, epoch = self.identity
        fields = {"transactional_id": self.name, "producer_id": producer_id, "producer_epoch": epoch}
        return {prefix + name: value for name, value in fields.items()}

    async def initialize(self):
        await self.find_coordinator(TRANSACTION, self.name)
        timeout_ms = self.random.choice((10_000, 60_000))
        self.adopt(
            await self.call("INIT_PRODUCER_ID", 5, transactional_id=self.name, transaction_timeout_ms=timeout_ms)
        )

    async def step(self):
        if self.identity is None:
            await self.retry(self.initialize)
        transaction = Transaction()
        for _ in range(self.random.randint(1, 3)):
            await self.write(transaction, self.choose_partition())
        if self.world.chance(0.4):
            await self.send_offset(transaction, self.choose_partition())
        await asyncio.sleep(self.random.choice((0, 1, 8)))
        if self.world.chance(0.1):
            await self._become_zombie(transaction)
        else:
            await self.retry(self.end, transaction, commit=self.world.chance(0.6))

    async def _become_zombie(self, transaction):
        """Carry on after a new instance has started. Nothing of the transaction may be read."""
        zombie = copy(self)
        self.reset()
        await self.retry(self.initialize)
        transaction.observe_abort(f"{self.name} was fenced")
        with suppress(*self.RESETTING_ERRORS):
            await zombie.write(transaction, self.choose_partition())
        with suppress(*self.RESETTING_ERRORS):
            await zombie.retry(zombie.end, transaction, commit=True)

    async def write(self, transaction, partition):
        if not self.bumps_epoch:
            await self.retry(self._add_partition, partition)
        sequence, writes = self.new_batch(partition, transaction)
        version = 13 if self.bumps_epoch else 11
        await self.retry(
            self.produce, partition, writes, sequence=sequence, version=version, transactional_id=self.name
        )

    async def _add_partition(self, partition):
        check_exists(partition)
        topics = [{"name": partition.topic.name, "partitions": [partition.index]}]
        fields = self._fields("v3_and_below_")
        response = await self.call("ADD_PARTITIONS_TO_TXN", 3, **fields, v3_and_below_topics=topics)
        check(response.results_by_topic_v3_and_below[0].results_by_partition[0].partition_error_code)

    async def send_offset(self, transaction, partition):
        await self.retry(self._send_offset, partition, partition.new_commit(self.name, transaction))

    async def _send_offset(self, partition, commit):
        await self.find_coordinator(GROUP, self.name)
        fields = {**self._fields(), "group_id": self.name}
        if not self.bumps_epoch:
            check((await self.call("ADD_OFFSETS_TO_TXN", 3, **fields)).error_code)
        topics = topics_field(partition, committed_offset=commit.serial)
        response = await self.call("TXN_OFFSET_COMMIT", 5 if self.bumps_epoch else 4, **fields, topics=topics)
        check(response.topics[0].partitions[0].error_code)
        commit.is_acknowledged = True

    async def end(self, transaction, *, commit):
        is_first_commit = commit and transaction.state == OPEN
        progress = self.world.durability.progress_of(TRANSACTION_TOPIC) if is_first_commit else None
        if commit:
            transaction.request_commit()
        response = await self.call("END_TXN", 5 if self.bumps_epoch else 3, **self._fields(), committed=commit)
        check(response.error_code)
        self.world.durability.check_progress(TRANSACTION_TOPIC, progress, f"the commit of {self.name}")
        if commit:
            transaction.observe_commit(f"{self.name} committed")
        if self.bumps_epoch:
            self.adopt(response)
