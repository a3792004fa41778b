"""Refuses a record that lacks the further fields of a subclass.

Pydantic writes an instance by its declared class. If a field of type `User` holds a `UserWithToken`, the token is
dropped. Storing it would be no better, since it may be private, so the record is refused.

To find such fields, Pydantic writes the value a second time, with `polymorphic_serialization=True`, which writes each
instance by its own class. If the value holds a subclass with further fields, any key that only this second output has
counts as lost, since a serializer may have renamed it. That output is never stored and its values are not compared,
because a subclass may undo a mask of its base class.

Pydantic cannot do this for a subclass that has no serializer of its own, such as a standard dataclass. And a subclass
with a `model_serializer` need not write its fields under their names. For those two, the stored output itself must
have the further fields as often as the value has such instances.
"""

import json
from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import is_dataclass
from functools import lru_cache
from typing import Any, NamedTuple

from ottla.client.registry.pydantic_models.instances import COLLECTIONS, MAPS, Instances, Path, written_fields
from ottla.client.registry.pydantic_models.places import ModelField, fields_of, parts_of
from ottla.common.inputs.wording import shortened
from ottla.common.schemas.mismatch import Mismatch

type _Declared = Mapping[type, list[ModelField]]
"""The fields of each class that a core schema declares."""


class _Addition(NamedTuple):
    """The keys that a subclass adds to a declared base class."""

    subclass: type
    base: type
    keys: frozenset[str]

    def refusal(self, path: Path) -> Mismatch:
        own, declared = self.subclass.__name__, self.base.__name__
        return Mismatch(
            f"a {own} has fields that the schema of {declared} lacks: {shortened(', '.join(sorted(self.keys)))}; "
            f"convert it, or declare {declared} | {own} in place of {declared}",
            path,
        )


class _Classes(NamedTuple):
    """What is known of the classes that occur in one value."""

    declared: _Declared
    pydantic_dataclasses: list[type]
    """Those among the declared classes."""
    without_serializer: set[type]
    """Those that have no serializer of their own."""
    with_model_serializer: set[type]


def refuse_dropped_fields(instances: Instances, stored: Any, dump_by_own_class: Callable[[], Any], model: type) -> None:
    """Raise `Mismatch` if `stored`, the JSON or the dump that `model` has written, lacks a subclass's further field."""
    classes = _analysed(frozenset([model, *[type(instance) for instance, _ in instances]]))
    if not any(cls.__subclasses__() for cls in classes.declared):
        return  # no field can be lost, so do not run the program's serializers twice or risk a crash of Pydantic
    try:
        whole = None if _would_crash(classes) else dump_by_own_class()
    except Exception:  # a further field may hold a cycle, for example
        whole = None
    if whole is None:
        _count(instances, classes.declared, stored)
        return
    counted = classes.without_serializer
    if not _are_equal(stored, whole):
        _compare(instances, classes.declared, _parsed(stored), _parsed(whole))
        counted = counted | classes.with_model_serializer
    if counted:
        _count([each for each in instances if type(each[0]) in counted], classes.declared, stored)


def _compare(instances: Instances, declared: _Declared, stored: Any, whole: Any) -> None:
    """Refuse a further key of `whole` if a subclass has further fields. A computed field alone is no loss."""
    differences = list(_missing_keys(stored, whole, ()))
    if not differences:
        return
    # A computed field or a serializer may have made an instance that the value does not hold, so any subclass counts
    # if the names match. The names also show best which subclass is to blame.
    subclasses = list(_descendants(declared))
    declared = {**_analysed(frozenset(subclasses)).declared, **declared}
    held = [(instance.__class__, _extra_keys(instance)) for instance, _ in instances]
    for cls, extra_keys in dict.fromkeys([*held, *((subclass, ()) for subclass in subclasses)]):
        for addition in _additions(cls, extra_keys, declared):
            for path, missing in differences:
                if dropped := addition.keys & missing:
                    raise addition._replace(keys=dropped).refusal(path)
    for instance, path in instances:
        for addition in _additions(instance.__class__, _extra_keys(instance), declared):
            raise addition.refusal(path)


def _count(instances: Instances, declared: _Declared, stored: Any) -> None:
    """Refuse instances whose further fields `stored` has too seldom, if it has an object of their base class."""
    paths: dict[_Addition, list[Path]] = {}
    for instance, path in instances:
        for addition in _additions(instance.__class__, _extra_keys(instance), declared, only_certain=True):
            paths.setdefault(addition, []).append(path)
    objects = Counter(_key_sets(_parsed(stored))) if paths else {}
    for addition, places in paths.items():
        whole_count = sum(count for keys, count in objects.items() if keys >= addition.keys)
        base_keys = {field.keys[0] for field in declared[addition.base] if not field.is_excluded}
        if whole_count < len(places) and any(keys >= base_keys and not keys >= addition.keys for keys in objects):
            raise addition.refusal(places[0])


