"""Keeps a spreadsheet from running the text of a record as a formula."""

from __future__ import annotations

import re
from typing import Final

_NUMBER: Final = re.compile(r"-[0-9]+(\.[0-9]+)?([eE][-+]?[0-9]+)?")
# Depending on its locale, a spreadsheet also starts a cell at a semicolon or tab, and then ignores our quotes.
_FORMULA: Final = re.compile(r'((?:\A|[;\t\r\n])[ "]*+)(?=[^\S\t\r\n]*+[-+=@\uff0b\uff0d\uff1d\uff20])')


def without_formulas(cell: str) -> str:
    """Return a cell of CSV in which an apostrophe precedes whatever a spreadsheet could take for a formula.

    `=A1` becomes `'=A1`, and `x;@y` becomes `x;'@y`. A negative number such as `-1.5` stays as it is.
    """
    return cell if _NUMBER.fullmatch(cell) else _FORMULA.sub(r"\1'", cell)
