"""The outcome of a metadata decision, before and after the controller appends it."""

from __future__ import annotations

from collections.abc import Sequence
from typing import Generic, NamedTuple, TypeVar

from ottla.broker.metadata.records import MetadataRecord
from ottla.engine import Ticket

ResultT = TypeVar("ResultT")


class Decision(NamedTuple, Generic[ResultT]):
    """Records to append as one batch, possibly none, and the result to return once they are durable."""

    records: Sequence[MetadataRecord]
    answer: ResultT


class Committed(NamedTuple, Generic[ResultT]):
    """An appended and replayed decision. The response waits for `ticket`, if there is one."""

    answer: ResultT
    ticket: Ticket | None
