"""Finds the dead letter that kills a replay, so that the next replay can handle the other letters first.

A letter may end the process, for example by using up its memory, or hang until a supervisor kills the process. Every
replay would begin with that letter and die there. A dead process reports nothing, so a replay stores a *mark* in the
dead-letter topic before it takes a risk, and the next replay reads which mark was the last:

| Last mark | What the earlier replay was doing | What the next replay does |
|---|---|---|
| `idle` | It has ended, or no handler was running | It runs as usual |
| `started` | It was running letters, perhaps many at once | It *searches*: it runs letters alone, and marks each |
| A letter's id | It was running only that letter | It searches again, unless the letter was a suspect already |

Most replays that die have met no such letter, but only a scheduler's time limit. A search would slow down each of their
runs. So there is one exception to the table: no search follows a replay that has made *progress*, which means that it
has stored a receipt. A letter that kills is still found, because the letters around it run out, and then a replay dies
without progress. New letters could hide that for ever, so `needs_search` does not count their receipts. If the letter
kills only after a moment, a concurrent replay finishes some other letters in each run, and they can last for dozens of
runs. The manual therefore advises `concurrency=1`.

A search may spend all of its time on letters that are still bad, although a usual replay would get past them. It then
stores no receipt, and neither would any later search. So a usual replay follows the second search in a row, if that
search has survived a bad letter.

A letter in which two searches have died is a *suspect*. A replay logs a suspect, and runs it after all letters that
need not wait for it. One death is not enough, because a search may meet a time limit too. While there is a suspect, one
death is enough for other letters, since such letters seldom come alone.

A harmless letter can become a suspect, for example if its handler hangs during a long outage. That only delays the
letter: it gets no receipt until its handler has returned, and the later letters of its key wait for it.

For example, letter 3 of a topic kills every replay. The first replay finishes letters 0 to 2 and dies. That was
progress, so the second runs as usual, and dies without a receipt. The third and the fourth search, and die after the
mark of letter 3. The fifth logs letter 3, finishes the letters of all other keys, and only then dies in letter 3.

A usual replay stores two marks, however many letters it runs. Marking each letter would grow the topic without bound,
because the letters that are still bad run in every replay.

A mark looks like the receipt of no letter, so earlier releases and `process` skip it. All marks go to one partition,
which keeps them in order. A replay that cannot store a mark goes on without marks.
"""

import asyncio
import inspect
from dataclasses import replace
from typing import Final

from ottla.client.producer.producer import Producer
from ottla.client.runtime.logs import client_logger
from ottla.client.worker.attempts import current_work
from ottla.client.worker.batched import Batched
from ottla.client.worker.jobs import Job
from ottla.client.worker.letters import letter_format
from ottla.client.worker.options import ProcessOptions
from ottla.client.worker.replay_letters import ReplayLetters, Stored
from ottla.client.worker.retries import raise_if_retry
from ottla.common.records.record import Record
from ottla.errors import KafkaError

_log = client_logger(__name__)

MARK: Final = letter_format.HEADER_PREFIX + "mark"
MARK_GROUP: Final = MARK + ".group"
"""With the group header of a letter, other groups' workers would warn that they handle a foreign letter."""
NO_LETTER: Final = b"none"
"""Takes the place of a receipt's letter id. A program that skips receipts by that value would not skip an empty one."""
STARTED: Final = b"started"
IDLE: Final = b"idle"
DEATHS_OF_SUSPECT: Final = 2
MARK_PARTITION: Final = 0
MARK_SECONDS: Final = 5.0
"""How long a mark may delay a replay, or its stop."""


def is_mark(record: Record) -> bool:
    return not record.value and MARK in dict(record.headers)


