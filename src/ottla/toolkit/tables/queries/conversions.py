"""Decide which fields a query gets converted to their inferred types.

A field stays as it is stored if the query only prints it, groups by it, or treats it as text. Otherwise the version
`3.1` would be printed as `3.10`, and `account = '007'` would match `7`. DuckDB's plans show what the query does:

1. Each field is planned as text with a mark (see `plan.py`). If DuckDB refuses the query, as it does `sum(price)`, its
   error names the mark. That field is converted, and the query is planned again.
2. The first plan that succeeds shows the uses of the other fields. Any use but the three above converts the field.
3. The query is planned with those fields converted. If it cannot run then, as with `like`, the fields at fault stay.

A field that stays is final for this query, and is no longer checked. A converted one may still turn out to be text.
"""

import re
from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Iterator, Mapping
from functools import partial
from itertools import filterfalse, product
from typing import Final

import pyarrow as pa

from ottla.toolkit.tables.columns import JSON
from ottla.toolkit.tables.queries.plan import MARK, NUMBER_MARK, Plan, Use
from ottla.toolkit.tables.queries.planner import Field, Planner
from ottla.toolkit.tables.queries.rounding import failing_constants
from ottla.toolkit.tables.queries.words import Words
from ottla.toolkit.tables.scan import TopicScan
from ottla.toolkit.tables.strings import MISSING_OR_NAN, Reading

type _Types = dict[Field, str]
"""The fields that are planned as text, with their types in SQL. All others have the types of their columns."""

_AS_TEXT: Final = Use.EQUALS_TEXT | Use.EQUALS_CODE
_NEEDS_VALUES: Final = Use.ORDER | Use.EQUALS_NUMBER | Use.OTHER
_SHOWS_NUMBERS: Final = Use.EQUALS_NUMBER | Use.MEDIAN
_NEEDS_NULLS: Final = Use.COUNT | Use.CAST


