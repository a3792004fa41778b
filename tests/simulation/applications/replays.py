"""Applications that store dead letters, and one that uses `Consumer.replay`: it handles each letter once."""

import asyncio
import math
from collections import Counter
from contextlib import AsyncExitStack
from dataclasses import dataclass

from ottla.client import Consumer, DeadLetters, FetchSettings, NewRecord, Producer, ProducerSettings, ReplayResult
from ottla.client.errors import ClientClosed
from ottla.client.worker.letters.policy import NOT_COUNTED
from ottla.common.protocol.messages.end_txn import EndTxnRequest
from ottla.errors import GroupIdNotFound, KafkaError
from tests.simulation.applications.batches import choose_handler
from tests.simulation.applications.process import Application, Bug, WorkerApplication
from tests.simulation.applications.processors import DEAD, BadRecord, read_committed
from tests.simulation.applications.producers import FATAL_ERRORS, new_producer
from tests.simulation.applications.scripted import Script
from tests.simulation.applications.stages import OUTPUT
from tests.simulation.model import require

ORDERS = "orders"
"""It does not exist, so its letters cannot be checked, and run."""
DOCUMENTS = "documents"
DOCUMENT_SETTINGS = {"cleanup.policy": "compact", "segment.ms": 1000, "min.cleanable.dirty.ratio": 0}
DOCUMENT_COUNT = 400
"""More than any run has letters."""


def document_key(offset):
    """Every fifth record revises one document, and so does the last. Each other record is the only one of its key."""
    return b"revised" if offset % 5 == 1 or offset == DOCUMENT_COUNT else b"%d" % offset


@dataclass(eq=False)
class Letter:
    """One failure of a record. A crash may have stored it twice."""

    serial: int
    offset: int
    """Of the record, which gets a new letter if it fails again after a replay."""
    group: str
    partitions: list
    """That of each copy."""
    written_at: float
    may_be_committed: bool = False
    stored_at: float = math.inf
    """When all copies were acknowledged, or their transaction was."""
    is_handled: bool = False
    is_confirmed: bool = False
    """Whether a replay has reported it as finished."""
    has_late_copy: bool = False
    """Whether a copy may follow the receipt in its partition, and so counts as a new letter."""
    has_failed_again: bool = False

    def __repr__(self):
        return f"letter {self.serial}"

    @property
    def origin(self):
        return DOCUMENTS if self.offset % 5 in (1, 3) and self.offset < DOCUMENT_COUNT else ORDERS

    @property
    def key(self):
        return document_key(self.offset) if self.origin == DOCUMENTS else (b"a", b"b", None)[self.offset % 3]

    @property
    def is_outdated(self):
        return self.key == b"revised"

    def headers(self):
        facts = {
            "origin": f"{self.origin}-0@{self.offset}",
            "timestamp": "5",
            "group": self.group,
            "error": "BadRecord",
        }
        return {"serial": str(self.serial)} | {f"ottla.dead.{name}": text for name, text in facts.items()}


