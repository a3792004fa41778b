"""Finds the instances of models and dataclasses in a value, and guards against those that cannot be written whole.

Pydantic does not validate an instance again when it writes it. So it writes `{}` for a SQLModel row that a commit has
emptied, and uses up an iterator, of which any later dump would get nothing.
"""

import dataclasses
from collections import deque
from collections.abc import Iterable, Iterator
from contextlib import suppress
from copy import copy
from datetime import date, datetime
from decimal import Decimal
from functools import lru_cache
from types import MemberDescriptorType
from typing import Any, Final
from uuid import UUID

from pydantic import BaseModel, RootModel, TypeAdapter

from ottla.client.registry.pydantic_models.inputs import SCALARS
from ottla.client.runtime.foreign_errors import attribute_of
from ottla.common.inputs.wording import shortened
from ottla.common.schemas.mismatch import Mismatch

COLLECTIONS: Final = (list, tuple, set, frozenset, deque)
MAPS: Final = (dict, frozendict)
_SINGLE_VALUES: Final = SCALARS | {datetime, date, Decimal, UUID}

type Path = tuple[str | int, ...]
type Instances = list[tuple[Any, Path]]


def instances_in(root: BaseModel) -> Instances:
    """Return each instance at any depth of a value, with its path. Raise `Mismatch` for an iterator.

    Excluded fields are skipped. Other fields are searched even if a serializer would leave them out.
    """
    found: Instances = []
    searched: set[int] = set()
    pending: list[tuple[Any, Path]] = [(root, ())]
    for value, path in pending:  # the list grows during the loop
        names = written_fields(value.__class__)  # unlike `type`, this looks through a proxy
        if names is not None:
            found.append((value, path))
        if id(value) not in searched:
            searched.add(id(value))
            for step, item in _items(value, path) if names is None else _fields(value, names):
                if type(item) not in _SINGLE_VALUES:
                    is_root = step == "root" and isinstance(value, RootModel)
                    pending.append((item, path if is_root else (*path, step)))
    return found


@lru_cache(maxsize=1024)
def written_fields(cls: Any) -> frozendict[str, Any] | None:
    """Return the fields of a model or dataclass that are not excluded, or None for any other class."""
    if "__pydantic_fields__" in vars(cls):
        return frozendict({name: field for name, field in cls.__pydantic_fields__.items() if not field.exclude})
    if dataclasses.is_dataclass(cls):
        return frozendict({field.name: field for field in dataclasses.fields(cls)})
    return None


def _fields(instance: Any, names: Iterable[str]) -> Iterable[tuple[str, Any]]:
    if BaseModel not in instance.__class__.__mro__:  # `isinstance` is slow for a model
        return [(name, attribute_of(instance, name)) for name in names]
    held = instance.__dict__  # `getattr` would make a SQLModel row reload
    fields = [(name, held.get(name)) for name in names]
    return [*fields, *extra.items()] if (extra := instance.__pydantic_extra__) else fields


def _items(value: Any, path: Path) -> Iterable[tuple[str | int, Any]]:
    if isinstance(value, MAPS):
        return [(str(key), item) for key, item in value.items() if type(item) not in _SINGLE_VALUES]
    if isinstance(value, COLLECTIONS):
        return enumerate(value)
    if issubclass(value.__class__, Iterator):
        raise Mismatch("an iterator can be read only once; pass a list, and declare a list, not an Iterable", path)
    return ()


def refuse_lost_fields(instances: Instances) -> None:
    """Raise `Mismatch` for a model that lacks some of its fields. Call this after the dump, which may reload them."""
    for instance, path in instances:
        names = written_fields(instance.__class__) or frozendict()
        if BaseModel in instance.__class__.__mro__ and not instance.__dict__.keys() >= names.keys():
            lost = shortened(", ".join(sorted(names.keys() - instance.__dict__.keys())))
            raise Mismatch(
                f"this {instance.__class__.__name__} has lost these fields: {lost}; a commit empties a SQLModel row, "
                "so call session.refresh(row) first, or set expire_on_commit=False",
                path,
            )


def with_typed_defaults(value: Any) -> Any:
    """Return a copy in which each default has its field's type. Pydantic leaves the default of `Decimal = 0` an int."""
    if type(value) in COLLECTIONS:
        return type(value)(map(with_typed_defaults, value))
    if type(value) in MAPS:
        return type(value)({key: with_typed_defaults(item) for key, item in value.items()})
    if (names := written_fields(value.__class__)) is None:
        return value
    value, defaults = copy(value), _typed_defaults(value.__class__)
    for name, item in _fields(value, names):
        is_default = name in defaults and type(item) is type(names[name].default) and item == names[name].default
        typed = with_typed_defaults(defaults[name] if is_default else item)
        if name in getattr(value, "__dict__", ()):
            value.__dict__[name] = typed  # an assignment would mark a SQLModel row as changed
        elif isinstance(getattr(value.__class__, name, None), MemberDescriptorType):  # a slot
            object.__setattr__(value, name, typed)
    return value


@lru_cache(maxsize=1024)
def _typed_defaults(cls: type) -> dict[str, object]:
    """Return the default of each field, converted to the field's type."""
    found = {}
    for name, field in (written_fields(cls) or {}).items():
        annotation: Any = field.type if isinstance(field, dataclasses.Field) else field.annotation
        with suppress(Exception):  # many fields have no default, and a type may need its model's configuration
            found[name] = TypeAdapter(annotation).validate_python(field.default)
    return found
