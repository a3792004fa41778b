"""Decides which branch of a union a value belongs to. The decoder asks the same code whether it must name a branch.

A plain value takes the first branch that holds it, among those that would change it least. A value may instead name
its branch, as in JSON's `{"Deleted": {"id": 7}}` or Python's `("Deleted", {"id": 7})`. A plain value that could mean
two things is a doubt. A branch that has to guess at a value, as a timestamp does with 86400000, takes it only if no
other branch holds it.

A model's instance takes the branch with its name, or else with its tag. Failing that, exactly one branch must hold it.
"""

from collections.abc import Callable, Mapping, Sequence
from decimal import Decimal
from typing import Any, Final, NamedTuple

from ottla.common.inputs.times import IMPLAUSIBLE
from ottla.common.inputs.wording import shortened
from ottla.common.schemas.avro.logical import TRUNCATED
from ottla.common.schemas.avro.scalars import Output, ValueForm, Writer, WrongType, expected, label, long_bytes
from ottla.common.schemas.json_text import Number, exact
from ottla.common.schemas.mismatch import Mismatch
from ottla.common.schemas.named import BranchRecord, ModelRecord

RECORDS: Final = ("record", "error")
_AMBIGUOUS: Final = "ambiguous values"
_CONTAINERS: Final = (Mapping, list, tuple)
# The types that hold a value without converting it.
_EXACT: Final[dict[type, tuple[str, ...]]] = {
    type(None): ("null",),
    bool: ("boolean",),
    int: ("int", "long"),
    float: ("double",),
    Number: ("double",),
    str: ("string", "enum"),
    bytes: ("bytes", "fixed"),
    list: ("array",),
    dict: (*RECORDS, "map"),
}


class _Branch(NamedTuple):
    type: Any
    prefix: bytes
    write: Writer
    fields: frozenset[str] | None


class _Interpretation(NamedTuple):
    """A way in which a value fits, with its encoding and the doubts about it. `is_ambiguous` if there are others."""

    branch: _Branch
    is_named: bool
    encoding: bytes
    doubts: dict[str, str] | None
    is_ambiguous: bool = False

    @property
    def is_guess(self) -> bool:
        """Whether a time or a decimal in the value fits only with a doubt about its meaning."""
        return self.doubts is not None and not self.doubts.keys() <= {_AMBIGUOUS, IMPLAUSIBLE, TRUNCATED}


