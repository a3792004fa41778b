"""Makes a pattern with Unicode classes small enough for both engines, by rewriting it for one text.

The class `\\p{L}` has about 700 ranges, and an engine copies all of them for each count of `{1,255}`. But a class has
to be right only for the characters that occur in the text. For "Müller", `\\p{L}` can be replaced by the ASCII letters
and the whole range above ASCII. Most texts lead to the same few ranges, so their patterns need no new compilation.
"""

import re
import sys
from collections.abc import Callable
from functools import lru_cache
from itertools import groupby
from typing import Final

from ottla.common.regexes.engines import compile_regex

ASCII: Final = frozenset(map(chr, range(128)))
_MAX_CLASS_BYTES: Final = 1 << 20
_NO_CHARACTER: Final = r"\x{d800}"  # a surrogate, which no encoded text contains
_TOKEN: Final = re.compile(
    r"""\\Q.*?(?:\\E|\Z)
      | (?P<class>\\[pP](?:\{[^}]*\}?|.) | \[\^?\]?(?>\[:\^?[a-z]*:\]|\\.|[^\]\\])*+\]?)
      | \\.""",
    re.DOTALL | re.VERBOSE,
)


def needs_narrowing(pattern: str) -> bool:
    """Return whether a pattern has a Unicode class and a count. If it ignores case, a range would match too much."""
    return r"\p" in pattern.lower() and bool(re.search(r"\{\d", pattern)) and not re.search(r"\(\?[msU]*i", pattern)


def narrowed(pattern: str, characters: frozenset[str]) -> str:
    """Return a pattern that is equivalent for texts of ASCII and these other characters. Raises `InvalidPattern`."""
    alphabet = sorted(characters)

    def replacement(token: re.Match[str]) -> str:
        if not token["class"] or r"\p" not in token[0].lower():
            return token[0]
        ranges = _ascii_ranges(token[0]) + _ranges(token[0], alphabet, len(ASCII), sys.maxunicode)
        return f"[{ranges or _NO_CHARACTER}]"

    return _TOKEN.sub(replacement, pattern)


@lru_cache(maxsize=64)
def _ascii_ranges(unicode_class: str) -> str:
    return _ranges(unicode_class, sorted(ASCII), 0, len(ASCII) - 1)


def _ranges(unicode_class: str, alphabet: list[str], lowest: int, highest: int) -> str:
    """Each run of members becomes a range, which reaches to the characters of the alphabet that are no members."""
    runs = [(is_member, list(run)) for is_member, run in groupby(alphabet, _membership(unicode_class))]
    ranges = []
    for index, (is_member, _) in enumerate(runs):
        if is_member:
            low = ord(runs[index - 1][1][-1]) + 1 if index else lowest
            high = ord(runs[index + 1][1][0]) - 1 if index + 1 < len(runs) else highest
            ranges.append(rf"\x{{{low:x}}}-\x{{{high:x}}}")
    return "".join(ranges)


@lru_cache(maxsize=64)
def _membership(unicode_class: str) -> Callable[[str], bool]:
    return lru_cache(maxsize=1024)(compile_regex(unicode_class, _MAX_CLASS_BYTES, is_whole=True).matches)
