"""Run random transactions on a failing broker, record what clients were told, and check it against what is readable.

Producers of both protocol generations share the partitions. They commit, abort, retry after lost responses, crash, and
keep writing after they have been replaced. Each transaction writes its name to some partitions and commits its number
as a group offset.
"""

import asyncio
from collections import Counter
from contextlib import suppress
from dataclasses import dataclass

from ottla.errors import InvalidProducerEpoch, KafkaError, ProducerFenced
from tests.server.broker.transactions.harness import PARTITIONS
from tests.support.transactions import PROTOCOLS, CommittedReader, WireProducer, retrying

COMMITTED, NOT_COMMITTED, UNKNOWN = "committed", "not committed", "unknown"


class ApplicationCrash(Exception):
    pass


@dataclass
class Attempt:
    transactional_id: str
    number: int
    partitions: list[int]
    outcome: str = NOT_COMMITTED

    @property
    def value(self):
        return f"{self.transactional_id}-{self.number}".encode()


class History:
    def __init__(self, broker):
        self.broker = broker
        self.rng = broker.rng
        self.attempts = []
        self.live_reads = set()
        self.offset_reads = []  # transactional id, the number of attempts by then, offset
        self.violations = []  # kind, detail
        self.zombies = 0
        self._is_running = True

    async def run(self, failures):
        """Fail the broker so many times, then check the history."""
        requested = asyncio.Event()
        self.broker.on_request = requested.set
        workers = [asyncio.create_task(self._work(name)) for name in "abcd"]
        for worker in workers:
            worker.add_done_callback(lambda _: requested.set())
        for _ in range(failures):
            for _ in range(self.rng.randrange(20, 100)):
                if not any(worker.done() for worker in workers):
                    requested.clear()
                    await requested.wait()
            for _ in range(self.rng.randrange(30)):
                await asyncio.sleep(0)
            await self.broker.fail()
        self._is_running = False
        await asyncio.gather(*workers)
        await self._check()
        return self

    def _maybe_crash(self):
        if self._is_running and self.rng.random() < 0.4:  # nothing would restart an application after the end
            raise ApplicationCrash

    async def _work(self, name):
        connection = self.broker.connect(self._maybe_crash)
        reader = CommittedReader(self.broker.connect(), ord(name) % PARTITIONS)
        try:
            while self._is_running:
                with suppress(ApplicationCrash):
                    producer = await self._start_producer(connection, name)
                    while self._is_running:
                        producer = await self._transact(producer)
                        self.live_reads.update(await reader.read())
            await self._start_producer(connection, name)  # aborts what a crash left open
        except KafkaError as error:
            self.violations.append(("stuck producer" if error.retriable else "unexpected error", f"{name}: {error!r}"))

    async def _start_producer(self, connection, name):
        producer = await retrying(WireProducer(connection, self.rng.choice(PROTOCOLS), name).init)
        self.offset_reads.append((name, len(self.attempts), await retrying(producer.stable_offset)))
        return producer

    async def _write(self, producer):
        partitions = self.rng.sample(range(PARTITIONS), self.rng.randint(2, PARTITIONS))
        attempt = Attempt(producer.transactional_id, len(self.attempts), partitions)
        self.attempts.append(attempt)
        for partition in partitions:
            await retrying(producer.write, attempt.value, partition)
        await retrying(producer.send_offset, attempt.number)
        return attempt

    async def _transact(self, producer):
        attempt = await self._write(producer)
        if self.rng.random() < 0.15:
            zombie, producer = producer, await self._start_producer(producer.connection, producer.transactional_id)
            attempt = await self._write(producer)
            await self._haunt(zombie)
        commit = self.rng.random() < 0.7
        attempt.outcome = UNKNOWN if commit else NOT_COMMITTED
        await retrying(producer.end, commit)
        attempt.outcome = COMMITTED if commit else NOT_COMMITTED
        return producer

    async def _haunt(self, zombie):
        self.zombies += 1
        partition = self.rng.randrange(PARTITIONS)
        for call, *arguments in ((zombie.produce, b"zombie", partition), (zombie.send_offset, 0), (zombie.end, True)):
            with suppress(ProducerFenced, InvalidProducerEpoch):
                await retrying(call, *arguments)
                self.violations.append(("accepted zombie", f"{zombie.transactional_id}: {call.__name__}"))

    async def _check(self):
        logs = []
        for partition in range(PARTITIONS):
            reader = CommittedReader(self.broker.wire, partition)
            logs.append(Counter(await reader.read()))
            if reader.is_blocked:
                self.violations.append(("hanging transaction", partition))
        self.violations += self._anomalies(logs)

    def _anomalies(self, logs):
        visible = set().union(*logs)
        may_be_visible = {attempt.value for attempt in self.attempts if attempt.outcome != NOT_COMMITTED}
        for value in (visible | self.live_reads) - may_be_visible:
            yield "aborted read", value
        for attempt in self.attempts:
            copies = [logs[partition][attempt.value] for partition in attempt.partitions]
            if max(copies) > 1:
                yield "duplicate", attempt
            elif any(copies) and not all(copies):
                yield "partial transaction", attempt
            elif not any(copies) and (attempt.outcome == COMMITTED or attempt.value in self.live_reads):
                yield "lost commit", attempt
        for name, count, offset in self.offset_reads:
            mine = [
                one.number for one in self.attempts[:count] if one.transactional_id == name and one.value in visible
            ]
            if offset != max(mine, default=-1):
                yield "partial transaction", f"{name} had offset {offset} after transactions {mine[-3:]}"
