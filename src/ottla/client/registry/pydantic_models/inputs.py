"""Protects a record from the validators that run before its models are chosen.

Such a validator may change its input, so each model that is tried gets a copy. It may also replace a `BranchRecord`
with a plain dict, as in `{**event, "cents": 0}`. The new dict is then given the name of the record that it came from.

To find that record, each record gets new string objects as keys before the validator runs. A copy of the dict shares
those objects, so their `id` leads back to the record. A dict without them is matched with the record that has the same
values, or else the same position. Unless values and position agree, `Chooser` refuses it where the name matters.
"""

from collections import OrderedDict, defaultdict, deque
from collections.abc import Callable, Collection, Iterator
from copy import copy
from dataclasses import is_dataclass
from typing import Any, Final

from pydantic import BaseModel

from ottla.common.schemas.named import BranchRecord


class EditedRecord(BranchRecord):
    """A named record that has passed one of the program's validators.

    Attributes:
        original: The record as it was read.
        is_traced: Whether it is known to come from `original`, and does not merely have its values or position.
    """

    original: dict[str, Any]
    is_traced = True


type _Origins = dict[int, tuple[str, BranchRecord]]
"""The record of each key object, by the key's `id`. Holding the key keeps its `id` from being reused."""

_DICTS: Final = (dict, BranchRecord, EditedRecord)
SCALARS: Final = frozenset({type(None), bool, int, float, str, bytes})


def edited(fields: dict[str, Any], source: BranchRecord, *, is_traced: bool = True) -> EditedRecord:
    """Return a validator's output `fields` as a record that has the name of `source`."""
    record = EditedRecord(fields)
    record.original = source
    vars(record).update(vars(source))
    record.is_traced &= is_traced
    return record


def copied(value: Any, *, with_instances: bool = False, origins: _Origins | None = None) -> Any:
    """Copy nested dicts, lists and tuples, and make lists of iterators.

    With `origins`, each `BranchRecord` gets key objects of its own, which are added to `origins`.
    """

    def visit(item: Any) -> Any:
        kind = type(item)
        if kind in SCALARS:
            return item
        if kind is dict:
            return {key: visit(each) for key, each in item.items()}
        if kind in (list, tuple):
            return kind(map(visit, item))
        if kind in _DICTS:
            record = kind({_own_key(key, item, origins): visit(each) for key, each in item.items()})
            vars(record).update(vars(item))
            return record
        if kind in (OrderedDict, defaultdict):
            return item | visit(dict(item))
        if isinstance(item, Iterator):
            return visit(list(item))
        if with_instances and (isinstance(item, BaseModel) or is_dataclass(kind)):
            item = copy(item)
            attributes = getattr(item, "__dict__", {})
            attributes.update(visit(attributes))
        return item

    return visit(value)


def _own_key(name: object, record: BranchRecord, origins: _Origins | None) -> Any:
    """Return a new string that equals a record's key, and note in `origins` which record it belongs to."""
    if origins is None or type(name) is not str or len(name) < 2:  # Python shares all strings of one character
        return name
    key = name[0] + name[1:]
    origins[id(key)] = key, record
    return key


def keeping_names(validator: Callable[..., Any], *, is_wrap: bool) -> Callable[..., Any]:
    """Return a `before` or `wrap` validator whose output still has the names of its input's records."""

    def validate(data: Any, *arguments: Any) -> Any:
        if not _has_names(data):
            return validator(data, *arguments)
        origins: _Origins = {}
        given = copied(data, origins=origins)
        if not is_wrap:
            return _renamed(validator(given, *arguments), data, origins)
        handler, *info = arguments

        def handle(value: Any, *more: Any, **named: Any) -> Any:
            return handler(_renamed(value, data, origins), *more, **named)

        return validator(given, handle, *info)

    return validate


def _renamed(value: Any, source: Any, origins: _Origins, is_traced: bool = True) -> Any:
    """Give names to the dicts in a validator's output. `source` is the corresponding part of its input."""
    if type(value) in (list, tuple):
        sources, are_traced = _paired(value, source)
        pairs = zip(value, sources, strict=True)
        return type(value)(_renamed(item, each, origins, is_traced and are_traced) for item, each in pairs)
    if type(value) not in _DICTS:
        return value
    if owners := [origins[id(key)][1] for key in value if id(key) in origins]:
        source, is_traced = max(owners, key=lambda record: record.is_chosen), True
    elif isinstance(value, BranchRecord):
        source, is_traced = value, True
    known = source if isinstance(source, dict) else {}
    added = {key: item for key, item in value.items() if key not in known and _children(item)}
    removed = [item for key, item in known.items() if key not in value and _children(item)]
    sources, are_traced = _paired(added.values(), removed)
    by_key = known | dict(zip(added, sources, strict=True))
    fields = {
        key: _renamed(item, by_key.get(key), origins, is_traced and (are_traced or key in known))
        for key, item in value.items()
    }
    return edited(fields, source, is_traced=is_traced) if isinstance(source, BranchRecord) else fields


def _paired(items: Collection[Any], source: Any) -> tuple[list[Any], bool]:
    """Find the source of each item by its values, or else by its position. Also return whether both agree."""
    if all(isinstance(item, BranchRecord) for item in items) or not _has_names(source):
        return [None] * len(items), True
    sources = list(_children(source))
    if len(sources) == 1:
        return sources * len(items), True
    by_values: defaultdict[object, deque[Any]] = defaultdict(deque)
    for each in sources:
        by_values[_values(each)].append(each)
    try:
        found = [by_values[_values(item)].popleft() for item in items]
    except IndexError:
        return sources if len(sources) == len(items) else [BranchRecord()] * len(items), False
    return found, found == sources


def _values(value: Any) -> object:
    """Return a hashable form of nested values, without their keys."""
    return tuple(map(_values, _children(value))) or repr(value)


def _has_names(value: Any) -> bool:
    """Return whether a value is a named record or contains one."""
    return isinstance(value, BranchRecord) or any(map(_has_names, _children(value)))


def _children(value: Any) -> Collection[Any]:
    if isinstance(value, dict):
        return value.values()
    return value if isinstance(value, list | tuple) else ()
