"""Parse conditions that are joined with `and` and `or`, as in `op = d and (table = a or table = b)`.

Values need no quotes, so `and` may also be part of one, as in `title = War and Peace`. It joins conditions only where a
field and an operator follow it.
"""

import re
from collections.abc import Callable, Iterable
from contextlib import suppress
from functools import partial
from typing import Final

from ottla.toolkit.search.comparing import OPERATOR, FieldCondition
from ottla.toolkit.search.errors import SearchError, Unexaminable
from ottla.toolkit.search.fields import QUOTED, Fields

MAX_CONDITIONS: Final = 100
MAX_DEPTH: Final = 10

type Test = Callable[[Fields], bool]
"""It raises `Unexaminable` if it cannot tell."""

_WORD: Final = r"(?:(?<=[\s)])(?i:and|or)(?=[\s(])|&&|\|\|)"
_FIELD: Final = re.compile(rf'(?>{QUOTED}|[^"=!<>~])++{OPERATOR}')
# A backslash ends the search for a field, or each escaped quote would start another scan to the end of the text.
_JOINER: Final = re.compile(rf'({_WORD})\s*+(?=!?(?>{QUOTED}|(?!{_WORD})[^"=!<>~\\])++{OPERATOR})')
_GROUP_START: Final = re.compile(rf"\((?=(?>{QUOTED}|[^)=!<>~])*+[=!<>~])\s*+")  # unlike the field `(net) price`
_GROUP_END: Final = re.compile(rf"\)\s*+(?=[\s)]{{0,{2 * MAX_DEPTH}}}+(?:{_JOINER.pattern}|\Z))")
_QUOTED_VALUE: Final = re.compile(rf"""\s*+(?:{QUOTED}|'[^']*+')""")
_NEGATION: Final = re.compile(r"(?i:not)[\s(]|!")


def any_holds(tests: Iterable[Test], record: Fields) -> bool:
    """Like `any`. It raises `Unexaminable` only if the result depends on a test that does."""
    return _has_result(True, tests, record)


def all_hold(tests: Iterable[Test], record: Fields) -> bool:
    """Like `all`. It raises `Unexaminable` only if the result depends on a test that does."""
    return not _has_result(False, tests, record)


def _has_result(wanted: bool, tests: Iterable[Test], record: Fields) -> bool:
    reason = ""
    for test in tests:
        try:
            if test(record) == wanted:
                return True
        except Unexaminable as error:
            reason = reason or str(error)
    if reason:
        raise Unexaminable(reason)
    return False


def _surely_holds(test: Test, record: Fields) -> bool:
    with suppress(Unexaminable):
        return test(record)
    return False


def _joined(join: Callable[[Iterable[Test], Fields], bool], tests: list[Test]) -> Test:
    return tests[0] if len(tests) == 1 else partial(join, tests)


class FieldFilter:
    """One or more conditions. `and` binds more tightly than `or`.

    Attributes:
        paths: The fields that the conditions name.
        doubt: The first warning about a value that may be a mistyped condition.
    """

    def __init__(self, text: str) -> None:
        """Raises `SearchError`."""
        self._text, self._position = text.strip(), 0
        self._conditions: list[FieldCondition] = []
        self._tests = [self._alternatives(0)]
        if self._position < len(self._text):
            raise self._refusal("expected and, or, or the end")
        if len(self._conditions) > 1:
            with suppress(SearchError):  # a field that holds the whole text matches too, as in `sql ~ a = 1 and b = 2`
                if (whole := FieldCondition(self._text)).operator in ("=", "==", "~"):
                    self._tests.append(partial(_surely_holds, whole.matches))
        self.paths = [condition.path for condition in self._conditions]
        self.doubt = next(filter(None, (condition.doubt for condition in self._conditions)), "")

    def matches(self, record: Fields) -> bool:
        """Raises `Unexaminable`."""
        return any_holds(self._tests, record)

    def _alternatives(self, depth: int) -> Test:
        alternatives = [[self._operand(depth)]]
        while joiner := self._take(_JOINER):
            if joiner[1].lower() in ("or", "||"):
                alternatives.append([])
            if _NEGATION.match(self._text, self._position):
                raise self._refusal("negate a condition with !=")
            alternatives[-1].append(self._operand(depth))
        return _joined(any_holds, [_joined(all_hold, tests) for tests in alternatives])

    def _operand(self, depth: int) -> Test:
        if not self._take(_GROUP_START):
            return self._condition(depth)
        if depth == MAX_DEPTH:
            raise self._refusal(f"expected at most {MAX_DEPTH} levels of parentheses")
        test = self._alternatives(depth + 1)
        if not self._take(_GROUP_END):
            raise self._refusal("expected a closing parenthesis")
        return test

    def _condition(self, depth: int) -> Test:
        start = self._position
        if len(self._conditions) == MAX_CONDITIONS:
            raise self._refusal(f"expected at most {MAX_CONDITIONS} conditions")
        self._take(_FIELD)
        self._take(_QUOTED_VALUE)
        ends = [end.search(self._text, self._position) for end in ([_JOINER, _GROUP_END] if depth else [_JOINER])]
        self._position = min([end.start() for end in ends if end], default=len(self._text))
        self._conditions.append(FieldCondition(self._text[start : self._position]))
        return self._conditions[-1].matches

    def _take(self, pattern: re.Pattern[str]) -> re.Match[str] | None:
        if found := pattern.match(self._text, self._position):
            self._position = found.end()
        return found

    def _refusal(self, problem: str) -> SearchError:
        rest = self._text[self._position :]
        place = f"at {rest[:40]!r}" if rest else "at the end"
        return SearchError(f"Field: {problem} {place}. If this is part of a value, put that in double quotes")
