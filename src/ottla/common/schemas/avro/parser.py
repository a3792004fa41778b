"""Builds the avro library's types from a schema's JSON.

The library is given one level at a time. Its own descent takes quadratic time, quotes whole schemas instead of naming
the field, ignores an empty namespace, and changes or warns about logical types.
"""

import re
from collections import Counter
from collections.abc import Iterable
from typing import Any, Final

from avro.constants import NAMED_TYPES, PRIMITIVE_TYPES
from avro.errors import AvroException
from avro.name import Names
from avro.schema import (
    FIELD_RESERVED_PROPS,
    SCHEMA_RESERVED_PROPS,
    Field,
    NamedSchema,
    RecordSchema,
    Schema,
    UnionSchema,
    get_other_props,
    make_avsc_object,
)

from ottla.common.inputs.wording import shortened
from ottla.common.schemas.avro.resolution import Resolution
from ottla.common.schemas.expansion import Expansion
from ottla.common.schemas.json_text import load, shown
from ottla.common.schemas.limits import MAX_NAME_LENGTH
from ottla.common.schemas.model import InvalidSchema
from ottla.common.schemas.paths import path_of

# Like Java, and unlike the library, these allow any letter. Connectors derive namespaces from topics, with hyphens,
# and Java's reflection derives them from enclosing classes, with a dollar sign.
_NAME: Final = re.compile(r"[^\W\d]\w*")
_NAMESPACE: Final = re.compile(r"[\w.$-]*")
_ELEMENTS: Final = {"array": "items", "map": "values"}


class Parser:
    """Parses documents one after another. Each can use the named types of those before it."""

    def __init__(self) -> None:
        self.known = Names(validate_names=False)
        self.defined: dict[str, NamedSchema] = {}  # by the latest document
        self._used: set[str] = set()
        self._resolution = Resolution()
        self._expansion = Expansion(_always_inside, "the record always contains itself; use a union with null")
        self._path: list[str] = []
        self._check_names = True

    def parse(self, text: str, *, check_names: bool) -> Schema:
        """Return a document's type, in which the aliases of types are full names. Raises `InvalidSchema`."""
        self.defined, self._used, self._check_names = {}, set(), check_names
        earlier = self.known.names.copy()
        try:
            root = self._type(load(text, comments=True), "")
            for name, new in self.defined.items():
                old = earlier.get(name)  # two documents may both spell out a type that they share
                if old and (self._resolution.run(old, new) or self._resolution.run(new, old)):
                    raise InvalidSchema(f"the type {shown(name)} differs from its definition in a reference")
            for name, named in self.defined.items():
                self._path = [name]
                self._expansion.check(named)
        except (AvroException, InvalidSchema) as error:
            place = f"{path_of(self._path)}: " if self._path else ""
            raise InvalidSchema(place + shortened(str(error), 300)) from None
        self._path = []
        return root

    def _type(self, node: Any, namespace: str) -> Schema:
        if isinstance(node, list):
            branches = [self._type(branch, namespace) for branch in node]
            _check_distinct([each.fullname for each in branches if isinstance(each, NamedSchema)], "union branch")
            parts = _numbered(branches)
            return make_avsc_object(list(parts.names), parts)
        if isinstance(node, str):
            return make_avsc_object(node) if node in PRIMITIVE_TYPES else self._lookup(node, namespace)
        if not isinstance(node, dict):
            raise InvalidSchema(f"a type must be a name, an object or an array, not {shown(node)}")
        kind = _required(node, "type", str, "a type's name")
        if kind in NAMED_TYPES:
            return self._named(node, namespace)
        if key := _ELEMENTS.get(kind):
            element = self._type(_required(node, key), namespace)
            type_ = make_avsc_object({"type": kind, key: "0"}, _numbered([element]))
        elif kind in PRIMITIVE_TYPES:
            type_ = make_avsc_object(kind)
        else:
            return self._lookup(kind, namespace)
        type_.props.update(get_other_props(node, (*SCHEMA_RESERVED_PROPS, "aliases")))
        return type_

    def _lookup(self, name: str, namespace: str) -> Schema:
        found = self.known.names.get(_full_name(name, namespace)) or self.known.names.get(name)
        if found is None:
            raise InvalidSchema(f"unknown type {shown(name)}; define it before its use, or add a reference")
        self._used.add(found.fullname)
        return found

    def _named(self, node: dict[str, Any], enclosing: str) -> Schema:
        full = _full_name(_required(node, "name", str, "a string"), _text(node, "namespace", enclosing))
        namespace, _, name = full.rpartition(".")
        self._check_name(name, "name")
        self._check_name(namespace, "namespace", _NAMESPACE)
        if len(full) > MAX_NAME_LENGTH:
            raise InvalidSchema(f"the name {shown(full)} has more than {MAX_NAME_LENGTH} characters")
        if full not in self.defined and full not in self._used:
            self.known.names.pop(full, None)
        shell = {"type": node["type"], "name": full, "fields": [], "size": node.get("size")}
        if node["type"] == "fixed" and (type(size := shell["size"]) is not int or not 0 <= size < 2**31):
            raise InvalidSchema(f'"size" must be from 0 to {2**31 - 1}, not {shown(size)}')
        properties = {**get_other_props(node, SCHEMA_RESERVED_PROPS), "doc": _text(node, "doc")}
        properties["aliases"] = list(dict.fromkeys(_full_name(alias, namespace) for alias in _aliases(node)))
        if node["type"] == "enum":
            shell["symbols"] = [self._check_name(symbol, "symbol") for symbol in _strings(node, "symbols")]
            _check_distinct(shell["symbols"], "symbol")
            default = properties["default"] = _text(node, "default")
            if default is not None and default not in shell["symbols"]:
                raise InvalidSchema(f"the enum's default {shown(default)} is not one of its symbols")
        make_avsc_object(shell, self.known, validate_enum_symbols=False, validate_names=False)
        named = self.defined[full] = self.known.names[full]
        named.props.update(properties)
        if isinstance(named, RecordSchema):
            named.fields.extend(self._field(each, namespace) for each in _required(node, "fields", list, "an array"))
            _check_distinct([field.name for field in named.fields], "field")
        return named

    def _field(self, node: Any, namespace: str) -> Field:
        if not isinstance(node, dict):
            raise InvalidSchema(f"a field must be an object, not {shown(node)}")
        name = self._check_name(_required(node, "name", str, "a string"), "field name")
        self._path.append(name)
        parts = _numbered([self._type(_required(node, "type"), namespace)])
        order = str(node.get("order", "ascending")).lower()
        properties = {**get_other_props(node, FIELD_RESERVED_PROPS), "aliases": _aliases(node)}
        field = Field("0", name, "default" in node, node.get("default"), order, parts, _text(node, "doc"), properties)
        self._path.pop()
        return field

    def _check_name(self, name: str, what: str, pattern: re.Pattern[str] = _NAME) -> str:
        if self._check_names and not pattern.fullmatch(name):
            raise InvalidSchema(f"invalid {what} {shown(name)}; use letters, digits and _, and no digit first")
        return name


