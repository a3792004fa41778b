"""What the names in one part of a query stand for.

The columns of a topic are known, but not those of a local file or a PIVOT. A name stands for every field that it could
mean, and those that do not exist are dropped later.
"""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple


class EveryField(NamedTuple):
    """The step that `*` takes."""

    excluded: frozenset[str]


type Step = str | EveryField
type Reference = tuple[Step, ...]
"""A table and the steps into it, in lower case. `lines[1].price` is `("orders", "lines", ITEM, "price")`."""
type Origins = frozenset[Reference]
"""The fields whose values an expression may give. A computed value, such as `price::double`, has none."""

ITEM: Final = "\0item"
"""The step to an item of a list or a map. No field's name has a zero byte."""
NESTED: Final = "\0nested"
"""A step that stays at a struct, a list or a map, and leads nowhere from a string or a number."""
PRINTED: Final = "\0printed"
"""A last step that turns a value into text, as `->>` does."""
COMPUTED: Final[Origins] = frozenset()
INTEGER: Final[Origins] = frozenset({("\0integer",)})
"""Stands for a computed value that is known to be an integer, such as `count(*)`. It names no topic."""


def inside(origins: Origins, *steps: str) -> Origins:
    """Return the origins of a member."""
    return frozenset((*origin, *map(str.lower, steps)) for origin in origins)


def united(origins: Iterable[Origins]) -> Origins:
    """Return the origins of a value that may be any of several."""
    return COMPUTED.union(*origins)


class Column(NamedTuple):
    """A column of a table or a result. Without a name, it is all fields of its origins except the `excluded` ones."""

    name: str | None
    origins: Origins
    excluded: frozenset[str] = frozenset()

    @property
    def values(self) -> Origins:
        """The origins of the column, or of all columns that it stands for."""
        if self.name is not None:
            return self.origins
        return frozenset((*origin, EveryField(self.excluded)) for origin in self.origins)


def named(columns: Sequence[Column], name: str) -> Origins:
    """Return the origins of the column with this name."""
    known = united(one.origins for one in columns if one.name == name)
    stars = [one for one in columns if one.name is None and name not in one.excluded]
    return known | united(inside(one.origins, name) for one in stars)


def all_of(columns: Sequence[Column]) -> Origins:
    """Return the origins of all columns."""
    return united(one.values for one in columns)


def at_position(columns: Sequence[Column], number: int) -> Origins:
    """Count from 1. After a `*`, the number could mean any column."""
    is_known = 0 < number <= len(columns) and all(one.name is not None for one in columns[:number])
    return columns[number - 1].origins if is_known else all_of(columns)


def renamed(columns: Sequence[Column], names: Sequence[str]) -> list[Column]:
    """Apply a list of new names, as in `(select x from t) u(y)`. The columns after a `*` cannot be counted."""
    result = list(columns)
    for at, (column, name) in enumerate(zip(columns, names, strict=False)):
        if column.name is None:
            break
        result[at] = Column(name.lower(), column.origins)
    return result


@dataclass(frozen=True, slots=True)
class Scope:
    """The names that an expression can use.

    Attributes:
        common_tables: Those of WITH.
        tables: Those of FROM by their aliases, including those of the queries around this one.
        columns: The columns of this query's FROM.
        fallbacks: What a name means if `columns` lacks it: a column of an outer query, or an alias in SELECT.
        overrides: What a name means even if `columns` has it: a lambda's parameter, or an alias in ORDER BY or HAVING.
    """

    common_tables: Mapping[str, Sequence[Column]] = field(default_factory=dict)
    tables: Mapping[str, Sequence[Column]] = field(default_factory=dict)
    columns: Sequence[Column] = ()
    fallbacks: Sequence[Column] = ()
    overrides: Mapping[str, Origins] = field(default_factory=dict)

    def find(self, names: Sequence[str]) -> Origins:
        """Return the origins of a name such as `t.after.price`, which begins with a table or with a column."""
        first, *rest = map(str.lower, names)
        if first in self.overrides:
            return inside(self.overrides[first], *rest)
        column = named(self.columns, first)
        if all(one.name != first for one in self.columns):
            column |= named(self.fallbacks, first)
        table = self.tables.get(first, ())
        if rest:
            return inside(column, *rest) | inside(named(table, rest[0]), *rest[1:])
        return column | inside(all_of(table), NESTED)  # a whole row, as in `to_json(t)`
