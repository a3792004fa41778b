"""The outcome of a metadata decision, before and after the controller appends it."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from ottla.server.broker.metadata.records import MetadataRecord
from ottla.server.storage_interface import Ticket


class Decision[ResultT](NamedTuple):
    """Records to append as one batch, possibly none, and the result to return once they are durable."""

    records: Sequence[MetadataRecord]
    result: ResultT


type Decide[ResultT] = Callable[[], Decision[ResultT]]
"""Decides on the current metadata, without side effects: it is called again if another broker commits first."""


class Committed[ResultT](NamedTuple):
    """An appended and replayed decision. The response waits for `ticket`, if there is one."""

    result: ResultT
    ticket: Ticket | None
