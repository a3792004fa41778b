"""Numbers as people write them, with a decimal point or comma and separators of thousands.

The separator is the other mark, a space or an apostrophe, as in 1.234,50 or 1 234,50 or 1'234.50.
"""

import re
from typing import Final

DECIMAL_MARKS: Final = (".", ",")

_GROUPED: Final = {
    mark: re.compile(rf"[+-]?[1-9]\d{{0,2}}([{other} '\xa0\u202f])\d{{3}}(\1\d{{3}})*(\{mark}\d*)?")
    for mark, other in (".,", ",.")
}


def plain_numeral(text: str, mark: str) -> str | None:
    """Rewrite `1.234,5` as `1234.5`. Return None for a stray point beside decimal commas; other text is not checked."""
    plain = text.replace("−", "-")
    if grouped := _GROUPED[mark].fullmatch(plain):
        plain = plain.replace(grouped[1], "")
    if mark == ",":
        return None if "." in plain else plain.replace(",", ".")
    return plain
