"""Knows the state of each dead letter during one replay, and so can count the letters that are left. No I/O.

## Which letters need a handler

A record can be in the dead-letter topic several times, for example because its worker crashed just after storing it.
These *copies* have one id, and count as one letter. A copy is *due* unless one of these was stored after it:

* A receipt with its id. So a record that fails again after a replay has finished it is due again.
* An ordinary copy, if the copy itself is provisional. A queue's worker stores a provisional copy before a job's last
  delivery, and an ordinary one if the job then does not finish. Only the ordinary copy tells the handler what happened.

The replay first shows the whole topic to `read`. From then on, `result` counts every letter with a due copy as
unfinished, so the count is right even if the replay is stopped before it has run a single letter.

## The states of a letter

The replay then reads the topic again, in one or more *passes*. In each pass, a worker offers every record to `admit`,
and calls the handler if `admit` agrees. Of several due copies, the handler only ever gets the first that is offered.

| State | Meaning | Lasts until |
|---|---|---|
| Unseen | No pass has offered a due copy | A pass does so |
| Waiting | A pass has left the letter to a later pass | A later pass takes it |
| Postponed | The letter is a suspect (`replay_marks.py`), and waits for its own pass | That pass takes it |
| Started | The handler is running, or the letter waits for a retry | Its receipt is stored, or the pass ends |
| Still bad | Its pass has ended without a receipt | The end of this replay |
| Outdated | Its key has changed since (`replay_origins.py`) | The end of this replay, or its receipt if it is skipped |
| Finished | This replay has stored its receipt | The end of this replay |

A letter may be stored after the first read, and so after the search for outdated letters. If it could be outdated, it
stays waiting, and the next replay checks it.

## Keeping the order

Letters that must run in order form a *lane*; by default, they are the letters of one key in one partition. Within a
pass, the worker keeps that order. Between passes, one rule keeps it: once a pass has left a letter to a later pass, it
also leaves the rest of that letter's lane.

Suppose that Ann's old address is a suspect, and her new address follows it. Without the rule, the new address would be
saved first, and the old one would then overwrite it. With the rule, the new address waits until the handler of the old
one has returned or found it bad. If the old address kills every replay, the new one waits until somebody fixes that.
"""

import math
import threading
from collections import defaultdict
from collections.abc import Callable, Iterable
from dataclasses import dataclass, field
from enum import Enum, auto
from typing import Final, NamedTuple

from ottla.client.consumer.records import ConsumerRecord
from ottla.client.worker.letters import letter_format
from ottla.client.worker.letters.policy import ReplayResult
from ottla.client.worker.replay_origins import Origin, Verdicts
from ottla.common.records.record import Record
from ottla.model import TopicPartition

type Place = tuple[int, int]
"""A record's partition and offset in the dead-letter topic."""
type Lane = tuple[int, bytes | None]
"""A partition, and a key unless the whole partition runs in order."""


class Stored(NamedTuple):
    """Where and when a copy, a receipt or a mark was stored."""

    partition: int
    offset: int
    timestamp_ms: int
    is_provisional: bool = False

    def follows(self, other: Stored) -> bool:
        """Return whether this was stored after another record: by offset in one partition, and otherwise by time."""
        if other.partition == self.partition:
            return other.offset < self.offset
        return other.timestamp_ms <= self.timestamp_ms


class _State(Enum):
    UNSEEN = auto()
    WAITING = auto()
    POSTPONED = auto()
    STARTED = auto()
    STILL_BAD = auto()
    OUTDATED = auto()
    FINISHED = auto()


_FINAL_STATES: Final = (_State.STILL_BAD, _State.OUTDATED, _State.FINISHED)


@dataclass(slots=True, eq=False)
class _Letter:
    """All that the replay knows about one id."""

    copies: tuple[Stored, ...] = ()
    receipts: tuple[Stored, ...] = ()
    """Both have what `read` was shown. A letter that is stored during the replay has neither."""
    state: _State = _State.UNSEEN
    place: Place | None = None
    """The place of the copy that the handler gets."""
    is_suspect: bool = False

    def has_receipt_for(self, copy: Stored) -> bool:
        return any(receipt.follows(copy) for receipt in self.receipts)

    def is_due(self, copy: Stored) -> bool:
        is_replaced = copy.is_provisional and any(not one.is_provisional and one.follows(copy) for one in self.copies)
        return not is_replaced and not self.has_receipt_for(copy)

    @property
    def is_unfinished(self) -> bool:
        if self.state is _State.UNSEEN:
            return any(map(self.is_due, self.copies))
        return self.state is not _State.FINISHED