class Union:
    """One union, for values in one form."""

    def __init__(self, type_: Any, form: ValueForm, writer_of: Callable[[Any], Writer]) -> None:
        self._type = type_
        self._form = form
        self._branches = [
            _Branch(each, long_bytes(index), writer_of(each), _field_names(each))
            for index, each in enumerate(type_.schemas)
        ]
        self._by_name: dict[str, list[_Branch]] = {}
        for branch in self._branches:
            self._by_name.setdefault(branch.type.props.get("name", branch.type.type), []).append(branch)
        self._by_name |= {label(branch.type): [branch] for branch in self._branches}
        self._records = {label(branch.type): branch for branch in self._branches if branch.fields is not None}
        self._defaults = {name: _defaults(branch.type) for name, branch in self._records.items()}
        self._ranked: dict[type, Sequence[_Branch]] = {}
        self.record_names = tuple(self._records)
        self.has_several_objects = sum(each.type in _EXACT[dict] for each in type_.schemas) > 1

    def write(self, out: Output, value: Any, depth: int) -> None:
        """A `Writer`."""
        plain = self._ranked.get(type(value), ())
        if len(plain) != 1 or isinstance(value, dict | tuple):
            plain = self._candidates(value)
            if len(plain) != 1 or self._named(value)[0] or (self.has_several_objects and type(value) is ModelRecord):
                chosen = self._choose(out, value, depth)
                out += chosen.encoding
                if chosen.doubts:
                    out.doubts = chosen.doubts | (out.doubts or {})
                return
        _, prefix, write, _ = plain[0]
        out += prefix
        try:
            write(out, value, depth)
        except WrongType as error:
            raise error if error.path else expected(self._type, value) from None

    def selects(self, out: Output, value: Any, branch: Any, depth: int = 0) -> bool:
        """Return whether a plain value of the type `branch` would be written as that branch."""
        plain = self._candidates(value)
        if len(plain) == 1 and not self._named(value)[0]:
            return plain[0].type is branch
        try:
            reading = self._choose(out, value, depth)
        except Mismatch:
            return False
        return reading.branch.type is branch and not reading.is_named and not reading.is_ambiguous

    def _candidates(self, value: Any) -> Sequence[_Branch]:
        """Return the branches that may hold a plain value, the preferred one first."""
        ranked = self._rank(type(value))
        if len(ranked) > 1 and isinstance(value, dict):
            return [each for each in ranked if each.fields is None or each.fields.issuperset(value)] or ranked
        if len(ranked) > 1 and isinstance(value, Number) and exact(value) != exact(float(value)):
            return self._rank(Decimal)  # a double would lose digits
        return ranked

    def _rank(self, kind: type) -> Sequence[_Branch]:
        if kind not in self._ranked:
            unchanged = _EXACT.get(dict if issubclass(kind, Mapping) else kind, ())
            if issubclass(kind, Mapping | list | None):
                ranked = [each for each in self._branches if each.type.type in (unchanged or _EXACT[list])]
            else:
                ranked = [each for each in self._branches if each.type.type != "null"]
                if self._form is not ValueForm.DEFAULT:  # which belongs to the first branch that holds it
                    ranked.sort(key=lambda each: _conversion(each.type, unchanged))
            self._ranked[kind] = ranked
        return self._ranked[kind]

    def _named(self, value: Any) -> tuple[Sequence[_Branch], Any]:
        """Return the branches that a value may be naming, and its content in that case."""
        name, content = None, value
        if self._form is ValueForm.JSON and isinstance(value, dict) and len(value) == 1:
            ((name, content),) = value.items()
        elif self._form is ValueForm.PYTHON and isinstance(value, tuple) and len(value) == 2:
            name, content = value
        elif isinstance(value, BranchRecord):
            name = value.name
        return self._by_name.get(name, ()) if isinstance(name, str) else (), content

    def _branches_for(self, model: ModelRecord, errors: list[Mismatch]) -> list[_Branch]:
        """Return the records that have a model's name, or else its tag, or else those without another model's tag."""
        meant = model.namesakes(self._records) or [
            name for name, defaults in self._defaults.items() if model.has_tag_of(name, defaults)
        ]
        if meant:
            return [self._records[name] for name in meant]
        branches = []
        for branch in self._candidates(model):
            try:
                if (name := label(branch.type)) in self._records:
                    model.check_tag(name, self._defaults[name])
                    model.check_type(name, is_chosen=self.has_several_objects)
                branches.append(branch)
            except Mismatch as error:
                errors.append(error)
        return branches

    def _choose(self, out: Output, value: Any, depth: int) -> _Interpretation:
        """Raises `Mismatch` if the value fits no branch."""
        if not isinstance(value, _CONTAINERS):
            outcome = self._examine(out, value, depth)
        else:
            if out.choices is None:
                out.choices = {}
            key = id(self), id(value)
            if key not in out.choices:
                out.choices[key] = self._examine(out, value, depth), value  # keeping the value keeps its id unique
            outcome = out.choices[key][0]
            if self._form is ValueForm.DEFAULT and isinstance(outcome, _Interpretation):
                out.allowance -= len(outcome.encoding)
        if isinstance(outcome, Mismatch):
            raise outcome
        return outcome

    def _examine(self, out: Output, value: Any, depth: int) -> _Interpretation | Mismatch:
        if isinstance(value, ModelRecord):
            return self._examine_model(out, value, depth)
        errors: list[Mismatch] = []
        plain: list[_Interpretation] = []
        named: list[_Interpretation] = []
        guesses: list[_Interpretation] = []
        branches, content = self._named(value)
        for branch in branches:
            if reading := _attempt(out, branch, True, content, depth, errors):
                (guesses if reading.is_guess else named).append(reading)
        if named and self._form is not ValueForm.JSON:
            return named[0]
        # The decoder names a Python value's branch only for records, so only they can be required to name it.
        seeks_rivals = self._form is ValueForm.JSON or (self._form is ValueForm.PYTHON and isinstance(value, Mapping))
        for branch in self._candidates(value):
            is_open = not plain or (seeks_rivals and _is_rival(plain[0].branch, branch, value))
            if is_open and (reading := _attempt(out, branch, False, value, depth, errors)):
                (guesses if reading.is_guess else plain).append(reading)
        if plain and len(named) == 1 and not self.selects(out, content, named[0].branch.type, depth):
            return named[0]  # there is no other way to write that, whereas the plain reading can be named
        if len(readings := plain + named or guesses) > 1:
            return _first_of(readings, self._form)
        return readings[0] if readings else self._refusal(value, errors)

    def _examine_model(self, out: Output, model: ModelRecord, depth: int) -> _Interpretation | Mismatch:
        errors: list[Mismatch] = []
        branches = self._branches_for(model, errors)
        fits = [reading for branch in branches if (reading := _attempt(out, branch, False, model, depth, errors))]
        fits = [reading for reading in fits if reading.branch.fields == model.keys()] or fits  # needing no default
        if len(fits) > 1:
            return model.ambiguity(label(reading.branch.type) for reading in fits)
        return fits[0] if fits else self._refusal(model, errors)

    def _refusal(self, value: Any, errors: Sequence[Mismatch]) -> Mismatch:
        telling = [error for error in errors if error.path or not isinstance(error, WrongType)]
        return max(telling, key=lambda error: len(error.path)) if telling else expected(self._type, value)


