"""Keeps a spreadsheet from running the text of a record as a formula.

`FORMULA_PATTERN` means the same to Python's `re` and to Arrow, which uses it to search whole columns.
"""

import re
from typing import Final

_OTHER_SPACES: Final = "\v\f\x1c-\x1f\x85\xa0\u1680\u2000-\u200a\u2028\u2029\u202f\u205f\u3000"
FORMULA_SIGNS: Final = "-+=@\uff0b\uff0d\uff1d\uff20"
"""Every formula has one of these."""
FORMULA_PATTERN: Final = f'((?:^|[;\t\r\n])[ "]*)((?:[{_OTHER_SPACES}][ {_OTHER_SPACES}]*)?[{FORMULA_SIGNS}])'
"""Depending on its locale, a spreadsheet also starts a cell at a semicolon or tab, and then ignores our quotes."""
_FORMULA: Final = re.compile(FORMULA_PATTERN)

_SPACE: Final = "[ \xa0\u2009\u202f]"
_CURRENCY: Final = "[$\xa2-\xa5\u20a0-\u20c0]"
_DIGITS: Final = rf"[.,]?\d+(?:(?:[.,'’\u066b\u066c]|{_SPACE})\d+)*[.,]?(?:[eE][-+]?\d+)?"
_BEFORE: Final = rf"{_CURRENCY}{_SPACE}?|(?:[A-Z]{{3}}|[A-Z]{{1,2}}\$){_SPACE}"
"""Such as `$`, `CHF ` and `R$ `. Without its space, `R$5` names a cell."""
_AFTER: Final = rf"{_SPACE}?(?:[%\u2030]|{_CURRENCY}|[^\W\d_]{{1,3}}\.?)"
"""Such as `%`, `EUR`, `zł` and `kr.`. Letters name no cell unless digits follow them."""
_AMOUNT: Final = rf"(?:{_BEFORE})?{_DIGITS}(?:(?<=[.,])[-\u2013])?(?:{_AFTER})?"
"""A dash stands for no cents, as in `12,-`."""
_HARMLESS: Final = re.compile(rf"{_SPACE}*+(?:[-+]{_SPACE}?(?:{_AMOUNT}|(?i:inf|infinity|nan))|-+|\+){_SPACE}*+")
"""A number in any spelling, or a sign that stands for a missing one. Neither can call a function or name a cell."""


def without_formulas(cell: str) -> str:
    """Return a cell in which an apostrophe precedes whatever a spreadsheet could take for a formula.

    `=A1` becomes `'=A1`, and `x;@y` becomes `x;'@y`. A number such as `-1.234,50` stays as it is, because a spreadsheet
    would leave it out of its sums if it were text.
    """
    return cell if _HARMLESS.fullmatch(cell) else _FORMULA.sub(r"\1'\2", cell)


class FormulaGuard:
    """Guards the cells of one table, and counts those that it has `changed`."""

    def __init__(self) -> None:
        self.changed = 0

    def __call__(self, cell: str) -> str:
        guarded = without_formulas(cell)
        self.changed += guarded != cell
        return guarded
