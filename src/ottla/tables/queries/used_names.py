"""What a query does with each field of one topic."""

from collections import defaultdict
from collections.abc import Iterator

import pyarrow as pa
from pyarrow import types

from ottla.tables.columns import JSON, leaves_of
from ottla.tables.errors import Path
from ottla.tables.queries.query_uses import Uses
from ottla.tables.queries.scopes import ITEM, NESTED, PRINTED, EveryField, Reference, Step
from ottla.tables.queries.treatments import Treatment


class UsedNames:
    """The uses that `query_uses.py` has found, matched with a topic's columns.

    Attributes:
        printed_numbers: The fields of numbers that the query turns into text with `->>`, and then orders.
    """

    def __init__(self, uses: Uses, topic: str, columns: pa.DataType) -> None:
        self._used: dict[Path, Treatment] = defaultdict(lambda: Treatment.NONE)
        self._containers: set[Path] = set()
        self._partners: dict[Path, set[str | None]] = defaultdict(set)
        self.printed_numbers: set[Path] = set()
        leaves = dict(leaves_of(columns))
        for reference, treatment in uses.treatments.items():
            if reference[0] != topic.lower() or PRINTED in reference[:-1]:
                continue
            is_printed = reference[-1] == PRINTED
            for path, is_member in _fields_at(columns, reference[1:-1] if is_printed else reference[1:], ()):
                leaf = leaves.get(path, JSON)
                if not is_printed or leaf == pa.string():  # printing leaves a string as it is
                    self._used[path] |= treatment
                    self._partners[path] |= uses.partners.get(reference, set())
                    if is_member:
                        self._containers.add(path)
                elif Treatment.ORDER in treatment and _is_number(leaf):
                    self.printed_numbers.add(path)

    def of(self, path: Path) -> Treatment:
        """Return what the query does with a field, apart from converting it to JSON."""
        return self._used[path] & ~Treatment.JSON

    def partners_of(self, path: Path) -> set[str | None]:
        """Return the constants that the query compares or mixes a field with, and None for anything else."""
        return self._partners[path]

    def converts_to_json(self, path: Path) -> bool:
        """Return whether the query converts a field to JSON, alone or within an object."""
        return any(Treatment.JSON in self._used[path[:end]] for end in range(1, len(path) + 1))

    def takes_member_of(self, path: Path) -> bool:
        """Return whether the query looks inside a map or JSON text, as `tags.a` and `tags['a']` do."""
        return path in self._containers


def leads_to_integers(columns: pa.DataType, steps: Reference) -> bool:
    """Return whether the steps into a topic's columns end at a field of integers."""
    leaves = dict(leaves_of(columns))
    fields = () if PRINTED in steps else _fields_at(columns, steps, ())
    return any(types.is_integer(leaves.get(path, JSON)) for path, _ in fields)


def _fields_at(kind: pa.DataType, steps: Reference, path: Path) -> Iterator[tuple[Path, bool]]:
    """Yield the fields that the steps lead to, and whether further steps lead into each."""
    if not steps:
        yield path, False
    elif steps[0] == NESTED:
        if types.is_nested(kind):
            yield from _fields_at(kind, steps[1:], path)
    elif types.is_list(kind):
        yield from _fields_at(kind.value_type, steps[1:] if steps[0] == ITEM else steps, path)
    elif types.is_map(kind):
        for found, is_member in _fields_at(kind.item_type, steps[1:], path):
            yield found, is_member or found == path
    elif types.is_struct(kind) and steps[0] == ITEM:  # the query has made the list, as in `list(after)[1]`
        yield from _fields_at(kind, steps[1:], path)
    elif types.is_struct(kind):
        for field in kind:
            if _leads_to(steps[0], field.name.lower()):
                yield from _fields_at(field.type, steps[1:], (*path, field.name))
    elif kind == JSON or set(steps) == {ITEM}:
        yield path, True


def _is_number(kind: pa.DataType) -> bool:
    return bool(types.is_integer(kind) or types.is_floating(kind) or types.is_decimal(kind))


def _leads_to(step: Step, name: str) -> bool:
    return name not in step.excluded if isinstance(step, EveryField) else step == name
