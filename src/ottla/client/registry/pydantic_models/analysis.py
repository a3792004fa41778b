"""Prepares a model, or a union of models, for a reader or a writer."""

from typing import Any, Final

from pydantic import VERSION, BaseModel, RootModel, TypeAdapter

from ottla.client.registry.pydantic_models.model_types import models_of
from ottla.client.registry.pydantic_models.places import Outline
from ottla.client.registry.pydantic_models.validation import ModelValidator

OLDEST_PYDANTIC: Final = (2, 14)


def analysed(annotation: Any, *, is_writing: bool) -> tuple[str, Outline, ModelValidator]:
    """Return the name, the outline and the validator of a model or union."""
    models = models_of(annotation)
    for model in models:
        _make_ready(model)
        if len(models) > 1 and issubclass(model, RootModel):
            raise TypeError(
                f"{model.__name__} is a RootModel, which cannot be part of a union; list its models instead"
            )
    label = " | ".join(model.__name__ for model in models)
    adapter: TypeAdapter[Any] = TypeAdapter(annotation)
    adapter.rebuild()  # the adapter of a model with `defer_build` is deferred too
    outline = Outline(adapter.core_schema)
    outline.root.has_own_schemas = len(models) > 1
    return label, outline, ModelValidator(label, outline, adapter.validator, is_writing=is_writing)


def _make_ready(model: type[BaseModel]) -> None:
    """Finish building a model. Raise `ImportError` if Pydantic is too old."""
    if tuple(map(int, VERSION.split(".")[:2])) < OLDEST_PYDANTIC:
        raise ImportError(f"Pydantic is at version {VERSION}; models in a registry need 2.14 or later")
    model.model_rebuild()  # does nothing unless the model has forward references or `defer_build`
