"""Turns an Avro schema's JSON into types, and refuses what the specification does not allow."""

from __future__ import annotations

import re
from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from ottla.schemas.avro.resolution import Resolution
from ottla.schemas.avro.types import (
    NO_DEFAULT,
    PRIMITIVES,
    Collection,
    Enum,
    Field,
    Fixed,
    Named,
    Record,
    Type,
    Union,
)
from ottla.schemas.expansion import Expansion
from ottla.schemas.json_text import load, shown
from ottla.schemas.limits import MAX_NAME_LENGTH
from ottla.schemas.model import InvalidSchema
from ottla.schemas.paths import path_of

_NAME: Final = re.compile(r"[^\W\d]\w*")
_NAMESPACE: Final = re.compile(r"[\w.-]*")  # connectors derive namespaces from topics, which may have hyphens
_RESERVED: Final = frozenset(
    {"type", "name", "namespace", "doc", "aliases", "fields", "items", "values", "size", "symbols"}
)
_RESERVED_IN_ENUM: Final = _RESERVED | {"default"}
_RESERVED_IN_FIELD: Final = frozenset({"name", "type", "doc", "default", "order", "aliases"})
_ORDERS: Final = ("ascending", "descending", "ignore")
_PLAIN: Final = {kind: Type(kind, {}) for kind in PRIMITIVES}