class Archive:
    """A dead-letter topic that two groups share. The letters of one are replayed."""

    def __init__(self, stage, name, partitions):
        self.name = name
        self.partitions = range(partitions)
        self.has_producer = stage.world.chance(0.6)
        self.uses_kip_890 = stage.network.has_features = stage.world.seed % 3 != 0
        stage.world.trace("archive:", vars(self))
        self.letters = []
        self.hidden_until = -1
        """Until when a transaction of letters may be open."""
        self.replayed_from = -1
        """When the last replay began that has run to its end."""
        self.skipped_until = -1
        """No replay with `outdated="skip"` has seen a letter that was written after this time."""
        self._stage = stage

    async def write_documents(self):
        """Fill the compacted topic from which some of the letters come."""
        script = Script(self._stage, "author")

        async def write():
            async with Producer(script.address, cluster=script.cluster, clock=script.loop) as producer:
                for offset in range(DOCUMENT_COUNT):
                    await producer.enqueue(DOCUMENTS, b"%d" % offset, key=document_key(offset), timestamp_ms=5)
                await producer.flush()
                await producer.send(DOCUMENTS, b"latest", key=document_key(DOCUMENT_COUNT))  # starts a new segment

        await script.run(write())

    def letter_of(self, record):
        return self.letters[int(dict(record.headers)["serial"])]

    def may_repeat(self, letter):
        """Clocks relate a receipt to a copy in another partition."""
        return letter.has_late_copy or (len(set(letter.partitions)) > 1 and self._stage.world.loop.stepped_back_ms > 0)

    async def check_replayed(self, since):
        require(self.replayed_from > since, "no progress", "no replay has run to its end")

    async def check_results(self):
        """Call this after a whole replay that no transaction and no bad letter has held up."""
        records = await read_committed(self._stage, DEAD)
        copies = Counter(self.letter_of(record) for record in records if "serial" in dict(record.headers))
        outputs = Counter(map(self.letter_of, await read_committed(self._stage, OUTPUT)))
        for letter, count in copies.items():
            require(count <= len(letter.partitions), "letter is stored again", letter)
            if letter.is_outdated:
                require(not outputs[letter], "outdated letter runs", letter)
            elif letter.group == self.name:
                require(letter.is_handled, "lost letter", letter)
                most = count if self.may_repeat(letter) else 1
                is_once = 1 <= outputs[letter] <= most
                require(is_once or not self.has_producer, "not exactly once", letter, "has", outputs[letter], "outputs")
        require(all(one in copies for one in self.letters if one.is_handled), "aborted letter is handled")


class Rejecter(Application):
    """Stores letters, as the workers of `process` do."""

    def __init__(self, archive, stage, name):
        super().__init__(stage, name)
        self.archive = archive
        self.succeeded_at = -1

    def new_producer(self):
        return new_producer(self)

    async def main(self):
        async with self.new_producer() as producer:
            while not self.is_stopping:
                await asyncio.sleep(self.random.uniform(0, 15))
                began, letters = self.loop.now, [self._new_letter() for _ in range(self.random.randint(1, 4))]
                try:
                    await self.store(producer, letters)
                except FATAL_ERRORS:
                    raise
                except (KafkaError, Bug) as error:
                    self.tolerate(error, began)
                else:
                    self.succeeded_at = self.loop.now
                    for letter in letters:
                        letter.stored_at = self.loop.now

    def _new_letter(self):
        choose, archive = self.random.choice, self.archive
        serial = offset = len(archive.letters)
        group, copies = choose((archive.name,) * 5 + ("other",)), choose((1, 1, 2))
        if (finished := [one for one in archive.letters if self._may_fail_again(one)]) and self.world.chance(0.2):
            earlier = choose(finished)
            earlier.has_failed_again, offset, copies = True, earlier.offset, 1
        partitions = [choose(archive.partitions) for _ in range(copies)]
        archive.letters.append(letter := Letter(serial, offset, group, partitions, self.loop.now))
        return letter

    def _may_fail_again(self, letter):
        """No copy or receipt of the earlier letter may be on its way, and no fault may have changed the clock."""
        is_settled = letter.is_confirmed and letter.stored_at < math.inf and not letter.has_late_copy
        return is_settled and not letter.has_failed_again and not self.stage.was_disturbed(letter.written_at)

    async def store(self, producer, letters):
        for letter in letters:
            letter.may_be_committed = True
        await self.send(producer, letters)

    async def send(self, producer, letters):
        """A second copy may arrive long after its timestamp, and a worker's clock may be ahead."""
        now_ms = self.loop.wall_ms() + 1
        await asyncio.sleep(0.002)
        for letter in letters:
            timestamp_ms = now_ms + 600_000 * (len(letter.partitions) == 1 and self.world.chance(0.2))
            for copy, partition in enumerate(letter.partitions):
                await asyncio.sleep(self.random.choice((0, 0, 8)) * copy)
                self.trace("stores", letter, "of offset", letter.offset, "and", letter.group, "in", partition)
                options = {"key": letter.key, "headers": letter.headers(), "timestamp_ms": timestamp_ms}
                await producer.send_and_wait(DEAD, b"%d" % letter.offset, partition=partition, **options)


