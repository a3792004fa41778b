"""Recognises a Pydantic model, or a union of models, without importing Pydantic."""

from types import NoneType
from typing import TYPE_CHECKING, Annotated, Any, TypeAliasType, Union, get_args, get_origin

from ottla.client.arguments.validation import wrong_type


def models_of(annotation: Any) -> list[Any]:
    """Return the model classes that an annotation allows, or none if it allows anything but models and None."""
    members = [member for member in dict.fromkeys(classes_of(annotation)) if member is not NoneType]
    return members if all(hasattr(member, "model_json_schema") for member in members) else []


def classes_of(annotation: Any) -> list[type]:
    """Return the classes that an annotation allows. `object` stands for a member that is not a class."""
    origin = get_origin(annotation)
    if origin is Annotated:
        return classes_of(get_args(annotation)[0])
    if origin is Union:
        return [member for part in get_args(annotation) for member in classes_of(part)]
    if isinstance(annotation, TypeAliasType):  # `type Event = Paid | Refunded`
        return classes_of(annotation.__value__)
    return [annotation if isinstance(annotation, type) else object]


def not_a_model(name: str, value: object, expected: str = "a Pydantic model or a union of models") -> TypeError:
    """Return the error for an argument that should be a model. It names any other class, such as a dataclass."""
    for member in classes_of(value):
        if member not in (NoneType, object) and not models_of(member):
            return TypeError(
                f"{name}: the class {member.__name__} is not a Pydantic model; "
                f"declare its fields in a subclass of pydantic.BaseModel, and pass that"
            )
    return wrong_type(name, value, expected)


def _check(name: str, value: object) -> object:
    """Return an argument that is a model or a union of models. Raise `TypeError` for any other."""
    if not models_of(value):
        raise not_a_model(name, value)
    return value


if not TYPE_CHECKING:  # this comes first, or the reference's generator would look for `T` in the imported name
    type ModelType[T] = Annotated[T, _check]
else:
    from typing import TypeForm as ModelType

__all__ = ["ModelType", "classes_of", "models_of", "not_a_model"]
