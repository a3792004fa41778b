"""Resend a search's matches. A job first finds their offsets, and after a confirmation sends exactly those records.

Both phases may outlast a request, so they run in the background. An offset stays pending until its record has been
acknowledged, refused or found missing, so that confirming twice or continuing after a failure sends nothing again.

A job ends with its login, whether or not its page is open, because it checks the login itself as it goes. It is not
cancelled then: it waits for the results of what it has sent, so that the log can say how far it has come.
"""

import asyncio
import logging
import secrets
from array import array
from collections import OrderedDict, defaultdict
from collections.abc import Awaitable, Callable, Coroutine, Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any, Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.errors import RefusedWithBatch
from ottla.client.network.metadata import TopicInfo
from ottla.client.producer.delivery import Delivery
from ottla.client.producer.producer import Producer, ProducerSettings
from ottla.client.worker.letters.letter_format import is_letter
from ottla.common.inputs.wording import count_text
from ottla.common.records.record import Record
from ottla.errors import CorruptMessage, InvalidRecord, KafkaError, MessageTooLarge, RecordListTooLarge
from ottla.model import IsolationLevel, TopicPartition
from ottla.server.console.problems import EXPECTED, PageProblem, Rejected, explain
from ottla.server.console.queries.browsing import RecordRow, Search, examine_all, row_of
from ottla.server.console.queries.letters import is_receipt, read_letters
from ottla.server.console.queries.writing import UsedSchemas
from ottla.toolkit.manage.permissions import as_write_denial, writing_to
from ottla.toolkit.search.decoding import Decoder
from ottla.toolkit.search.fetching import Ranges, count, log_ranges, read_ranges
from ottla.toolkit.search.unexamined import Unexamined

_log = logging.getLogger("ottla.server.console")

PRODUCER: Final = ProducerSettings(
    linger_ms=0, max_block_ms=5_000, delivery_timeout_ms=20_000, max_request_size=20 * 1024 * 1024
)
MAX_MATCHES: Final = 1_000_000
MAX_JOBS: Final = 4
"""For each login."""
CHUNK_RECORDS: Final = 1000
PREVIEW_ROWS: Final = 20
MAX_LISTED_REFUSALS: Final = 50
MAX_KEPT_LINES: Final = 200
CLOSE_SECONDS: Final = 30.0
"""How long a job may take to stop. That is longer than `PRODUCER` waits for a record's result."""
_REFUSALS: Final = (MessageTooLarge, RecordListTooLarge, InvalidRecord, CorruptMessage)
"""Errors that concern single records, and would only recur."""


class Phase(StrEnum):
    SEARCHING = "searching"
    ABANDONED = "abandoned"
    READY = "ready"
    SENDING = "sending"
    STOPPED = "stopped"
    DONE = "done"


@dataclass(frozen=True)
class ResendPlan:
    """Which records go where. `description` names the filter for the visitor."""

    source: TopicInfo
    ranges: Ranges
    search: Search
    description: str
    target: str
    keeps_partitions: bool
    warnings: tuple[str, ...] = ()


class ResendLog:
    """Logs when a job starts and stops sending. It keeps each job's last line for its user's next login."""

    def __init__(self) -> None:
        self._lines: OrderedDict[tuple[str | None, str], str] = OrderedDict()

    def write(self, user: str | None, job_id: str, level: int, text: str) -> None:
        _log.log(level, "%s %s", "a visitor" if user is None else f"the user {user!r}", text)
        self._lines[user, job_id] = text
        if len(self._lines) > MAX_KEPT_LINES:
            self._lines.popitem(last=False)

    def last_line(self, user: str | None, job_id: str) -> str | None:
        return self._lines.get((user, job_id))


class Resender(NamedTuple):
    """The login for which jobs work. `allow_work` raises `KafkaError` once that login has ended."""

    bootstrap: str
    admin: Admin
    user: str | None
    allow_work: Callable[[], Awaitable[None]]
    log: ResendLog


