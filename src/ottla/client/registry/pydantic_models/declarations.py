"""Finds mistakes in a model's declaration that would change values without an error."""

from inspect import getattr_static

from pydantic import BaseModel

from ottla.client.registry.pydantic_models.places import parts_of


def check_validation(model: type[BaseModel]) -> None:
    """Refuse a SQLModel table, whose `__init__` validates nothing. A decimal or a date would remain text."""
    for part in parts_of(model.__pydantic_core_schema__):
        if part["type"] == "model" and part["cls"].model_config.get("table"):
            name = part["cls"].__name__
            raise ValueError(
                f"{name} is a SQLModel table, which does not validate what it reads; read into a model without "
                f"table=True, such as a base class, and pass that to {name}.model_validate"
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
