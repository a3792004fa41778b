"""Describes a failure for a dead letter or the log, with the errors that it wraps. No I/O."""

from collections.abc import Container
from typing import Final, NamedTuple

from ottla.client.runtime.foreign_errors import format_error
from ottla.client.runtime.url_secrets import without_url_secrets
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


def reason_of(error: BaseException, unrelated: Container[int] = (), *, with_context: bool = False) -> Reason:
    """Describe an error and its causes, except those whose ids are `unrelated`. Unlike `str`, this cannot fail.

    The causes are the errors named by `raise ... from`, and the members of groups. `with_context` adds the errors that
    were merely being handled, as a traceback does. Those may quote data that the program has kept out of its own error.
    """
    if isinstance(error, RetryRequested):
        return Reason(without_url_secrets(f"Retry: {error}"), frozenset({"Retry"}))
    errors = _unwrap(error, unrelated, with_context)
    texts = list(dict.fromkeys(without_url_secrets(format_error(one) or type(one).__name__) for one in errors))
    del texts[MAX_ERRORS // 2 : -MAX_ERRORS // 2]  # the outermost and the innermost errors say most
    own_text = texts[0][:MAX_CHARACTERS]
    causes_text = _join_causes(texts[1:], room=MAX_CHARACTERS - len(own_text))
    return Reason(own_text + causes_text, frozenset(type(one).__name__ for one in errors))


def _unwrap(error: BaseException, unrelated: Container[int], with_context: bool) -> list[BaseException]:
    """Return an error and its causes, outermost first."""
    found: dict[int, BaseException] = {}
    waiting = [error]
    while waiting:
        one = waiting.pop()
        if id(one) in found:
            continue
        found[id(one)] = one
        cause = one.__context__ if with_context and not one.__suppress_context__ else one.__cause__
        if cause is not None and id(cause) not in unrelated:
            waiting.append(cause)
        if isinstance(one, BaseExceptionGroup):
            waiting.extend(reversed(one.exceptions))
    return list(found.values())


def _join_causes(texts: list[str], room: int) -> str:
    """Join causes within `room` characters. The longest are cut, so that a long wrapper leaves room for its cause."""
    room -= len(_LINK) * len(texts)
    if room < len(texts):
        return ""
    shortened: dict[str, str] = {}
    for text in sorted(texts, key=len):
        fair_share = room // (len(texts) - len(shortened))
        shortened[text] = text[:fair_share]
        room -= len(shortened[text])
    return "".join(_LINK + shortened[text] for text in texts)