class Parser:
    """Parses documents one after another. Each can use the named types of those before it."""

    def __init__(self) -> None:
        self.names: dict[str, Named] = {}
        self.defined: dict[str, Named] = {}  # by the latest document
        self._replaced: list[Named] = []
        self._used: set[Named] = set()
        self._resolution = Resolution()
        self._expansion = Expansion(_always_inside, "the record always contains itself; use a union with null")
        self._path: list[str] = []
        self._check_names = True

    def parse(self, text: str, *, check_names: bool) -> Type:
        """Return a document's type. Raises `InvalidSchema`."""
        self.defined, self._replaced, self._used, self._check_names = {}, [], set(), check_names
        root = self._type(load(text, comments=True), "")
        for old in self._replaced:
            self._check_same(old, self.names[old.label])
        for named in self.defined.values():
            try:
                self._expansion.check(named)
            except InvalidSchema as error:
                raise InvalidSchema(f"{path_of([named.label])}: {error}") from None
        return root

    def _invalid(self, problem: str) -> InvalidSchema:
        return InvalidSchema(f"{path_of(self._path)}: {problem}" if self._path else problem)

    def _type(self, node: Any, namespace: str) -> Type:
        if isinstance(node, str):
            return _PLAIN.get(node) or self._lookup(node, namespace)
        if isinstance(node, list):
            return self._union(node, namespace)
        if not isinstance(node, dict):
            raise self._invalid(f"a type must be a name, an object or an array, not {shown(node)}")
        kind = self._required(node, "type", str, "a type's name")
        if kind in PRIMITIVES:
            return Type(kind, _properties(node, _RESERVED))
        if kind in ("array", "map"):
            element = self._required(node, "items" if kind == "array" else "values", object, "a type")
            return Collection(kind, _properties(node, _RESERVED), self._type(element, namespace))
        if kind in ("record", "error"):
            return self._record(node, namespace)
        if kind == "enum":
            return self._enum(node, namespace)
        if kind == "fixed":
            return self._fixed(node, namespace)
        return self._lookup(kind, namespace)

    def _lookup(self, name: str, namespace: str) -> Type:
        found = self.names.get(_full_name(name, namespace)) or self.names.get(name)
        if found is None:
            raise self._invalid(f"unknown type {shown(name)}; define it before its use, or add a reference")
        self._used.add(found)
        return found

    def _union(self, node: list[Any], namespace: str) -> Union:
        branches = [self._type(branch, namespace) for branch in node]
        if any(isinstance(branch, Union) for branch in branches):
            raise self._invalid("a union cannot contain a union")
        self._check_distinct([branch.label for branch in branches], "union branch")
        return Union("union", {}, branches)

    def _record(self, node: dict[str, Any], namespace: str) -> Record:
        record = Record("record", _properties(node, _RESERVED), *self._naming(node, namespace))
        record.is_error = node["type"] == "error"
        self._define(record)
        for each in self._required(node, "fields", list, "an array"):
            field = self._field(each, record.namespace)
            if record.fields.setdefault(field.name, field) is not field:
                raise self._invalid(f"duplicate field {shown(field.name)}")
        return record

    def _field(self, node: Any, namespace: str) -> Field:
        if not isinstance(node, dict):
            raise self._invalid(f"a field must be an object, not {shown(node)}")
        name = self._checked(self._required(node, "name", str, "a string"), "field name")
        self._path.append(name)
        order = node.get("order", _ORDERS[0])
        if not isinstance(order, str) or order.lower() not in _ORDERS:
            raise self._invalid(f'"order" must be one of {", ".join(_ORDERS)}, not {shown(order)}')
        field = Field(
            name,
            self._type(self._required(node, "type", object, "a type"), namespace),
            _optional_text(node, "doc"),
            node.get("default", NO_DEFAULT),
            order.lower(),
            self._aliases(node),
            _properties(node, _RESERVED_IN_FIELD),
        )
        self._path.pop()
        return field

    def _enum(self, node: dict[str, Any], namespace: str) -> Enum:
        symbols = [self._checked(symbol, "symbol") for symbol in self._strings(node, "symbols")]
        self._check_distinct(symbols, "symbol")
        indexes = {symbol: index for index, symbol in enumerate(symbols)}
        default = _optional_text(node, "default")
        if default is not None and default not in indexes:
            raise self._invalid(f"the enum's default {shown(default)} is not one of its symbols")
        naming = self._naming(node, namespace)
        enum = Enum("enum", _properties(node, _RESERVED_IN_ENUM), *naming, symbols, indexes, default)
        self._define(enum)
        return enum

    def _fixed(self, node: dict[str, Any], namespace: str) -> Fixed:
        size = self._required(node, "size", int, "an integer")
        if isinstance(size, bool) or not 0 <= size < 2**31:
            raise self._invalid(f'"size" must be from 0 to {2**31 - 1}, not {shown(size)}')
        fixed = Fixed("fixed", _properties(node, _RESERVED), *self._naming(node, namespace), size)
        self._define(fixed)
        return fixed

    def _naming(self, node: dict[str, Any], enclosing: str) -> tuple[str, str, str | None, list[str]]:
        """Return a named type's name, namespace, documentation and aliases."""
        given = _optional_text(node, "namespace")
        full = _full_name(self._required(node, "name", str, "a string"), enclosing if given is None else given)
        namespace, _, name = full.rpartition(".")
        if full in PRIMITIVES:
            raise self._invalid(f"{full} is a primitive type and cannot be redefined")
        if len(full) > MAX_NAME_LENGTH:
            raise self._invalid(f"the name {shown(full)} has more than {MAX_NAME_LENGTH} characters")
        if self._check_names and not _NAMESPACE.fullmatch(namespace):
            raise self._invalid(f"invalid namespace {shown(namespace)}; use names joined by dots")
        aliases = list(dict.fromkeys(_full_name(alias, namespace) for alias in self._aliases(node)))
        return self._checked(name, "name"), namespace, _optional_text(node, "doc"), aliases

    def _define(self, named: Named) -> None:
        label = named.label
        if label in self.defined or self.names.get(label) in self._used:
            raise self._invalid(f"the type {shown(label)} is defined twice; use its name the second time")
        if label in self.names:
            self._replaced.append(self.names[label])
        self.names[label] = self.defined[label] = named

    def _check_same(self, old: Named, new: Named) -> None:
        """Two documents may both spell out a type that they share."""
        if self._resolution.run(old, new) or self._resolution.run(new, old):
            raise InvalidSchema(f"the type {shown(new.label)} differs from its definition in a reference")

    def _required(self, node: dict[str, Any], key: str, kind: type, expected: str) -> Any:
        if key not in node:
            raise self._invalid(f'"{key}" is missing')
        if not isinstance(node[key], kind):
            raise self._invalid(f'"{key}" must be {expected}, not {shown(node[key])}')
        return node[key]

    def _strings(self, node: dict[str, Any], key: str) -> list[str]:
        strings: list[Any] = self._required(node, key, list, "an array of strings")
        if not all(isinstance(each, str) for each in strings):
            raise self._invalid(f'"{key}" must hold only strings')
        return strings

    def _aliases(self, node: dict[str, Any]) -> list[str]:
        return list(dict.fromkeys(self._strings(node, "aliases"))) if "aliases" in node else []

    def _checked(self, name: str, what: str) -> str:
        if self._check_names and not _NAME.fullmatch(name):
            raise self._invalid(f"invalid {what} {shown(name)}; use letters, digits and _, and no digit first")
        return name

    def _check_distinct(self, names: Iterable[str], what: str) -> None:
        for name, count in Counter(names).items():
            if count > 1:
                raise self._invalid(f"duplicate {what} {shown(name)}")


def _always_inside(type_: Type) -> list[Type]:
    if isinstance(type_, Record):
        return [field.type for field in type_.fields.values()]
    return type_.branches if isinstance(type_, Union) and len(type_.branches) == 1 else []


def _full_name(name: str, namespace: str) -> str:
    return f"{namespace}.{name}" if namespace and "." not in name else name.removeprefix(".")


def _optional_text(node: dict[str, Any], key: str) -> str | None:
    value = node.get(key)
    return value if isinstance(value, str) else None


def _properties(node: dict[str, Any], reserved: frozenset[str]) -> dict[str, Any]:
    return {key: value for key, value in node.items() if key not in reserved}