class Conversions:
    """Decides for the present columns of a query's topics. Without a plan, all fields are converted.

    Attributes:
        plan: The plan for the chosen types, or DuckDB's error.
        uses: What the query does with each field.
    """

    def __init__(self, planner: Planner, scans: Mapping[str, TopicScan], words: Words) -> None:
        self._planner, self._scans, self._words = planner, scans, words
        self._readings = {(topic, path): one for topic, scan in scans.items() for path, one in scan.inferred.items()}
        self._convertible = {field for field, reading in self._readings.items() if reading.type != pa.string()}
        self._versions = {field: reading.version for field, reading in self._readings.items() if reading.version}
        self._json = {(topic, path) for topic, scan in scans.items() for path in scan.paths_of(JSON)}
        self._texts = {(topic, path) for topic, scan in scans.items() for path in scan.paths_of(pa.string())}
        optional = {(topic, path) for topic, path in self._convertible if not scans[topic].options.infer_types}
        offsets = {(topic, ("_offset",)) for topic in scans if not words.has("_offset")}
        marked = sorted(self._texts | self._json | optional | offsets)
        self._fields = {f"field {number}": field for number, field in enumerate(marked)}
        self.uses: dict[Field, Use] = defaultdict(lambda: Use(0))
        self._joined_with_text: set[Field] = set()
        self._adopt({field: f"ENUM('{mark}')" for mark, field in self._fields.items()})
        self._numbers = {one for one in self._convertible if self.is_refused(one) or self.uses[one] & _SHOWS_NUMBERS}
        """The fields that the query calculates with, or compares with a number, as in `sum(price)` or `price > 10`."""

    def _adopt(self, types: _Types) -> None:
        self.plan, self._types = self._planned(types)
        for mark, field in self._fields.items():
            self.uses[field] |= self.plan.uses[mark]
            if self._is_ordered_without_mark(field):
                self.uses[field] |= Use.ORDER

    def _is_ordered_without_mark(self, field: Field) -> bool:
        if self.plan.error:
            return self._is_named(field)  # nobody knows, so take the safe side
        has_mark = "ENUM" in self._types.get(field, "")
        if field in self._json:  # the members of JSON text have no marks
            return bool(self.plan.ordered_texts) and (Use.OTHER in self.uses[field] or not has_mark)
        return not has_mark and not self.plan.ordered_texts.isdisjoint((field[1][-1], "BOUND_REF"))

    def _is_named(self, field: Field) -> bool:
        return self._words.has(field[1][-1])

    def is_refused(self, field: Field) -> bool:
        """Return whether the query needs a field as something other than text."""
        return field not in self._types

    # ---- finding a plan

    def _planned(self, types: _Types) -> tuple[Plan, _Types]:
        """Return a plan, and those of the types that it has. DuckDB has refused the other fields as text."""
        while True:
            plan = self._planner.plan(types)
            changed = self._after_error(types, plan.error) if plan.refusal else self._with_shared_marks(types, plan)
            if plan.refusal and self._planner.is_spent:
                # The fields at fault are unknown. In `sum(columns('q.*')) group by zip`, they are not the named ones.
                rest = self._convertible & changed.keys()
                changed = _without(changed, set(filterfalse(self._is_named, rest)) or rest)
            if changed == types:
                return plan, types
            types = changed

    def _with_shared_marks(self, types: _Types, plan: Plan) -> _Types:
        """Give the fields that meet in a `union` one type with all their marks, so that DuckDB keeps that type."""
        for marks, is_list in plan.unions:
            fields = types.keys() & map(self._fields.get, marks)
            # A list cannot hold both doubles and strings. Such fields keep their own marks, and so get converted.
            are_doubles = {self._readings[field].source == pa.float64() for field in fields & self._convertible}
            if len({types[field] for field in fields}) > 1 and not (is_list and are_doubles == {True, False}):
                return types | dict.fromkeys(fields, f"ENUM{tuple(sorted(marks))}")
        return types

    def _after_error(self, types: _Types, error: str) -> _Types:
        """Return the types with the field at fault changed, if it can be found."""
        if named := [self._fields[mark] for mark in MARK.findall(error) if self._fields.get(mark) in types]:
            # In `left(name, length)`, it is the last one that could be a number.
            return _without(types, [max(reversed(named), key=self._convertible.__contains__)])
        if _refuses_text(error) and self._texts - types.keys():
            return types  # that field has no other type
        # Either DuckDB has dropped the mark, as in `sum(coalesce(a, b))`, or it wants text and no enum, as in a slice.
        # So change one field after another, until the error changes.
        needs_value, tried = _refuses_text(error), types
        for field in sorted(types, key=self._is_named, reverse=True):
            if self._planner.is_spent or not (needs_value or self._is_named(field)):
                break
            change = partial(_without if needs_value or field in self._json else _with_text, fields=[field])
            new_error = self._planner.plan(change(tried)).error
            if new_error == error:
                tried = change(tried)
            elif not (needs_value and new_error) or MARK.search(new_error) or _refuses_text(new_error):
                return change(types)
        return types

    def _culprits(self, fields: list[Field], fails: Callable[[list[Field]], bool]) -> list[Field]:
        """Return the fields because of which a test fails, by trying halves."""
        if not (fields and fails(fields)):
            return []
        if len(fields) == 1 or self._planner.is_spent:
            return fields
        middle = len(fields) // 2
        in_halves = self._culprits(fields[:middle], fails) + self._culprits(fields[middle:], fails)
        return in_halves or fields

    # ---- the decision

    def choose(self) -> None:
        """Take the fields that stay out of their scans' inference."""
        if self.plan.error or self._words.describes:
            return
        stuck = []  # the query cannot run with these converted, or would take `'007'` for 7
        for field, kind in self._types.items():
            if kind == "VARCHAR" or (Use.EQUALS_CODE in self.uses[field] and self._has_numerals(field)):
                stuck.append(field)
        wanted = self._wanted(stuck)
        while culprits := self._culprits(sorted(wanted), self._cannot_convert):
            stuck += culprits
            wanted = self._wanted(stuck)
        nulled = {field for field, use in wanted.items() if self._needs_only_nulls(field, use)}
        converted = wanted.keys() - nulled
        self._joined_with_text = {field for pair in self._pairs() if pair - converted for field in pair & converted}
        self._adopt(_without(self._types, converted))
        staying = self._types.keys() & self._readings.keys()
        kept = [field for field in staying if field in self._convertible or self.uses[field] in Use.GROUP | Use.TEXT]
        for topic, scan in self._scans.items():
            scan.keep({field[1]: self._stored(field, is_nulled=field in nulled) for field in kept if field[0] == topic})

    def keep_joined_with_text(self) -> bool:
        """Stop converting the fields that are compared with a field of text, and return whether there were any.

        A date is converted at first, so that it equals the text `2026-5-4`. But DuckDB fails at text such as `unknown`.
        """
        for topic, path in self._joined_with_text:
            self._scans[topic].keep({path: self._stored((topic, path), is_nulled=False)})
        return bool(self._joined_with_text)

    def _pairs(self) -> list[set[Field]]:
        """Return the fields that are tested for equality with each other."""
        return [{self._fields[mark] for mark in marks & self._fields.keys()} for marks in self.plan.equalities]

    def _wanted(self, stuck: Collection[Field]) -> dict[Field, Use]:
        """Return the fields that have a use which converts, with their uses."""
        uses = {field: self.uses[field] for field in self._convertible.difference(stuck) if field in self._types}
        pairs = self._pairs()
        for pair in pairs * len(pairs):  # both sides of `a = b` get one type, and so does `c` in a later `b = c`
            for field, other in product(uses.keys() & pair, pair):
                uses[field] |= uses[other] & (_AS_TEXT | _NEEDS_VALUES) if other in uses else Use.EQUALS_TEXT
        for field, use in uses.items():
            if use & _AS_TEXT:  # text is how SQL spells a time or a boolean, so only numbers stay for it
                uses[field] = use & ~Use.EQUALS_FIELD if self._has_numerals(field) else use | Use.OTHER
        return {field: use for field, use in uses.items() if use & (_NEEDS_VALUES | _NEEDS_NULLS | Use.EQUALS_FIELD)}

    def _cannot_convert(self, fields: list[Field]) -> bool:
        plan, _ = self._planned(_without(self._types, fields))
        database = self._planner.database
        return bool(plan.error or failing_constants(database, plan) - failing_constants(database, self.plan))

    def _needs_only_nulls(self, field: Field, use: Use) -> bool:
        """A count needs no numbers. So if the spelling of a field matters, only its words such as NA become null."""
        needs_values = use & (_NEEDS_VALUES | Use.EQUALS_FIELD) or any(self._readings[field].notation)
        return bool(use & _AS_TEXT or field in self._versions) and not needs_values

    def _stored(self, field: Field, *, is_nulled: bool) -> Reading | None:
        """A mix of JSON's numbers and strings is read as strings, unless it is only printed."""
        source, is_in_union = self._readings[field].source, "," in self._types.get(field, "")
        if is_nulled or (source == JSON and (self.uses[field] or is_in_union)):
            return Reading(pa.string(), source=source, missing=MISSING_OR_NAN if is_nulled else frozenset())
        return None

    def _has_numerals(self, field: Field) -> bool:
        """Return whether a field has strings that are numbers."""
        if field not in self._convertible or self._readings[field].source == pa.float64():
            return False
        return not (pa.types.is_temporal(kind := self._readings[field].type) or pa.types.is_boolean(kind))

    def printed_fields(self) -> dict[str, list[Field]]:
        """Return the columns of the result that show fields as they are stored, each with those fields."""
        if self.plan.error:
            return {}
        marks = self._planner.marks_of_result(self._types)
        return {name: [self._fields[mark] for mark in own & self._fields.keys()] for name, own in marks.items()}

    @property
    def converts_numerals(self) -> bool:
        return any(map(self._has_numerals, filter(self.is_refused, self._convertible)))

    def doubtful_versions(self) -> dict[Field, str]:
        """Return the converted fields that may hold versions, except those that the query uses only as numbers."""

        def needs_spelling(fields: list[Field]) -> bool:
            plan = self._planner.plan(self._types | dict.fromkeys(fields, NUMBER_MARK))
            return bool(plan.error or plan.uses[NUMBER_MARK] & (Use.GROUP | Use.TEXT | _AS_TEXT))

        converted = filter(self._is_named if self.plan.error else self.is_refused, self._convertible)
        suspects = self._versions.keys() & converted
        merged = self._culprits(sorted(suspects & self._numbers), needs_spelling)
        return {field: self._versions[field] for field in sorted(suspects - self._numbers) + merged}

    def topics_kept_apart(self) -> Iterator[str]:
        """Yield the topics whose `_offset` makes every row unique in a place where the query looks for equal rows."""
        offsets = {mark: topic for mark, (topic, path) in self._fields.items() if path == ("_offset",)}
        for reads, compared in self.plan.groupings:
            columns = [reads.keys() & map(offsets.get, marks) for marks in compared]
            included = Counter(topic for topics in columns for topic in topics)
            if included >= reads or any(len(topics) > 1 for topics in columns):  # the latter is a set operation
                yield from included


def _refuses_text(error: str) -> bool:
    """Only the first line counts, because the others list what a function does accept."""
    return re.match(r".*(?<!must be )\bVARCHAR\b", error) is not None


def _without(types: _Types, fields: Collection[Field]) -> _Types:
    return {field: kind for field, kind in types.items() if field not in fields}


def _with_text(types: _Types, fields: Collection[Field]) -> _Types:
    return types | dict.fromkeys(fields, "VARCHAR")
