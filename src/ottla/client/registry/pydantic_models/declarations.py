"""Finds mistakes in a model's declaration that would change values without an error."""

from collections.abc import Iterator, Mapping
from inspect import getattr_static
from typing import Any

from pydantic import BaseModel

from ottla.client.registry.pydantic_models.places import parts_of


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


def _fields(model: type[BaseModel]) -> Iterator[tuple[str, Mapping[str, Any]]]:
    """Yield the name and core schema of each field, also of nested models, dataclasses and typed dicts."""
    for part in parts_of(model.__pydantic_core_schema__):
        if part["type"] in ("model-fields", "typed-dict"):
            yield from part["fields"].items()
        elif part["type"] == "dataclass-field":
            yield part["name"], part
