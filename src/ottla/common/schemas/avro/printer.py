"""Prints an Avro schema as Avro's Java library does, so that a schema gets the same GUID in every registry."""

from collections.abc import Iterable, Mapping
from decimal import Decimal
from typing import Any

from avro.constants import PRIMITIVE_TYPES
from avro.schema import ArraySchema, EnumSchema, Field, MapSchema, NamedSchema, RecordSchema, Schema, UnionSchema

from ottla.common.schemas.json_text import dump


def print_type(root: Schema, referenced: Iterable[str], *, normalize: bool) -> str:
    """Return the text of `root`, in which the `referenced` types appear only by name."""
    return dump(_AvroPrinter(referenced, normalize).type(root, ""), _java_double)


class _AvroPrinter:
    def __init__(self, referenced: Iterable[str], normalize: bool) -> None:
        self._known = set(referenced)
        self._normalize = normalize

    def type(self, type_: Schema, namespace: str) -> Any:
        if isinstance(type_, UnionSchema):
            return [self.type(branch, namespace) for branch in type_.schemas]
        if isinstance(type_, NamedSchema):
            if type_.fullname in self._known:
                return _relative(type_.fullname, namespace) if type_.namespace else type_.name
            return self._definition(type_, namespace)
        node = {"type": type_.type}
        if isinstance(type_, ArraySchema):
            node["items"] = self.type(type_.items, namespace)
        elif isinstance(type_, MapSchema):
            node["values"] = self.type(type_.values, namespace)
        elif not type_.other_props:
            return type_.type
        return node | self._ordered(type_.other_props)

    def _definition(self, named: NamedSchema, enclosing: str) -> dict[str, Any]:
        self._known.add(named.fullname)
        namespace, custom = named.namespace or "", dict(named.other_props)
        aliases = [_relative(alias, namespace) for alias in self._aliases(custom)]
        node = _present(
            type=named.type,
            name=named.name,
            namespace=None if namespace == enclosing else namespace,
            doc=named.get_prop("doc"),
            fields=[self._field(each, namespace) for each in named.fields] if isinstance(named, RecordSchema) else None,
            size=named.get_prop("size"),
            symbols=named.get_prop("symbols"),
            default=custom.pop("default") if isinstance(named, EnumSchema) else None,
        )
        return {**node, **self._ordered(custom), **_present(aliases=aliases or None)}

    def _field(self, field: Field, namespace: str) -> dict[str, Any]:
        custom = dict(field.other_props)
        node = _present(name=field.name, type=self.type(field.type, namespace), doc=field.doc)
        if field.has_default:
            node["default"] = self._ordered(field.default)
        order = None if field.order == "ascending" else field.order
        return {**node, **_present(order=order, aliases=self._aliases(custom) or None), **self._ordered(custom)}

    def _aliases(self, custom: dict[str, Any]) -> list[str]:
        aliases: list[str] = custom.pop("aliases")
        return sorted(aliases) if self._normalize else aliases

    def _ordered(self, node: Any) -> Any:
        if self._normalize and isinstance(node, Mapping):
            return {key: self._ordered(node[key]) for key in sorted(node)}
        if self._normalize and isinstance(node, list):
            return [self._ordered(each) for each in node]
        return node


def _present(**attributes: Any) -> dict[str, Any]:
    return {key: value for key, value in attributes.items() if value is not None}


def _relative(full_name: str, namespace: str) -> str:
    space, _, name = full_name.rpartition(".")
    return name if space == namespace and not (space and name in PRIMITIVE_TYPES) else f"{space}.{name}"


def _java_double(number: float) -> str:
    if number == 0 or 1e-3 <= abs(number) < 1e7:
        return repr(number)
    digits, _, exponent = f"{Decimal(repr(number)):E}".partition("E")
    whole, _, fraction = digits.partition(".")
    return f"{whole}.{fraction.rstrip('0') or 0}E{int(exponent)}"
