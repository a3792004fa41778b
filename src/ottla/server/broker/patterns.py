"""Regular expressions from clients: RE2 syntax, linear matching time, and bounded size."""

from collections.abc import Callable
from typing import Final

from ottla.common.regexes.engines import compile_regex
from ottla.common.regexes.translation import InvalidPattern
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
    try:
        return compile_regex(pattern, MAX_PATTERN_MEMORY_BYTES, is_whole=True).matches
    except InvalidPattern as error:
        raise InvalidRegularExpression(f"cannot compile the RE2 pattern {pattern[:200]!r}: {error!s:.200}") from None
