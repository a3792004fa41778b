"""Whether numbers or times that are stored as strings have the same order as text that they have as values.

They do if they are written alike: postal codes of five digits, or times in ISO 8601 that all have one zone. A query
that sorts those is right as it is. The decision goes by each string's *shape*, which has a zero for every digit.
"""

import re
from collections.abc import Collection
from typing import Final

import pyarrow as pa
import pyarrow.compute as pc

_MAX_FORMS: Final = 30
"""A field with more shapes or zones is not written alike."""
_ZONE: Final = r":\d\d(\.\d+)?(?P<zone>Z| ?UTC| ?[+-]\d\d(:?\d\d)?)$"
_NUMBER: Final = re.compile(r"(0+)(\.0*)?")
_TIME: Final = re.compile(r"0000\D00(\D00([T ]00:[0:.]+)?)?|00:[0:.]+")
"""The year or the hour comes first."""


class TextOrder:
    """Watches the strings of one field."""

    def __init__(self) -> None:
        self._shapes: set[str] = set()
        self._zones: set[str] = set()

    def add(self, texts: pa.Array) -> None:
        if len(self._shapes) + len(self._zones) > _MAX_FORMS:
            return
        texts = pc.unique(texts).drop_null()
        zones = pc.replace_substring_regex(texts.filter(pc.match_substring_regex(texts, _ZONE)), f".*?{_ZONE}", r"\2")
        self._zones.update(pc.unique(zones)[: _MAX_FORMS + 1].to_pylist())
        self._shapes.update(pc.unique(pc.replace_substring_regex(texts, r"\d", "0"))[: _MAX_FORMS + 1].to_pylist())

    @property
    def has_fractions(self) -> bool:
        return any("." in shape for shape in self._shapes)

    def is_right(self, partners: Collection[str | None]) -> bool:
        """`partners` are the constants that the query compares or mixes the field with, and None for anything else."""
        if len(self._shapes) + len(self._zones) > _MAX_FORMS:
            return False
        return self._are_alike_times() or self._are_alike_numbers(partners)

    def _are_alike_numbers(self, partners: Collection[str | None]) -> bool:
        """All need the same number of digits before the point."""
        shapes = self._shapes | {re.sub("[0-9]", "0", partner or "") for partner in partners}
        widths = {found and found[1] for found in map(_NUMBER.fullmatch, shapes)}
        return len(widths) == 1 and None not in widths

    def _are_alike_times(self) -> bool:
        """Some may end early, as a date among timestamps does. But `12:00Z` sorts after `12:00:30Z`."""
        shapes = self._shapes - {""}
        if len(self._zones) > 1 or not shapes:
            return False
        if self._zones:
            (zone,) = self._zones
            zone_shape = re.sub("[0-9]", "0", zone)
            if not all(shape.endswith(zone_shape) for shape in shapes) or (zone[0].isalpha() and len(shapes) > 1):
                return False
            shapes = {shape.removesuffix(zone_shape) for shape in shapes}
        longest = max(shapes, key=len)
        return _TIME.fullmatch(longest) is not None and all(map(longest.startswith, shapes))
