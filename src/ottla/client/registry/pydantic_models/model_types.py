"""Recognises a Pydantic model, or a union of models, without importing Pydantic."""

from types import NoneType
from typing import TYPE_CHECKING, Annotated, Any, TypeAliasType, Union, get_args, get_origin

from ottla.client.arguments.validation import wrong_type


def models_of(annotation: Any) -> list[Any]:
    """Return the model classes that an annotation allows, or none if it allows anything but models and None."""
    members = [member for member in dict.fromkeys(_members(annotation)) if member is not NoneType]
    return members if all(hasattr(member, "model_json_schema") for member in members) else []


def _members(annotation: Any) -> list[type]:
    """Return the classes that an annotation allows. `object` stands for a member that is not a class."""
    origin = get_origin(annotation)
    if origin is Annotated:
        return _members(get_args(annotation)[0])
    if origin is Union:
        return [member for part in get_args(annotation) for member in _members(part)]
    if isinstance(annotation, TypeAliasType):  # `type Event = Paid | Refunded`
        return _members(annotation.__value__)
    return [annotation if isinstance(annotation, type) else object]


def _check(name: str, value: object) -> object:
    """Return an argument that is a model or a union of models. Raise `TypeError` for any other."""
    if not models_of(value):
        raise wrong_type(name, value, "a Pydantic model class or a union of such classes")
    return value


if TYPE_CHECKING:
    from typing import TypeForm as ModelType
else:
    type ModelType[T] = Annotated[T, _check]

__all__ = ["ModelType", "models_of"]