class TransactionalRejecter(Rejecter):
    """Stores letters as the workers of `transform` do. Its transactions stay open for a while, and some abort."""

    def new_producer(self):
        return new_producer(self, transactional_id=self.name)

    async def store(self, producer, letters):
        del letters[2:]  # a transaction must not time out
        await asyncio.sleep(self.random.choice((0, 20)))  # or every replay would wait
        self.archive.hidden_until = math.inf
        async with producer.transaction():
            await self.send(producer, letters)
            await asyncio.sleep(self.random.choice((0, 5, 20)))
            self.maybe_fail(0.2)
            for letter in letters:
                letter.may_be_committed = True
        self.archive.hidden_until = self.loop.now + 1  # the markers follow


class Replayer(WorkerApplication):
    """Replays again and again. It is often killed between a handler and the commit of its receipt."""

    def __init__(self, archive, stage, name):
        super().__init__(stage, name)
        choose = self.random.choice
        self.archive = archive
        self.options = {
            "concurrency": choose((1, 3, 16)),
            "order": choose(("key", "partition", "none")),
            "max_pending_records": choose((2, 6, 1000)),
            "drain_timeout_ms": choose((0, 30_000, 30_000)),
        }
        self._handler = choose_handler(self, self.handle)
        self._tried, self._finished = set(), set()
        """The letters of the current replay."""
        self._outdated = None
        """Its argument."""

    async def main(self):
        self.trace("uses", self.options)
        fetching = FetchSettings(fetch_max_wait_ms=1000, max_partition_fetch_bytes=self.random.choice((500, 8000)))
        common = {"cluster": self.cluster, "clock": self.loop}
        async with AsyncExitStack() as stack:
            producer = None
            if self.archive.has_producer:  # only its successor aborts its transaction before a replay gives up
                settings = ProducerSettings(transactional_id=self.name, transaction_timeout_ms=200_000)
                producer = Producer(self.address, settings=settings, **common)
                stack.push_async_callback(producer.close)
            self.consumer = Consumer(self.address, group=self.archive.name, settings=fetching, **common)
            await stack.enter_async_context(self.consumer)
            while not self.is_stopping and not self.is_closing:
                await self._replay(producer)
                await asyncio.sleep(0 if self.is_closing else self.random.choice((1, 5, 15)))

    async def _replay(self, producer):
        began, warnings = self.loop.now, len(self.warnings)
        reaches_all = producer is not None or (
            self.archive.hidden_until < began and not self.stage.was_disturbed(began)
        )
        self._tried, self._finished = set(), set()
        self._outdated = self.random.choice((None, None, "skip")) if self.stage.is_wild else "skip"
        self.archive.skipped_until = math.inf if self._outdated == "skip" else min(self.archive.skipped_until, began)
        self.trace("replays with outdated =", self._outdated)
        try:
            policy, options = DeadLetters(DEAD, bad=BadRecord), {**self.options, "outdated": self._outdated}
            result = await self.consumer.replay(self._handler, policy, producer=producer, **options)
        except GroupIdNotFound:  # only its letters tell of the archive's group, which has no members
            self._check_count(ReplayResult(0, 0), began)
            return
        except KafkaError as error:
            if not error.retriable or isinstance(error, ClientClosed):
                raise
            self.tolerate(error, self.loop.now)
            return
        self.trace("has replayed", result)
        if not self.is_closing:
            self._check_end(result, began, reaches_all)
        elif producer is None and not self.stage.was_disturbed(began):
            is_reported = self.cancellations or any("abandoned" in one for one in self.warnings[warnings:])
            require(result.finished >= len(self._finished) or is_reported, "stop leaves no receipt", self, result)
        is_uncounted = self.is_closing and not self._tried and result == NOT_COUNTED
        if not is_uncounted:  # a stop may cut the first read short
            self._check_count(result, began)
        most_skipped = sum(letter.is_outdated for letter in self.archive.letters) if self._outdated == "skip" else 0
        most_finished = len(self._finished) + most_skipped
        require(result.finished <= most_finished, "wrong result", self, result, "for", self._finished)
        for letter in self._finished if result.finished == most_finished or not self.is_closing else ():
            letter.is_confirmed = True

    def _check_count(self, result, began):
        """A letter that was there at the start and that no handler has finished must keep its topic from a trim."""
        own = [letter for letter in self.archive.letters if letter.group == self.archive.name]
        left = [letter for letter in own if letter.stored_at < began and not letter.is_handled]
        left = [letter for letter in left if not letter.is_outdated or letter.written_at > self.archive.skipped_until]
        require(result.unfinished >= len(left), "letter is not counted", self, result, "for", left)

    def _check_end(self, result, began, reaches_all):
        """Without a producer, a replay counts the letters behind an open transaction, and leaves them to the next."""
        still_bad = len(self._tried - self._finished)
        is_any_hidden = not self.archive.has_producer and (not reaches_all or self.archive.hidden_until >= began)
        own = [one for one in self.archive.letters if one.group == self.archive.name and one.may_be_committed]
        untried = [letter for letter in own if letter not in self._tried]
        # A letter that has come too late for the check is left, and so are the later letters of its lane.
        most_left = sum(one.stored_at >= began or (one.is_outdated and self._outdated is None) for one in untried)
        is_right = still_bad <= result.unfinished <= (math.inf if is_any_hidden else still_bad + most_left)
        require(is_right and result.finished >= len(self._finished), "wrong result", self, result, "for", self._tried)
        for letter in self.archive.letters if reaches_all else ():
            is_due = letter.group == self.archive.name and letter.stored_at < began and not letter.is_handled
            require(letter in self._tried or letter.is_outdated or not is_due, "letter is left out", self, letter)
        if not result.unfinished:
            self.archive.replayed_from = began

    async def handle(self, records):
        letters = [self.archive.letter_of(record) for record in records]
        self.trace("starts", *letters)
        for record, letter in zip(records, letters, strict=True):
            self.checked(self._begin, record, letter)
        await asyncio.sleep(self.random.choice((0, 0, 0.3, 1, 6)))
        if self.misbehaves(0.02):
            await self.close_consumer()
        self.maybe_fail(0.04)
        if self.stage.is_wild and any(letter.serial % 9 == 0 for letter in letters):
            raise BadRecord
        for letter in letters:
            self._finished.add(letter)
            letter.is_handled = True
            letter.has_late_copy |= (
                len(set(letter.partitions)) < len(letter.partitions) and letter.stored_at == math.inf
            )
        if self.misbehaves(0.05):
            self.loop.call_later(self.random.uniform(0, 0.015), self._crash)
        if self.archive.has_producer:
            return [NewRecord(OUTPUT, b"", headers={"serial": str(letter.serial)}) for letter in letters]
        return None

    def _begin(self, record, letter):
        require(letter.group == self.archive.name, "letter of another group", self, letter)
        require(letter.may_be_committed, "uncommitted letter", self, letter)
        require(record[:4] == (letter.origin, 0, letter.offset, 5), "wrong origin", self, record)
        require(not letter.is_outdated, "outdated letter runs", self, letter)
        # After the broker's clock has jumped back, it refuses the outputs of finished letters, which then run again.
        is_retry = any("is retried" in one and "InvalidTimestamp" in one for one in self.warnings)
        require(letter not in self._finished or is_retry, "letter runs twice in one replay", self, letter)
        require(not letter.is_confirmed or self.archive.may_repeat(letter), "finished letter runs again", self, letter)
        self._tried.add(letter)

    def on_request(self, request):
        if isinstance(request, EndTxnRequest) and self.misbehaves(0.1):
            self._crash()  # its receipts are in an open transaction

    def _crash(self):
        self.trace("is killed")
        self.kill()
