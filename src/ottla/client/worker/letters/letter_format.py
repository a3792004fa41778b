"""The records of a dead-letter topic: letters, and the receipts that finish them. No I/O.

Later releases must read both, so the names of the headers and the bytes that `letter_id` hashes never change.
"""

import hashlib
import re
from typing import Final, Protocol

from ottla.client.consumer.records import ConsumerRecord
from ottla.client.producer.new_record import NewRecord
from ottla.common.records.record import Headers, Record

HEADER_PREFIX: Final = "ottla.dead."
ORIGIN: Final = HEADER_PREFIX + "origin"
TIMESTAMP: Final = HEADER_PREFIX + "timestamp"
GROUP: Final = HEADER_PREFIX + "group"
ERROR: Final = HEADER_PREFIX + "error"
PATH: Final = HEADER_PREFIX + "path"
"""Only on the letter of a record that was a letter already. It has their topics in order, separated by commas."""
PROVISIONAL: Final = HEADER_PREFIX + "provisional"
"""Marks the letter that a queue's worker stores before a job's last delivery runs. It has the delivery count."""
REPLAYED: Final = HEADER_PREFIX + "replayed"
"""The first header of a receipt, with the `letter_id` of the letter that is finished."""

UNLIMITED: Final = "-1"
TOPIC_CONFIGS: Final = {"retention.ms": UNLIMITED}
"""For a dead-letter topic that nobody has created. A letter may be the only copy of its record, so it never expires."""

_ORIGIN_FORM: Final = re.compile(r"(.+)-([0-9]{1,10})@([0-9]{1,19})")
_TIMESTAMP_FORM: Final = re.compile(r"-?[0-9]{1,19}")


class _HasHeaders(Protocol):
    @property
    def headers(self) -> Headers: ...


def place_of(record: ConsumerRecord) -> str:
    return f"{record.topic}-{record.partition}@{record.offset}"


def header_text(record: ConsumerRecord | Record, name: str) -> str | None:
    value = dict(record.headers).get(name)
    return None if value is None else value.decode(errors="backslashreplace")


def is_letter(record: ConsumerRecord | Record) -> bool:
    return dict(record.headers).get(ORIGIN) is not None


def path_of(record: ConsumerRecord) -> list[str]:
    """Return the topics that a record has passed as a letter, ending with its own. A copy starts a new path."""
    topics = (header_text(record, PATH) or "").split(",")
    return topics if topics[-1] == record.topic else [record.topic]


def letter_headers(record: ConsumerRecord, topic: str, group_id: str | None, reason: str) -> Headers:
    """Return the headers of a record's letter in `topic`. Those of an earlier failure are replaced."""
    own = [(name, value) for name, value in record.headers if not name.startswith(HEADER_PREFIX)]
    facts = {ORIGIN: place_of(record), TIMESTAMP: str(record.timestamp_ms), GROUP: group_id, ERROR: reason}
    if is_letter(record):
        facts[PATH] = ",".join([*path_of(record), topic])
    added = [(name, text.encode(errors="backslashreplace")) for name, text in facts.items() if text is not None]
    return (*own, *added)


def origin_of(letter: ConsumerRecord | Record) -> tuple[str, int, int] | None:
    """Return the topic, partition and offset of the record that failed, if the letter names them."""
    found = _ORIGIN_FORM.fullmatch(header_text(letter, ORIGIN) or "")
    return (found[1], int(found[2]), int(found[3])) if found else None


def original_timestamp(letter: ConsumerRecord | Record) -> int | None:
    """Return the timestamp of the record that failed, if the letter names it."""
    found = _TIMESTAMP_FORM.fullmatch(header_text(letter, TIMESTAMP) or "")
    return int(found[0]) if found else None


def as_original(letter: ConsumerRecord) -> ConsumerRecord:
    """Give a letter the topic, partition, offset and timestamp of the record that failed, as far as it names them."""
    if origin := origin_of(letter):
        topic, partition, offset = origin
        letter = letter._replace(topic=topic, partition=partition, offset=offset)
    if (timestamp_ms := original_timestamp(letter)) is not None:
        letter = letter._replace(timestamp_ms=timestamp_ms)
    return letter


def letter_id(letter: ConsumerRecord | Record) -> bytes:
    """Identify a raw letter by its group and the record that failed.

    Its own offset would not do: a crash can store a record twice, and a copy of the topic may have other offsets.
    The origin alone would not do either, since a recreated source topic uses its offsets again.
    """
    headers, digest = dict(letter.headers), hashlib.sha256()
    for part in (headers.get(GROUP), headers.get(ORIGIN), headers.get(TIMESTAMP), letter.key, letter.value):
        digest.update(b"-" if part is None else b"%d:%b" % (len(part), part))
    return digest.hexdigest()[:32].encode()


def receipt_of(letter_id: bytes, topic: str, partition: int) -> NewRecord[bytes, bytes]:
    """Return the receipt that finishes a letter. It has a key and a value, to survive compaction."""
    return NewRecord(topic, b"", letter_id, partition, [(REPLAYED, letter_id)])


def is_no_receipt(record: _HasHeaders) -> bool:
    """Return whether a record is data, which a handler or a table may get."""
    return not record.headers or record.headers[0][0] != REPLAYED