def _numbered(types: Iterable[Any]) -> Names:
    """Name finished types "0", "1" and so on, since the library's constructors take them only by name."""
    names = Names(validate_names=False)
    names.names = {str(index): each for index, each in enumerate(types)}
    return names


def _always_inside(type_: Schema) -> list[Schema]:
    if isinstance(type_, RecordSchema):
        return [field.type for field in type_.fields]
    return type_.schemas if isinstance(type_, UnionSchema) and len(type_.schemas) == 1 else []


def _full_name(name: str, namespace: str) -> str:
    return f"{namespace}.{name}" if namespace and "." not in name else name.removeprefix(".")


def _text(node: dict[str, Any], key: str, default: str | None = None) -> Any:
    return node[key] if isinstance(node.get(key), str) else default


def _required(node: dict[str, Any], key: str, kind: type = object, expected: str = "") -> Any:
    if key not in node:
        raise InvalidSchema(f'"{key}" is missing')
    if not isinstance(node[key], kind):
        raise InvalidSchema(f'"{key}" must be {expected}, not {shown(node[key])}')
    return node[key]


def _strings(node: dict[str, Any], key: str) -> list[str]:
    strings: list[Any] = _required(node, key, list, "an array of strings")
    if not all(isinstance(each, str) for each in strings):
        raise InvalidSchema(f'"{key}" must hold only strings')
    return strings


def _aliases(node: dict[str, Any]) -> list[str]:
    return list(dict.fromkeys(_strings(node, "aliases"))) if "aliases" in node else []


def _check_distinct(names: Iterable[str], what: str) -> None:
    for name, count in Counter(names).items():
        if count > 1:
            raise InvalidSchema(f"duplicate {what} {shown(name)}")
