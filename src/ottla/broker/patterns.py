"""Regular expressions from clients: RE2 syntax, linear matching time, and bounded size."""

from __future__ import annotations

from collections.abc import Callable
from typing import Final

from ottla.errors import InvalidRegularExpression

MAX_PATTERN_LENGTH: Final = 16_384
MAX_PATTERN_MEMORY_BYTES: Final = 256 * 1024
"""Enough for an alternation of several hundred topic names."""
MAX_UNICODE_CLASSES: Final = 16
"""RE2's parser expands each class to hundreds of ranges before its memory limit applies."""


def compile_pattern(pattern: str) -> Callable[[str], bool]:
    """Return a predicate that tests whether a whole string matches `pattern`.

    Raises:
        InvalidRegularExpression: The pattern is not valid RE2 or exceeds a limit.
    """
    if len(pattern) > MAX_PATTERN_LENGTH:
        raise InvalidRegularExpression(f"the pattern has {len(pattern)} characters; the limit is {MAX_PATTERN_LENGTH}")
    classes = pattern.lower().count(r"\p")
    if classes > MAX_UNICODE_CLASSES:
        raise InvalidRegularExpression(f"the pattern has {classes} Unicode classes; the limit is {MAX_UNICODE_CLASSES}")
    import re2  # most brokers never see a pattern

    options = re2.Options()
    options.log_errors = False
    options.never_capture = True
    options.max_mem = MAX_PATTERN_MEMORY_BYTES
    try:
        compiled = re2.compile(pattern, options)
    except re2.error as error:
        reason = error.args[0]
        text = reason.decode(errors="replace") if isinstance(reason, bytes) else str(reason)
        raise InvalidRegularExpression(f"cannot compile the RE2 pattern {pattern[:200]!r}: {text[:200]}") from None
    re2.purge()  # its cache would retain the last 128 programs
    return lambda name: compiled.fullmatch(name) is not None
