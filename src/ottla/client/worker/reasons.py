"""Describes a failure for a dead letter or the log, with the errors that it wraps. No I/O."""

from __future__ import annotations

from collections.abc import Container
from typing import Final, NamedTuple

from ottla.client.runtime.foreign_errors import format_error
from ottla.client.worker.retries import RetryRequested

MAX_CHARACTERS: Final = 1000
"""An error may quote the whole record, which would double the size of its letter."""
MAX_ERRORS: Final = 6
_LINK: Final = "; caused by "


class Reason(NamedTuple):
    text: str
    """For example, `BadOrder: no price; caused by KeyError: 'cents'`."""
    types: frozenset[str]
    """The names of the errors' types, by which the log tells kinds of failure apart."""


def reason_of(error: BaseException, unrelated: Container[int] = ()) -> Reason:
    """Describe an error and its causes, except those whose ids are `unrelated`. Unlike `str`, this cannot fail."""
    if isinstance(error, RetryRequested):
        return Reason(f"Retry: {error}", frozenset({"Retry"}))
    errors = _unwrap(error, unrelated)
    texts = list(dict.fromkeys(format_error(one) or type(one).__name__ for one in errors))
    del texts[MAX_ERRORS // 2 : -MAX_ERRORS // 2]  # the outermost and the innermost errors say most
    return Reason(_join(texts), frozenset(type(one).__name__ for one in errors))


def _unwrap(error: BaseException, unrelated: Container[int]) -> list[BaseException]:
    """Return the errors that a traceback would show, outermost first, including the members of groups."""
    found: dict[int, BaseException] = {}
    waiting = [error]
    while waiting:
        one = waiting.pop()
        if id(one) in found:
            continue
        found[id(one)] = one
        cause = one.__cause__ if one.__suppress_context__ else one.__context__
        if cause is not None and id(cause) not in unrelated:
            waiting.append(cause)
        if isinstance(one, BaseExceptionGroup):
            waiting.extend(reversed(one.exceptions))
    return list(found.values())


def _join(texts: list[str]) -> str:
    """Join texts within `MAX_CHARACTERS`. The longest are cut, so that a long wrapper leaves room for its cause."""
    room = MAX_CHARACTERS - len(_LINK) * (len(texts) - 1)
    shortened: dict[str, str] = {}
    for text in sorted(texts, key=len):
        fair_share = room // (len(texts) - len(shortened))
        shortened[text] = text[:fair_share]
        room -= len(shortened[text])
    return _LINK.join(shortened[text] for text in texts)
