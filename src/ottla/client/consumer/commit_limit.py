"""The highest offset that the application may commit for a partition, directly or in a transaction. No I/O.

The handlers of `process` end in any order, so one that commits the offset after its own record could pass a slower one.

| Who commits | Highest offset |
|---|---|
| Anyone during `transform`, or in `on_revoked` while closing after it; `on_assigned` excepted | None |
| A handler whose record is the first unfinished one | The offset after that record |
| Anyone else during `process` | The first unfinished record |
| The same for a partition that is gone, or a handler that has outlived its call | Where it was given up |
| `on_revoked` while closing after `process` | Where `process` ended |
| `on_assigned`, and anyone outside `process` | Any |
"""

from typing import Final, NamedTuple

from ottla.model import NO_OFFSET

NOTHING: Final = -2
"""The limit if only the transactions of `transform` may commit."""


class CommitFacts(NamedTuple):
    """Who commits, and how far the partition is processed. An offset is `NO_OFFSET` if there is no such thing."""

    event: str | None
    """While the listener runs for the partition: "assigned", "revoked" or "lost"."""
    is_processing: bool
    is_transforming: bool
    """The running call is one of `transform`, or the last one was. For an abandoned handler, its own call."""
    is_abandoned: bool
    """The caller is a handler that has outlived its call of `process`."""
    is_assigned: bool
    own_record: int
    """The offset of the caller's record, if that is running and all earlier ones are finished."""
    finished: int
    """The offset below which the running call has finished all records."""
    given_up: int
    """The same at the moment when the caller's call of `process` stopped working on the partition."""
    ended_at: int
    """The position at which the last call has ended, unless it has moved since."""


def commit_limit(facts: CommitFacts) -> int:
    """Return the highest offset that may be committed, or `NO_OFFSET` for any. The first matching case applies."""
    match facts:
        case CommitFacts(is_abandoned=True):
            return NOTHING if facts.is_transforming else facts.given_up
        case CommitFacts(event="assigned"):  # no record has been read yet, and the listener may choose where to start
            return NO_OFFSET
        case CommitFacts(is_transforming=True) if facts.is_processing or (
            facts.event == "revoked" and facts.ended_at != NO_OFFSET
        ):
            return NOTHING
        case CommitFacts(is_processing=True, is_assigned=False):
            return facts.given_up
        case CommitFacts(is_processing=True):
            return facts.finished if facts.own_record == NO_OFFSET else facts.own_record + 1
        case CommitFacts(event="revoked"):  # closing ends `process` first, and calls the listener only then
            return facts.ended_at
        case _:
            return NO_OFFSET