class Resend:
    """One job and its progress.

    Attributes:
        schemas: The schemas that the matches name.
        finished_letters: How many matches are dead letters that a replay would not run.
        knows_letters: False if `finished_letters` may be too low.
        receipts: How many matches are the receipts of a replay.
        missing: How many matches were deleted before they could be sent.
        refusals: The first of the `refused` records, as partition, offset and reason.
    """

    def __init__(self, login: Resender, plan: ResendPlan, decoder: Decoder) -> None:
        self.id = secrets.token_urlsafe(12)
        self.plan = plan
        self.phase = Phase.SEARCHING
        self.problem: PageProblem | None = None
        self.unexamined = Unexamined()
        self.rows: list[RecordRow] = []
        self.offsets = count(plan.ranges)
        self.examined = self.matches = self.sent = self.missing = self.refused = 0
        self.schemas = UsedSchemas()
        self.finished_letters = self.receipts = 0
        self.knows_letters = True
        self.refusals: list[tuple[int, int, str]] = []
        self._login = login
        self._admin = login.admin
        self._pending: defaultdict[TopicPartition, array[int]] = defaultdict(lambda: array("q"))
        self._stops = False
        self._takes_keyless = False
        self._start(self._find(decoder), Phase.ABANDONED)

    @property
    def is_running(self) -> bool:
        return self.phase in (Phase.SEARCHING, Phase.SENDING)

    @property
    def left(self) -> int:
        return self.matches - self.sent - self.missing - self.refused

    def send(self) -> None:
        """Start or continue sending. In any other phase, this does nothing."""
        if self.phase in (Phase.READY, Phase.STOPPED):
            self.phase, self.problem, self._stops = Phase.SENDING, None, False
            text = (
                f"began to resend {count_text(self.left, 'record')} from {self.plan.source.name} to {self.plan.target}"
            )
            self._login.log.write(self._login.user, self.id, logging.INFO, text)  # the process may be killed meanwhile
            self._start(self._send_all(), Phase.STOPPED)

    def stop(self) -> None:
        """Stop once the result of every record that was sent is known."""
        self._stops = True

    async def wait(self, seconds: float) -> None:
        """Give the current phase some time to end."""
        await asyncio.wait([self._task], timeout=seconds)

    async def close(self) -> None:
        """Call this once the login has ended, which stops the job."""
        await self.wait(CLOSE_SECONDS)
        self._task.cancel()
        await asyncio.wait([self._task])

    def _start(self, work: Coroutine[Any, Any, None], unfinished: Phase) -> None:
        def finish(task: asyncio.Task[None]) -> None:
            error = None if task.cancelled() else task.exception()
            if isinstance(error, EXPECTED):
                self.problem = explain(error)
            elif error is not None:
                _log.error("resending failed", exc_info=error)
                self.problem = PageProblem(500, "Internal error", "The console's log has the details.")
            if self.is_running:
                self.phase = unfinished
            if unfinished is Phase.STOPPED:
                self._log_result()

        self._task = asyncio.create_task(work)
        self._task.add_done_callback(finish)

    def _log_result(self) -> None:
        parts = [
            f"resent {self.sent} of {self.matches} records from {self.plan.source.name} to {self.plan.target}",
            f"{self.refused} were refused and {self.missing} no longer exist",
        ]
        if self.unexamined:
            parts.append(str(self.unexamined))
        if unsent := [f"{partition}@{offsets[0]}" for partition, offsets in self._pending.items() if offsets]:
            parts.append(f"the unsent matches begin at {', '.join(unsent)}")
        if self.problem is not None:
            parts.append(f"the reason: {self.problem.detail}")
        level = logging.INFO if self.sent == self.matches and not self.unexamined else logging.WARNING
        self._login.log.write(self._login.user, self.id, level, "; ".join(parts))

    async def _find(self, decoder: Decoder) -> None:
        search = replace(self.plan.search, isolation=IsolationLevel.READ_COMMITTED)
        records = examine_all(self._admin.cluster, self.plan.ranges, search, decoder, self.unexamined)
        has_letters = False
        async for run, record, fields in records:
            if self._stops:
                return
            await self._login.allow_work()
            self.examined += 1
            if fields is None:
                continue
            if self.matches == MAX_MATCHES:
                raise Rejected(f"More than {MAX_MATCHES:,} records match. Narrow the search.")
            self.matches += 1
            self.schemas.add(record.key, record.value, record.headers)
            self.receipts += is_receipt(record)
            has_letters = has_letters or is_letter(record)
            self._pending[run.partition].append(record.offset)
            if len(self.rows) < PREVIEW_ROWS:
                self.rows.append(row_of(run, record, fields, search.columns))
        if has_letters:
            letters = await read_letters(self._admin, self.plan.source, is_patient=True)
            places = ((key.partition, offset) for key, offsets in self._pending.items() for offset in offsets)
            self.finished_letters = sum(place in letters.done for place in places)
            self.knows_letters = letters.is_complete
        if not self._stops:
            self.phase = Phase.READY if self.matches else Phase.DONE

    async def _send_all(self) -> None:
        source = self.plan.source
        if (await self._admin.describe_topic(source.name)).topic_id != source.topic_id:
            raise Rejected(f"{source.name} was deleted and created again since the preview.")
        settings = self._admin.cluster.settings
        async with Producer(self._login.bootstrap, settings=PRODUCER, cluster=settings) as producer:
            for partition, offsets in self._pending.items():
                while offsets:
                    if self._stops:
                        return
                    await self._send_chunk(producer, partition, offsets)
        self.phase = Phase.DONE

    async def _send_chunk(self, producer: Producer, partition: TopicPartition, offsets: array[int]) -> None:
        """Send the first of `offsets`, and remove those that need no other attempt."""
        chunk = offsets[:CHUNK_RECORDS]
        unsettled = set(chunk)
        number = partition.partition if self.plan.keeps_partitions else None
        deliveries = {}
        try:
            log = (await log_ranges(self._admin, [partition], IsolationLevel.READ_UNCOMMITTED))[partition]
            wanted = range(max(chunk[0], log.start), min(chunk[-1] + 1, log.stop))
            async for run in read_ranges(self._admin.cluster, {partition: wanted}):
                await self._login.allow_work()
                for record in run.records:
                    if record.offset in unsettled:
                        try:
                            with writing_to(self.plan.target):
                                deliveries[record.offset] = await self._send(producer, record, number)
                        except _REFUSALS as error:
                            self._refuse(partition, record.offset, error)
                            unsettled.remove(record.offset)
            self.missing += len(unsettled) - len(deliveries)
            unsettled = set(deliveries)
        finally:
            failure = await self._settle(partition, deliveries.items(), unsettled)
            offsets[: len(chunk)] = array("q", sorted(unsettled))
        if failure is not None:
            raise failure

    async def _send(self, producer: Producer, record: Record, partition: int | None) -> Delivery:
        """A compacted topic rejects the whole batch of a record without a key, so one goes alone until one is taken."""
        is_trial = record.key is None and not self._takes_keyless
        if is_trial:
            with suppress(KafkaError):  # each delivery keeps its error
                await producer.flush()
        delivery = await producer.enqueue(
            self.plan.target, record.value, key=record.key, partition=partition, headers=record.headers
        )
        if is_trial:
            await delivery
            self._takes_keyless = True
        return delivery

    async def _settle(
        self, partition: TopicPartition, deliveries: Iterable[tuple[int, Delivery]], unsettled: set[int]
    ) -> KafkaError | None:
        """Count the results, and return the first error that another attempt may overcome."""
        failure = None
        for offset, delivery in deliveries:
            try:
                await delivery
                self.sent += 1
            except KafkaError as error:
                if isinstance(error, RefusedWithBatch) or not isinstance(error, _REFUSALS):
                    failure = failure or as_write_denial(error, self.plan.target)
                    continue
                self._refuse(partition, offset, error)
            unsettled.remove(offset)
        return failure

    def _refuse(self, partition: TopicPartition, offset: int, error: KafkaError) -> None:
        self.refused += 1
        if len(self.refusals) < MAX_LISTED_REFUSALS:
            self.refusals.append((partition.partition, offset, f"{error} [{error.name}]"))


class Resends:
    """The jobs of one login."""

    def __init__(self, login: Resender) -> None:
        self._login = login
        self._jobs: dict[str, Resend] = {}

    def start(self, plan: ResendPlan, decoder: Decoder) -> Resend:
        """Start a search, in place of the oldest idle job if necessary. Raises `Rejected`."""
        if len(self._jobs) >= MAX_JOBS:
            idle = [job for job in self._jobs.values() if not job.is_running]
            if not idle:
                raise Rejected(f"{MAX_JOBS} resends are running. Wait for one of them.", 429)
            del self._jobs[min(idle, key=lambda job: job.phase is Phase.STOPPED).id]
        job = Resend(self._login, plan, decoder)
        self._jobs[job.id] = job
        return job

    def find(self, job_id: str) -> Resend:
        """Raises `Rejected`."""
        if job_id in self._jobs:
            return self._jobs[job_id]
        if line := self._login.log.last_line(self._login.user, job_id):
            raise Rejected(f"This resend cannot be continued. You {line}.", 410)
        raise Rejected(
            "This resend is no longer known, and sends nothing more. If it was started, see the console's log.", 404
        )

    async def close(self) -> None:
        for job in list(self._jobs.values()):
            await job.close()