def _field_names(type_: Any) -> frozenset[str] | None:
    return frozenset(field.name for field in type_.fields) if type_.type in RECORDS else None


def _defaults(record: Any) -> dict[str, object]:
    return {field.name: field.default for field in record.fields if field.has_default}


def _conversion(branch: Any, unchanged: tuple[str, ...]) -> int:
    """Rank a branch by how much it would change a value."""
    if "logicalType" in branch.props:
        return 1
    return 0 if branch.type in unchanged else 3 if branch.type == "float" else 2


def _is_rival(first: _Branch, later: _Branch, value: Any) -> bool:
    """Named types of one kind differ in meaning alone. Only a record that is given in full beats one that is not."""
    if first.fields is not None and later.fields is not None:
        return len(first.fields) > len(value) or len(later.fields) == len(value)
    return bool(first.type.type == later.type.type)


def _attempt(
    out: Output, branch: _Branch, is_named: bool, value: Any, depth: int, errors: list[Mismatch]
) -> _Interpretation | None:
    """Return the reading if the value fits, and otherwise add to `errors`. Either way, nothing stays written."""
    start, doubts, out.doubts = len(out), out.doubts, None
    try:
        branch.write(out, value, depth)
        return _Interpretation(branch, is_named, branch.prefix + out[start:], out.doubts)
    except Mismatch as error:
        errors.append(error)
        return None
    finally:
        del out[start:]
        out.doubts = doubts


def _first_of(readings: Sequence[_Interpretation], form: ValueForm) -> _Interpretation:
    names = [shortened(label(reading.branch.type)) for reading in readings[:5]]
    example = f'{{"{names[0]}": ...}}' if form is ValueForm.JSON else f'("{names[0]}", ...)'
    problem = f"a value could be {' or '.join(names)}, and counts as the first; name the branch, as in {example}"
    return readings[0]._replace(doubts={_AMBIGUOUS: problem, **(readings[0].doubts or {})}, is_ambiguous=True)