class LetterIndex(defaultdict[bytes, _Letter]):
    """Letters by their ids. The console builds one too, so that it calls those letters due that a replay would run."""

    def __init__(self) -> None:
        super().__init__(_Letter)

    def add(self, partition: int, record: Record) -> None:
        """Note a receipt or a copy, in any order. Other records are ignored."""
        headers = dict(record.headers)
        stored = Stored(partition, record.offset, record.timestamp, letter_format.PROVISIONAL in headers)
        if (finished_id := headers.get(letter_format.REPLAYED)) is not None:
            self[finished_id].receipts += (stored,)
        elif letter_format.is_letter(record):
            self[letter_format.letter_id(record)].copies += (stored,)


@dataclass(slots=True)
class _Pass:
    """Which letters the current pass takes."""

    suspect: _Letter | None = None
    """If set, the pass takes only this letter."""
    until_finished: float = math.inf
    """The pass takes no letter once the replay has finished this many."""
    first_left_out: dict[Lane, int] = field(default_factory=dict)
    """For each lane, the offset of the first letter that this pass has left to a later one."""


class ReplayLetters:
    """The dead letters of one group. `order` is the replay's, and `on_postponed` is called once for each suspect."""

    def __init__(self, group_id: str | None, order: str, on_postponed: Callable[[ConsumerRecord], None]) -> None:
        self.groups: set[str | None] = set()
        """The groups whose letters the topic holds, finished or not."""
        self.stranger: Place | None = None
        """The place of a record that is neither a letter nor a receipt."""
        self._group_id = group_id
        self._group_header = None if group_id is None else group_id.encode(errors="backslashreplace")
        self._order = order
        self._on_postponed = on_postponed
        self._letters = LetterIndex()
        self._id_at: dict[Place, bytes] = {}
        """The ids of the copies that the handler gets. Once a copy is deserialized, its id cannot be computed."""
        self._origins: dict[bytes, Origin] = {}
        """For the letters that have a key, until `take_due_origins`."""
        self._checked: set[bytes] = set()
        """The letters that `take_due_origins` has returned."""
        self._verdicts: Verdicts | None = None
        self._finished_count = 0
        self._skipped_count = 0
        self._untried_suspects: list[_Letter] = []
        self._pass = _Pass()
        self._lock = threading.Lock()
        """The threads of a blocking consumer call `admit` at once. Two of them could each take a copy of one letter."""

    # ---- the first read

    def read(self, partition: int, record: Record) -> None:
        """Take the next record of a partition, unless it is a mark."""
        headers = dict(record.headers)
        if headers.get(letter_format.REPLAYED) is not None:
            self._letters.add(partition, record)
        elif self._is_own_letter(headers):
            self.groups.add(self._group_id)
            self._letters.add(partition, record)
            if (origin := _keyed_origin(record)) is not None:
                self._origins[letter_format.letter_id(record)] = origin
        elif letter_format.is_letter(record):
            self.groups.add(letter_format.header_text(record, letter_format.GROUP))
        else:
            self.stranger = partition, record.offset

    def _is_own_letter(self, headers: dict[str, bytes | None]) -> bool:
        return headers.get(letter_format.ORIGIN) is not None and headers.get(letter_format.GROUP) == self._group_header

    def has_receipt(self, *, after: Stored, for_letter_before: Stored) -> bool:
        """Return whether a receipt follows one mark, and finishes a letter of this group that precedes another mark."""
        return any(
            any(receipt.follows(after) for receipt in letter.receipts)
            and any(for_letter_before.follows(copy) for copy in letter.copies)
            for letter in self._letters.values()
        )

    def set_suspects(self, letter_ids: Iterable[bytes]) -> None:
        """Name the letters that get a pass of their own, in the order in which they should take turns."""
        self._untried_suspects = [self._letters[letter_id] for letter_id in letter_ids]
        for letter in self._untried_suspects:
            letter.is_suspect = True

    # ---- outdated letters

    def take_due_origins(self) -> dict[bytes, Origin]:
        """Return the origins of the unfinished letters that could be outdated, by their ids."""
        origins, self._origins = self._origins, {}
        self._checked = {letter_id for letter_id in origins if self._letters[letter_id].is_unfinished}
        return {letter_id: origin for letter_id, origin in origins.items() if letter_id in self._checked}

    def apply(self, verdicts: Verdicts) -> None:
        """Keep the outdated letters out of all passes."""
        self._verdicts = verdicts
        for letter_id in verdicts.outdated:
            self._letters[letter_id].state = _State.OUTDATED

    def partitions_with(self, letter_id: bytes) -> set[int]:
        """Return the partitions in which the first read has found a copy of a letter."""
        return {copy.partition for copy in self._letters[letter_id].copies}

    def finish_outdated(self, letter_id: bytes) -> None:
        """Note that the receipts of an outdated letter are stored."""
        self._letters[letter_id].state = _State.FINISHED
        self._skipped_count += 1

    def _lacks_check(self, letter_id: bytes, record: ConsumerRecord) -> bool:
        """Return whether a due letter could be outdated, but has come too late for the check."""
        if self._verdicts is None or letter_id in self._checked:
            return False
        origin = _keyed_origin(record)
        return origin is not None and origin.partition.topic not in self._verdicts.unread_topics

    # ---- counting

    @property
    def result(self) -> ReplayResult:
        with self._lock:
            unfinished = sum(letter.is_unfinished for letter in self._letters.values())
            return ReplayResult(self._finished_count + self._skipped_count, unfinished)

    @property
    def has_letter_to_run(self) -> bool:
        return any(letter.is_unfinished and letter.state is not _State.OUTDATED for letter in self._letters.values())

    @property
    def has_waiting(self) -> bool:
        """Whether a letter waits for another call of `begin_pass`, as those behind a suspect do."""
        return any(letter.state is _State.WAITING for letter in self._letters.values())

    @property
    def has_next_suspect(self) -> bool:
        """Whether `begin_pass_of_suspect` would begin a pass."""
        return any(letter.state is _State.POSTPONED for letter in self._untried_suspects)

    # ---- passes

    def begin_pass(self, *, until_finished: float = math.inf) -> None:
        """Begin a pass that takes all letters but the suspects, until the replay has finished a number of letters."""
        self._begin(_Pass(until_finished=until_finished))

    def begin_pass_of_suspect(self) -> bool:
        """Begin a pass that takes only the next suspect. Return False if no suspect is first in its lane."""
        for letter in self._untried_suspects:
            if letter.state is _State.POSTPONED:
                self._untried_suspects.remove(letter)
                self._begin(_Pass(suspect=letter))
                return True
        return False

    def _begin(self, next_pass: _Pass) -> None:
        for letter in self._letters.values():
            if letter.state is _State.STARTED:
                letter.state = _State.STILL_BAD
        self._pass = next_pass

    # ---- during a pass; any thread may call these

    def admit(self, record: ConsumerRecord) -> bool:
        """Move a raw record's letter to its next state, and return whether the handler gets the record.

        The worker calls this before each attempt, and for the records of a lane in their order.
        """
        headers = dict(record.headers)
        if not self._is_own_letter(headers):
            return False
        letter_id, place = letter_format.letter_id(record), (record.partition, record.offset)
        copy = Stored(record.partition, record.offset, record.timestamp_ms, letter_format.PROVISIONAL in headers)
        with self._lock:
            letter = self._letters[letter_id]
            if letter.place is None and letter.is_due(copy):
                letter.place = place
                self._id_at[place] = letter_id
            if letter.place != place or letter.state in _FINAL_STATES:
                return False
            lane = self._lane_of(record)
            old_state, new_state = letter.state, self._next_state(letter, lane, record.offset)
            if self._lacks_check(letter_id, record):
                new_state = _State.WAITING
            letter.state = new_state
            if new_state is not _State.STARTED and lane is not None:
                self._pass.first_left_out.setdefault(lane, record.offset)
        if new_state is _State.POSTPONED and old_state is not _State.POSTPONED:
            self._on_postponed(record)
        return new_state is _State.STARTED

    def _next_state(self, letter: _Letter, lane: Lane | None, offset: int) -> _State:
        """Decide whether the current pass takes a letter."""
        current = self._pass
        if lane is not None and offset > current.first_left_out.get(lane, offset):
            return _State.WAITING
        if letter.is_suspect:
            return _State.STARTED if letter is current.suspect else _State.POSTPONED
        if current.suspect is None and self._finished_count < current.until_finished:
            return _State.STARTED
        return _State.WAITING

    def _lane_of(self, record: ConsumerRecord) -> Lane | None:
        """Return the lane in which the worker's schedule puts a record, or None if the record waits for no other."""
        if self._order == "partition":
            return record.partition, None
        if self._order == "key" and record.key is not None:
            return record.partition, record.key
        return None

    def receipts_for(self, place: Place) -> tuple[bytes, list[int]]:
        """Return the id of an admitted letter, and the partitions that need its receipt.

        Each partition with a copy gets a receipt. With only one, retention could delete that receipt and keep a copy in
        another partition, which would then be due again.
        """
        letter_id = self._id_at[place]
        return letter_id, sorted(self.partitions_with(letter_id) | {place[0]})

    def finish(self, place: Place) -> None:
        """Note that the receipts of an admitted letter are stored."""
        with self._lock:
            self._letters[self._id_at.pop(place)].state = _State.FINISHED
            self._finished_count += 1


def _keyed_origin(letter: ConsumerRecord | Record) -> Origin | None:
    """Return None for a letter that names no origin, or has no key. No other record can replace such a letter."""
    place = letter_format.origin_of(letter)
    if place is None or letter.key is None:
        return None
    topic, partition, offset = place
    timestamp_ms = letter_format.original_timestamp(letter)
    return Origin(TopicPartition(topic, partition), offset, timestamp_ms, letter.key, letter.value is None)
