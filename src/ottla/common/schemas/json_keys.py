"""Finds JSON objects in which a name occurs twice, so that a reader would get only one of the values."""

import json
import re
from collections import Counter
from typing import Any, Final, NoReturn

from ottla.common.inputs.wording import shortened

# A set for the key's first character makes the search twice as fast as one branch for each kind of key.
_CONVERTED_KEY: Final = re.compile(r'"[-0-9tfn](?:(?<=[-0-9])[0-9.e+-]*+|rue|alse|ull)":')


class Repeating(dict[str, Any]):
    """An object in which a name occurs more than once."""

    def __init__(self, pairs: list[tuple[str, Any]]) -> None:
        super().__init__(pairs)
        self.pairs = pairs

    def refuse(self) -> NoReturn:
        name = Counter(name for name, _ in self.pairs).most_common(1)[0][0]
        raise ValueError(f'duplicate field "{shortened(name)}"')


def distinct_object(pairs: list[tuple[str, Any]]) -> dict[str, Any]:
    """An `object_pairs_hook` that raises `ValueError` for a repeated name."""
    fields = dict(pairs)
    return fields if len(fields) == len(pairs) else Repeating(pairs).refuse()


def has_converted_key(text: str) -> bool:
    """Return whether compact JSON may have a key that was a number, a bool or None."""
    return _CONVERTED_KEY.search(text) is not None


def refuse_merged_keys(text: str) -> None:
    """Raise `ValueError` if compact JSON comes from a dict with keys such as 1 and "1", of which a reader gets one."""
    if _CONVERTED_KEY.search(text):
        json.loads(text, object_pairs_hook=distinct_object)