def _additions(
    cls: type, extra_keys: Iterable[str], declared: _Declared, *, only_certain: bool = False
) -> Iterator[_Addition]:
    """Yield what a class adds to each declared base class. `only_certain` leaves out fields with `exclude_if`."""
    keys = {name: name for name in (*(written_fields(cls) or ()), *extra_keys)}
    for field in declared.get(cls, ()):
        keys[field.attribute] = field.keys[0]
        if field.is_excluded and only_certain:
            del keys[field.attribute]
    for base in filter(declared.__contains__, cls.__mro__[1:]):
        if added := keys.keys() - {field.attribute for field in declared[base]}:
            yield _Addition(cls, base, frozenset(keys[name] for name in added))


def _extra_keys(instance: object) -> tuple[str, ...]:
    return tuple(getattr(instance, "__pydantic_extra__", None) or ())


# ---- classes


@lru_cache(maxsize=256)
def _analysed(classes: frozenset[type]) -> _Classes:
    declared = _declared_by(classes)
    return _Classes(
        declared,
        pydantic_dataclasses=[cls for cls in declared if hasattr(cls, "__is_pydantic_dataclass__")],
        without_serializer={cls for cls in classes if "__pydantic_serializer__" not in vars(cls)},
        with_model_serializer={cls for cls in classes if _has_model_serializer(cls)},
    )


def _has_model_serializer(cls: Any) -> bool:
    return hasattr(cls, "__pydantic_decorators__") and bool(cls.__pydantic_decorators__.model_serializers)


def _declared_by(classes: Iterable[Any]) -> dict[type, list[ModelField]]:
    """Return the classes by which these write some value, at any depth, with their fields."""
    declared = {}
    for cls in classes:
        schema = dict(cls.__pydantic_core_schema__) if getattr(cls, "__pydantic_complete__", False) else {}
        unreached = {each["ref"]: each for each in schema.pop("definitions", ())}
        reached = [schema]
        for each in reached:  # the list grows during the loop
            for part in parts_of(each, only_written=True):
                if part.get("schema_ref") in unreached:
                    reached.append(unreached.pop(part["schema_ref"]))
                elif part["type"] in ("model", "dataclass") and not part.get("root_model"):
                    body = part
                    while "schema" in body:
                        body = body["schema"]
                    declared[part["cls"]] = list(fields_of(body))
    return declared


def _descendants(classes: Iterable[type]) -> Iterator[type]:
    for cls in classes:
        yield from cls.__subclasses__()
        yield from _descendants(cls.__subclasses__())


def _would_crash(classes: _Classes) -> bool:
    """Return whether an instance may have the serializer of another class than its own.

    An undecorated subclass of a Pydantic dataclass has, and so has a proxy. With `polymorphic_serialization`,
    Pydantic 2.14 passes such an instance to that serializer again and again, until the process crashes.
    """
    for cls in classes.without_serializer:
        is_standard_dataclass = is_dataclass(cls) and not hasattr(cls, "__pydantic_serializer__")
        if not is_standard_dataclass:
            return True
    for cls in classes.pydantic_dataclasses:  # a computed field or a serializer may make an instance of any subclass
        if any("__pydantic_serializer__" not in vars(subclass) for subclass in _descendants([cls])):
            return True
    return False


# ---- outputs


def _are_equal(stored: Any, whole: Any) -> bool:
    try:
        return bool(stored == whole)
    except Exception:  # a dump may hold any object, such as an array of NumPy
        return False


def _parsed(output: Any) -> Any:
    return json.loads(output, parse_int=str) if isinstance(output, bytes) else output


def _missing_keys(stored: Any, whole: Any, path: Path) -> Iterator[tuple[Path, set[Any]]]:
    """Yield the path of each object that has further keys in `whole`, with those keys."""
    if isinstance(stored, MAPS) and isinstance(whole, MAPS):
        if missing := whole.keys() - stored.keys():
            yield path, missing
        for key in filter(whole.__contains__, stored):
            yield from _missing_keys(stored[key], whole[key], (*path, str(key)))
    elif isinstance(stored, COLLECTIONS) and isinstance(whole, COLLECTIONS):
        for index, (item, whole_item) in enumerate(zip(stored, whole, strict=False)):
            yield from _missing_keys(item, whole_item, (*path, index))


def _key_sets(output: Any) -> Iterator[frozenset[Any]]:
    """Yield the keys of each object at any depth."""
    if isinstance(output, MAPS):
        yield frozenset(output)
        output = list(output.values())
    for item in output if isinstance(output, COLLECTIONS) else ():
        yield from _key_sets(item)
