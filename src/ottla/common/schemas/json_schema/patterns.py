"""Matches a schema's regular expressions with RE2, which takes linear time where Python's `re` can take years."""

import re
from collections.abc import Callable
from functools import lru_cache
from typing import Final

from ottla.common.inputs.wording import shortened
from ottla.common.regexes.engines import CompiledPattern, compile_regex
from ottla.common.regexes.narrowing import ASCII, narrowed, needs_narrowing
from ottla.common.regexes.translation import InvalidPattern
from ottla.common.schemas.json_text import shown

_MAX_LENGTH: Final = 16_384
_MAX_MEMORY_BYTES: Final = 1 << 20
_MAX_UNICODE_CLASSES: Final = 32  # RE2 expands them before its memory limit applies
_TOKEN: Final = re.compile(r"\\.|\[(?>[^\]\\]++|\\.)*+\]?|[()|]", re.DOTALL)
_CLOSED_CLASS: Final = re.compile(r"\[(?>[^\]\\]++|\\.)*+\]", re.DOTALL)
_ESCAPE: Final = re.compile(r"\\u([0-9a-fA-F]{4})|\\u\{([0-9a-fA-F]+)\}|\\.", re.DOTALL)


class UnsupportedPattern(Exception):
    """A pattern needs backtracking or is too large."""


def is_balanced(pattern: str) -> bool:
    """Return whether brackets and parentheses pair up, which every dialect demands."""
    depth = 0
    for token in _TOKEN.findall(pattern):
        depth += (token == "(") - (token == ")")
        if depth < 0 or (token[0] == "[" and not _CLOSED_CLASS.fullmatch(token)):
            return False
    return depth == 0


def matches(pattern: str, text: str, spend: Callable[[int], None]) -> bool:
    """Return whether `pattern` occurs in `text`, after charging its worst case to `spend`."""
    size_bytes = len(text.encode(errors="replace"))
    characters = frozenset(text) - ASCII if needs_narrowing(pattern) else None
    if characters:
        spend(len(characters) * pattern.lower().count(r"\p") // 2)
    if isinstance(programs := _compiled(pattern, characters), str):
        raise UnsupportedPattern(programs)
    for program, wanted in programs:
        spend(1 + program.size * (size_bytes + 10) // 2000)
        if program.matches(text) != wanted:
            return False
    return True


@lru_cache(maxsize=128)
def _compiled(pattern: str, characters: frozenset[str] | None) -> list[tuple[CompiledPattern, bool]] | str:
    """Return the conditions, or the reason for a refusal. That is cached too, because finding it can be slow.

    With `characters`, the conditions hold only for texts of those and of ASCII.
    """
    if len(pattern) > _MAX_LENGTH or pattern.lower().count(r"\p") > _MAX_UNICODE_CLASSES:
        raise UnsupportedPattern(f"the pattern {shown(pattern)} is too large")
    translated = _ESCAPE.sub(lambda it: rf"\x{{{it[1] or it[2]}}}" if it.lastindex else it[0], pattern)
    try:
        if characters is not None:
            translated = narrowed(translated, characters)
        return [(_program(part), wanted) for part, wanted in _conditions(translated)]
    except InvalidPattern as error:
        return f"RE2 cannot match the pattern {shown(pattern)}: {shortened(str(error))}"


@lru_cache(maxsize=128)
def _program(pattern: str) -> CompiledPattern:
    return compile_regex(pattern, _MAX_MEMORY_BYTES, is_whole=False)


def _conditions(pattern: str) -> list[tuple[str, bool]]:
    """Split `^(?=a)(?!b)c` into patterns that must or must not match. RE2 has no lookahead of its own."""
    conditions: list[tuple[str, bool]] = []
    start, depth = 1, 0
    for token in _TOKEN.finditer(pattern) if pattern.startswith("^(?") else ():
        depth += (token[0] == "(") - (token[0] == ")")
        if depth == 0 and token[0] == "|":
            return [(pattern, True)]
        if depth == 0 and token[0] == ")" and pattern.startswith(("(?=", "(?!"), start):
            conditions.append((f"^(?:{pattern[start + 3 : token.start()]})", pattern[start + 2] == "="))
            start = token.end()
    return [*conditions, (pattern[:1] + pattern[start:], True)]
