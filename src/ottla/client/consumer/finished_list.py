"""The finished list: the records that `process` has finished beyond the committed offset, as commit metadata. No I/O.

One slow key holds a partition's commit back, and the next owner would repeat all that was finished after it. With this
text it skips them. A skipped record is far worse than a repeated one, so the text is trusted only as far as it is
proven:

* Its checksum covers the group, the topic id, the partition and the committed offset. Text of another client, or text
  that a tool has copied to another offset or log, is ignored.
* It names each record by offset and leader epoch, which a record that replaces it after a truncation does not share.
  A broker that loses the end of its log may keep its epoch, so a record is not skipped either if its timestamp is later
  than those of all listed records.

Whatever is left out, for lack of room or of proof, is always the end. Repeating one record of a key and skipping a
later one would leave the key at the older value.

One case remains in which a new record is skipped: a broker loses the end of its log, keeps its leader epoch, and then
stores records with old timestamps at the listed offsets.

The proof needs topic ids and leader epochs, so there is no list with brokers before Kafka 2.8, or for records in a
format from before Kafka 0.11. A broker allows 4,096 bytes of metadata by default, and the default `max_pending_records`
keeps the list below that size.

A plain loop ignores the list, and need not remove it. If a group goes from `process` to such a loop and back, the loop
may repeat one record of a key while `process` still skips a later one. Committing the group's offsets again through
`Admin` prevents that, because it discards the list.
"""

import json
import zlib
from base64 import b64decode, b64encode
from collections import deque
from collections.abc import Iterable, Sequence
from itertools import groupby
from typing import Final, NamedTuple

from ottla.client.group.offsets import FINISHED_LIST_PREFIX
from ottla.model import ZERO_TOPIC_ID, TopicId

PREFIX: Final = FINISHED_LIST_PREFIX
MAX_LENGTH: Final = 4096
"""The default of the broker's `offset.metadata.max.bytes`."""
_CHECKSUM_BYTES: Final = 4


class FinishedRun(NamedTuple):
    """Consecutive finished records of one leader epoch, from `start` to before `end`, with their latest timestamp."""

    start: int
    end: int
    leader_epoch: int
    newest_ms: int


class CommitPlace(NamedTuple):
    """The commit that a text belongs to."""

    group_id: str
    topic_id: TopicId
    partition: int
    offset: int

    def checksum(self, payload: bytes) -> bytes:
        place = f"{self.topic_id.hex()} {self.partition} {self.offset} {self.group_id}"
        return zlib.crc32(payload, zlib.crc32(place.encode())).to_bytes(_CHECKSUM_BYTES)


def encode(place: CommitPlace, runs: Sequence[FinishedRun]) -> str:
    """Return the text for as many of the runs as fit. They are in order, and none starts before the offset.

    The text stores lengths. At offset 100, the runs 103 to 105 and 110 to 111 of leader epoch 7 are stored as
    `[newest_ms, [[7, [3, 2, 5, 1]]]]`, which is compressed, preceded by the checksum and encoded in Base64.
    """
    while runs and place.topic_id != ZERO_TOPIC_ID:
        epochs = []
        position = place.offset
        for leader_epoch, group in groupby(runs, lambda run: run.leader_epoch):
            lengths: list[int] = []  # of a gap, a run, a gap and so on
            for run in group:
                assert position <= run.start < run.end, (position, run)
                lengths += run.start - position, run.end - run.start
                position = run.end
            epochs.append((leader_epoch, lengths))
        newest_ms = max(run.newest_ms for run in runs)
        document = json.dumps((newest_ms, epochs), separators=(",", ":"))
        payload = zlib.compress(document.encode())
        text = PREFIX + b64encode(place.checksum(payload) + payload).decode()
        if len(text) <= MAX_LENGTH:
            return text
        runs = runs[: len(runs) * 3 // 4]
    return ""


def decode(place: CommitPlace, text: str) -> list[FinishedRun]:
    """Return the runs of a text that `encode` has written for this place, and none for any other text."""
    if not text.startswith(PREFIX):
        return []
    runs = []
    position = place.offset
    try:
        data = b64decode(text.removeprefix(PREFIX), validate=True)
        checksum, payload = data[:_CHECKSUM_BYTES], data[_CHECKSUM_BYTES:]
        if checksum != place.checksum(payload):
            return []
        newest_ms, epochs = json.loads(zlib.decompress(payload))
        for leader_epoch, lengths in epochs:
            for gap, length in zip(lengths[::2], lengths[1::2], strict=True):
                start = position + gap
                position = start + length
                runs.append(FinishedRun(start, position, leader_epoch, newest_ms))
    except ValueError, TypeError, zlib.error:
        return []
    return runs


class Inheritance:
    """The runs that an earlier owner has finished, and that this one has not read past yet."""

    def __init__(self, runs: Iterable[FinishedRun] = ()) -> None:
        self.runs = deque(runs)

    def claim(self, offset: int, leader_epoch: int, timestamp_ms: int) -> bool:
        """Return whether the next record of the log is finished. A record that contradicts a run voids them all."""
        runs = self.runs
        while runs and runs[0].end <= offset:
            runs.popleft()
        if not runs or offset < runs[0].start:
            return False
        if leader_epoch != runs[0].leader_epoch or timestamp_ms > runs[0].newest_ms:
            runs.clear()
        return bool(runs)

    def after(self, position: int) -> list[FinishedRun]:
        """Return the runs from an offset on."""
        return [run._replace(start=max(run.start, position)) for run in self.runs if run.end > position]