class MarkHistory:
    """What the marks of one group say about its earlier replays. No I/O."""

    def __init__(self, group_id: str | None) -> None:
        self._group_id = group_id
        self._last_mark = IDLE
        self._has_unexplained_death = False
        """Whether the last replay has died, other than in a letter that was a suspect already."""
        self._last_start: Stored | None = None
        """The last mark `started`."""
        self._start_before: Stored | None = None
        """The mark directly before `_last_start`, if that was `started` too: two replays in a row have then died."""
        self._is_start_after_letter = False
        """Whether the replay before the last one has died in a letter that it ran alone, as a search does."""
        self._has_survived_failure = False
        """Whether an `idle` follows `_last_start`. A search stores that mark whenever a letter has failed."""
        self._deaths: dict[bytes, int] = {}
        """For a letter's id, how many replays have died in it. The letter that was tried longest ago comes first."""

    @property
    def suspects(self) -> list[bytes]:
        """The ids of the letters that must run last, in the order in which to try them."""
        is_any_confirmed = any(count >= DEATHS_OF_SUSPECT for count in self._deaths.values())
        return list(self._deaths) if is_any_confirmed else []

    def needs_search(self, letters: ReplayLetters) -> bool:
        """Return whether the last replay has died without progress, and not in a letter that was a suspect already."""
        if not self._has_unexplained_death:
            return False
        if self._is_start_after_letter and self._has_survived_failure:  # bad letters may take all of each search's time
            return False
        if self._last_start is None:  # retention has deleted that mark
            return True
        # Only a receipt for a letter that was there at the start is progress. A queue's workers store receipts too, for
        # the provisional letters of their own jobs, and say nothing about the replay by that.
        #
        # After two deaths in a row, the letter must have been there at the earlier start. Suppose that one letter hangs
        # every replay, and a new letter arrives between any two. Each replay would finish the new letter beside the one
        # that hangs, and none would ever search. A replay that was merely short of time leaves old letters to the next.
        old_letters_end = self._start_before or self._last_start
        return not letters.has_receipt(after=self._last_start, for_letter_before=old_letters_end)

    def read(self, record: Record) -> None:
        """Take the topic's next mark, which may be another group's."""
        mark = dict(record.headers).get(MARK)
        if mark is None or letter_format.header_text(record, MARK_GROUP) != self._group_id:
            return
        if mark == STARTED:
            self._start_before = self._last_start if self._last_mark == STARTED else None
            self._last_start = Stored(MARK_PARTITION, record.offset, record.timestamp)
            self._is_start_after_letter = self._last_mark not in (STARTED, IDLE)
            self._has_survived_failure = False
        else:  # each replay begins with `started`, so this mark shows that a replay has survived its previous letter
            self._deaths.pop(self._last_mark, None)
            self._has_survived_failure |= mark == IDLE
        self._last_mark = mark
        self._has_unexplained_death = mark != IDLE and mark not in self.suspects
        if mark not in (STARTED, IDLE):  # this counts as a death, until the next mark shows otherwise
            self._deaths[mark] = self._deaths.pop(mark, 0) + 1


class MarkWriter:
    """Stores the marks of one replay."""

    def __init__(self, producer: Producer, topic: str, group_id: str | None) -> None:
        self._producer = producer
        self._topic = topic
        self._group_headers = [] if group_id is None else [(MARK_GROUP, group_id.encode())]
        self._last_mark = IDLE
        self._has_failed = False

    async def store(self, mark: bytes) -> None:
        """Store `STARTED`, `IDLE` or a letter's id, and wait for the acknowledgement."""
        if self._has_failed or mark == self._last_mark:
            return
        self._last_mark = mark
        headers = [(letter_format.REPLAYED, NO_LETTER), (MARK, mark), *self._group_headers]
        try:
            async with asyncio.timeout(MARK_SECONDS):
                await self._producer.send_and_wait(
                    self._topic, b"", key=mark, partition=MARK_PARTITION, headers=headers
                )
        except (KafkaError, TimeoutError) as error:
            self._has_failed = True
            message = "the replay cannot mark its progress in %s, so a letter that kills it will not be found: %r"
            _log.info(message, self._topic, error)

    async def start_again(self) -> None:
        """Mark that the replay has survived the last letter that ran alone, and now runs many at once."""
        await self.store(IDLE)  # `started` directly after a letter's mark would mean a death in that letter
        await self.store(STARTED)


class MarkedCalls:
    """Runs each letter alone, and stores its mark first. `options` are those for the worker that does so."""

    def __init__(self, options: ProcessOptions, marks: MarkWriter) -> None:
        self._function = options.function
        self._decode = options.decode
        self._is_batched = isinstance(options.handler, Batched)
        self._marks = marks
        self._loop = asyncio.get_running_loop()
        if isinstance(options.handler, Batched):
            options = options._replace(handler=replace(options.handler, max_records=1))
        options = options.with_function(self._call_on_thread if options.uses_threads else self._call)
        # A deserializer can kill the process too, so the worker must not run it before the mark is stored.
        self.options = options._replace(concurrency=1, decode=lambda fields, _: fields)

    async def _call(self, _: object) -> object:
        """The handler for the asyncio consumer."""
        (job,) = current_work().jobs
        await self._mark_start(job)
        try:
            result = self._decode_and_call(job)
            if inspect.isawaitable(result):
                result = await result
            raise_if_retry(result)
        except Exception:
            await self._marks.store(IDLE)  # or a kill during the wait for its retry would make the letter a suspect
            raise
        return result

    def _call_on_thread(self, _: object) -> object:
        """The handler for the blocking consumer."""
        (job,) = current_work().jobs
        asyncio.run_coroutine_threadsafe(self._mark_start(job), self._loop).result()
        try:
            result = self._decode_and_call(job)
            raise_if_retry(result)
        except Exception:
            asyncio.run_coroutine_threadsafe(self._marks.store(IDLE), self._loop).result()
            raise
        return result

    async def _mark_start(self, job: Job) -> None:
        """Mark a letter's first attempt. The retries in a long outage would fill the topic with marks."""
        if job.attempts == 1:
            await self._marks.store(letter_format.letter_id(job.record))

    def _decode_and_call(self, job: Job) -> object:
        functions = job.intake.deserializers
        try:
            letter = job.record if functions is None else self._decode(job.fields, functions)
        except Exception as error:
            vars(error)["consumer_record"] = job.record  # by which `DeadLetters` knows a deserializer's error
            raise
        return self._function([letter] if self._is_batched else letter)
