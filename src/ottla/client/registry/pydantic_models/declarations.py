"""Finds mistakes in a model's declaration that would change or expose values without an error."""

from __future__ import annotations

from collections.abc import Iterable, Iterator, Mapping
from inspect import getattr_static
from itertools import permutations
from typing import Any

from pydantic import BaseModel

from ottla.client.registry.pydantic_models.places import Part, fields_of, parts_of


def check_aliases(model: type[BaseModel]) -> None:
    """Refuse a model that cannot read its own records. An optional field would silently take its default."""
    for name, field in _fields(model):
        written = field.get("serialization_alias") or name
        aliases = field.get("validation_alias")  # a name, a path, or a list of paths
        choices = aliases if isinstance(aliases, list) else []
        is_read = written in (name, aliases) or [written] in (aliases, *choices)
        if not is_read:
            raise ValueError(
                f"{model.__name__} writes the field {name!r} as {written!r}, but does not read it under that name; "
                f"declare alias={written!r} in place of serialization_alias"
            )


def check_bytes(model: type[BaseModel]) -> None:
    """Refuse a model that would silently take the Base64 or hex text of its own bytes for the bytes themselves."""
    for part in parts_of(model.__pydantic_core_schema__):
        config = part.get("config", {})
        written, read = config.get("ser_json_bytes", "utf8"), config.get("val_json_bytes", "utf8")
        if written not in ("utf8", read):
            raise ValueError(
                f"{model.__name__} writes bytes as {written}, but reads them as {read}; set val_json_bytes={written!r}"
            )


def overrides(cls: type, method: str) -> bool:
    """Return whether a class is a model that replaces a method of `BaseModel`, itself or through a base class."""
    return issubclass(cls, BaseModel) and getattr_static(cls, method) is not getattr_static(BaseModel, method)


def ignored_dumps(classes: Iterable[type]) -> Iterator[str]:
    """Describe each override of `model_dump_json` among these classes. The writer never calls that method."""
    for cls in classes:
        if overrides(cls, "model_dump_json"):
            owner = next(base for base in cls.__mro__ if "model_dump_json" in vars(base))
            yield (
                f"{owner.__name__} overrides model_dump_json, which the serializer does not call, so a field that it "
                "hides is sent; use Field(exclude=True) or a model_serializer instead"
            )


def alias_clashes(schema: Part, *, only_written: bool = False) -> Iterator[str]:
    """Describe each field whose alias is another field's name, at any depth.

    A field is read by its name if its alias is absent, and would then get the other field's value. With
    `only_written`, describe only the pairs that are also written under one key.
    """
    for part in parts_of(schema):
        if part["type"] in ("model-fields", "dataclass-args", "typed-dict"):
            owner = part.get("model_name") or part.get("dataclass_name") or "a typed dict"
            for field, other in permutations(fields_of(part), 2):
                if other.attribute in field.keys and (field.keys[0] == other.keys[0] or not only_written):
                    yield (
                        f"in {owner}, {other.attribute!r} is both the name of a field and the alias of the field "
                        f"{field.attribute!r}, so one may get the other's value; rename the field {other.attribute!r}"
                    )


def _fields(model: type[BaseModel]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the name and core schema of each field, also of nested models, dataclasses and typed dicts."""
    for part in parts_of(model.__pydantic_core_schema__):
        if part["type"] in ("model-fields", "typed-dict"):
            yield from part["fields"].items()
        elif part["type"] == "dataclass-field":
            yield part["name"], part
