"""Read from a dead letter's headers which record failed, and why. Any producer can write them, so none is trusted.

The origin's offset may hold another record by now: the topic was created again, or the letter was copied from another
cluster. So the link to the origin carries *evidence* by which the record's page recognizes the original. A letter of
Ottla's has the original's timestamp. Of any other letter's original we know only that it is not newer.
"""

import re
from collections.abc import Mapping
from typing import Final, NamedTuple

from ottla.client.worker.letters import letter_format
from ottla.common.records.record import Record
from ottla.server.console.formats import PREVIEW_BYTES
from ottla.toolkit.search.parts import CONTROL_CHARACTER, as_integer

_ERROR_HEADERS: Final = {
    letter_format.ORIGIN: [letter_format.ERROR],
    "__dlq.errors.topic": ["__dlq.errors.message"],
    "__connect.errors.topic": ["__connect.errors.exception.message", "__connect.errors.exception.class.name"],
    "kafka_dlt-original-topic": ["kafka_dlt-exception-message", "kafka_dlt-exception-fqcn"],
}
"""For Ottla's workers, share groups, Kafka Connect and Spring: the header with the origin, and those with the error."""
_WRITTEN: Final = "written"
_LATEST: Final = "not_after"
_CLOCK_SKEW_MS: Final = 1_000
_TOPIC_NAME: Final = re.compile(r"(?!\.\.?$)[\w.-]{1,249}", re.ASCII)


class Origin(NamedTuple):
    topic: str
    partition: int
    offset: int


class Failure(NamedTuple):
    """The start of a dead letter's error, and its origin if the headers name a valid one."""

    error: str
    origin: Origin | None
    evidence: Mapping[str, str]
    """The query of the link to the origin."""


def failure_of(record: Record) -> Failure | None:
    """Return None unless the record is a dead letter. If it has failed several times, its last headers count."""
    origin_header = next((name for name, _ in reversed(record.headers) if name in _ERROR_HEADERS), None)
    if origin_header is None:
        return None
    headers = {name: value for name, value in record.headers if value}
    error = next((headers[name] for name in _ERROR_HEADERS[origin_header] if name in headers), b"")
    if origin_header == letter_format.ORIGIN:
        place = letter_format.origin_of(record)
    else:
        place = _from_three_headers(headers, origin_header.removesuffix("topic"))
    origin = Origin(*place) if place and _TOPIC_NAME.fullmatch(place[0]) else None
    if origin_header == letter_format.ORIGIN and letter_format.TIMESTAMP in headers:
        evidence = {_WRITTEN: _shortened(headers[letter_format.TIMESTAMP])}
    else:
        evidence = {_LATEST: str(record.timestamp + _CLOCK_SKEW_MS)} if record.timestamp >= 0 else {}
    return Failure(_shortened(error), origin, evidence)


def has_evidence(query: Mapping[str, str]) -> bool:
    """Return whether a link comes from a dead letter."""
    return _WRITTEN in query or _LATEST in query


def is_another_record(record: Record, query: Mapping[str, str]) -> bool:
    """Return whether a link's evidence shows that this record is not the original of the dead letter."""
    if _WRITTEN in query:
        return query[_WRITTEN] != str(record.timestamp)
    latest_ms = _number(query.get(_LATEST, "").encode(errors="replace"))
    return latest_ms is not None and record.timestamp > latest_ms


def _from_three_headers(headers: Mapping[str, bytes], prefix: str) -> tuple[str, int, int] | None:
    partition, offset = (_number(headers.get(prefix + name, b"")) for name in ("partition", "offset"))
    if partition is None or offset is None or min(partition, offset) < 0:
        return None
    return headers.get(prefix + "topic", b"").decode(errors="replace"), partition, offset


def _number(data: bytes) -> int | None:
    """Read decimal digits, or the binary integer that Spring writes."""
    return int(data) if re.fullmatch(rb"\d{1,19}", data) else as_integer(data)


def _shortened(error: bytes) -> str:
    text = CONTROL_CHARACTER.sub("\ufffd", error[:PREVIEW_BYTES].decode(errors="replace"))
    return text if len(error) <= PREVIEW_BYTES else text.removesuffix("\ufffd") + "…"
