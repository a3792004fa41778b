"""Validates a record with a model, and decides which model it is wherever a union allows several.

Pydantic never sees the name of an Avro branch, and takes the first of the models that fit equally well. It would read
a `Refunded` as a `Paid` with the same fields. So its result is compared with this rule:

1. A discriminator decides, or any field that is a `Literal` in each model.
2. Otherwise the name of the record's schema, branch or message decides. If the writer had no choice of type, the name
   rules out no model that says more about the record: a field's only type `Address` may hold a `FullAddress`.
3. Otherwise one model must fit better than all others, or the record is refused. A `Literal` fits better than a `str`.
   If a field's models ask different things of the record, their order may be meant. The first stays, with a warning.

Where Pydantic chose another model, the right instance replaces that part of the record, which is validated again.
Everywhere else the program's validators see the record as it is.
"""

from __future__ import annotations

import json
from collections import deque
from collections.abc import Callable, Sequence
from contextlib import suppress
from typing import Any

from pydantic import ValidationError
from pydantic_core import PydanticSerializationError, SchemaValidator, from_json, to_json, to_jsonable_python

from ottla.client.registry.model_places import Model, Outline, Place, without_root
from ottla.inputs.doubts import Doubts
from ottla.schemas.mismatch import Mismatch
from ottla.schemas.model import InvalidValue
from ottla.schemas.named import BranchRecord, branch_record, is_named

Path = tuple[str | int, ...]


class ModelValidator:
    """Makes instances of a model, or of a union of models. Its methods raise `InvalidValue`."""

    def __init__(self, label: str, outline: Outline, validator: Any) -> None:
        self._label = label
        self._root = outline.root
        self._validator = validator
        self._doubts = Doubts()
        self.has_unions = bool(self._root.unions)
        self._trusts_pydantic = all(place.has_discriminator or place.requires_tags for place in self._root.unions)

    def from_json(self, payload: bytes, title: str | None = None) -> Any:
        """Read JSON whose schema has this title."""

        def parsed() -> Any:
            with suppress(ValueError):  # Pydantic has reported that
                data = from_json(payload)
                return branch_record(title, data) if title and isinstance(data, dict) else data
            return None

        try:
            result = self._validator.validate_json(payload, by_alias=True, by_name=True)
        except ValidationError as error:
            # Only this fault is retried, because a second validation of JSON cannot be strict.
            lacks_tag = any(each["type"] == "union_tag_not_found" for each in error.errors(include_input=False))
            return self._rescued(parsed() if lacks_tag else None, error, is_json=True)
        return result if self._trusts_pydantic else self._corrected(parsed(), result, is_json=True)

    def from_python(self, data: Any, validate: Callable[..., Any] | None = None) -> Any:
        """Read Python's values, with a model's own `validate` if given. A record with a name is a `BranchRecord`."""
        try:
            result = (validate or self._validator.validate_python)(data, by_alias=True, by_name=True)
        except ValidationError as error:
            return self._rescued(data, error, is_json=False)
        return result if self._trusts_pydantic else self._corrected(data, result, is_json=False)

    def _rescued(self, data: Any, error: ValidationError, *, is_json: bool) -> Any:
        """A name also stands in for a discriminator that the record lacks."""
        if self.has_unions:
            with suppress(Exception):  # also that of a validator which expects a dict
                if (result := self._corrected(data, None, is_json=is_json)) is not None:
                    return result
        raise _mismatch(error, ()).public(self._label) from error

    def _corrected(self, data: Any, result: Any, *, is_json: bool) -> Any:
        review = _Review(is_json, self._doubts)
        try:
            corrected = review.corrected(self._root, data, result, ())
            return result if corrected is data else review.instance(self._validator, corrected, ())
        except Mismatch as error:
            raise error.public(self._label) from error.__cause__
        except RecursionError:
            raise InvalidValue(f"the {self._label} is nested too deeply") from None


class _Review:
    """Walks a record beside the result of its validation, which is None where there is none."""

    def __init__(self, is_json: bool, doubts: Doubts) -> None:
        self._is_json = is_json
        self._doubts = doubts

    def corrected(self, place: Place, data: Any, result: Any, path: Path) -> Any:
        """Return `data` itself if the result is right, and otherwise a copy that holds the right instances."""
        if not place.unions:
            return data
        result = without_root(result)
        if isinstance(data, list | tuple):
            results = result if isinstance(result, list | tuple | deque) and len(result) == len(data) else None
            items = self._children(
                dict(enumerate(data)), path, lambda index: (place.item(index), results[index] if results else None)
            )
            return data if not items else type(data)(items.get(index, item) for index, item in enumerate(data))
        if not isinstance(data, dict):
            return data
        model = self._choose(place, data, result, path)
        if model is None:
            entries = result if isinstance(result, dict) else {}
            changes = self._children(data, path, lambda key: (place.entry(key), entries.get(key)))
            return data | changes if changes else data
        is_right = place.model_of(result) is model

        def field(key: str) -> tuple[Place, Any]:
            return model.places[key], getattr(result, model.fields[key].attribute, None) if is_right else None

        changes = self._children({key: data[key] for key in model.keys_above_unions if key in data}, path, field)
        if is_right or len(place.models) == 1:
            return data | changes if changes else data
        return self.instance(place.validator(model), data | changes, path, is_plain=not changes)

    def _children(self, data: dict[Any, Any], path: Path, find: Callable[[Any], tuple[Place, Any]]) -> dict[Any, Any]:
        """Return those of a collection's values that must be replaced."""
        changes = {}
        for key, item in data.items():
            if isinstance(item, dict | list | tuple):
                place, result = find(key)
                if (corrected := self.corrected(place, item, result, (*path, key))) is not item:
                    changes[key] = corrected
        return changes

    def _choose(self, place: Place, data: dict[str, Any], result: Any, path: Path) -> Model | None:
        """Return the model of an object, or None to leave it to Pydantic."""
        if len(place.models) < 2:
            return place.models[0] if place.models and not isinstance(result, dict) else None
        taken = place.model_of(result)
        if place.has_discriminator and taken is not None:
            return taken
        models = place.models
        for tag in place.tags:
            if tag in data:
                models = [model for model in models if model.allows_tag(tag, data[tag])]
        if isinstance(data, BranchRecord):
            models = _allowed_by_name(place, models, data)
        if len(models) < 2:
            if (
                place.is_guarded
                and taken not in (None, *models)
                and taken is not self._winner(place, place.models, data)
            ):
                return taken  # not Pydantic's choice, so it is the validator's
            return models[0] if models else None
        if place.is_guarded or place.is_ordered or place.has_discriminator or isinstance(result, dict):
            return taken
        if [model for model in models if model.has_exactly(data)] == [taken]:
            return taken  # it would win a tie
        best = self._best_fits(place, models, data)
        if len(best) > 1:
            names = " and ".join(model.cls.__name__ for model in best)
            remedy = 'give each model a Literal field that tells it apart, or set union_mode="left_to_right"'
            if place.has_own_schemas or all(model.asks_the_same(best[0], data) for model in best[1:]):
                raise Mismatch(f"the value fits {names} equally; {remedy}", path)
            self._doubts.report(f"a value fits {names} equally, and is taken for the first; {remedy}")
        return best[0] if best else None

    def _best_fits(self, place: Place, models: Sequence[Model], data: dict[str, Any]) -> list[Model]:
        """Pydantic ranks models by the fields that they use and by their types. Only in a tie does the order count."""
        first = self._winner(place, models, data)
        if first is None or first is self._winner(place, models[::-1], data):
            return [] if first is None else [first]
        orders = [[*models[index:], *models[:index]] for index in range(len(models))]
        tied = [order[0] for order in orders if self._winner(place, order, data) is order[0]]
        literals = {model: model.literals.keys() & data.keys() for model in tied}
        tied = [model for model in tied if not any(literals[model] < others for others in literals.values())]
        tied = [model for model in tied if model.has_exactly(data)] or tied
        return tied if len(tied) < 2 else [model for model in tied if self._writes_back(place, model, data)] or tied

    def _writes_back(self, place: Place, model: Model, data: dict[str, Any]) -> bool:
        """Return whether a model leaves the values as they are. A `float` takes a 5 too, but would have written 5.0."""
        with suppress(Mismatch, PydanticSerializationError, ValueError):
            instance = self.instance(place.validator(model), data, (), is_plain=True)
            written, given = (to_jsonable_python(each, by_alias=True) for each in (instance, data))
            return json.dumps(written, sort_keys=True) == json.dumps(given, sort_keys=True)
        return False

    def _winner(self, place: Place, order: Sequence[Model], data: dict[str, Any]) -> Model | None:
        """Return the model that Pydantic takes from a union in this order."""
        with suppress(Mismatch):
            return place.model_of(self.instance(place.validator(*order), data, (), is_plain=True))
        return None

    def instance(self, validator: SchemaValidator, data: Any, path: Path, *, is_plain: bool = False) -> Any:
        """Validate data, which holds no instances if it `is_plain`."""
        try:
            if self._is_json and is_plain:
                return validator.validate_json(to_json(data), by_alias=True, by_name=True)
            strict = False if self._is_json else None  # in JSON, even a strict model takes text for a date
            return validator.validate_python(data, strict=strict, by_alias=True, by_name=True)
        except ValidationError as error:
            raise _mismatch(error, path) from error


def _allowed_by_name(place: Place, models: list[Model], record: BranchRecord) -> list[Model]:
    in_full = [model for model in models if record.name in model.names]
    named = in_full or [model for model in models if is_named(record.name, model.names)] or models
    if record.is_chosen or place.has_own_schemas:
        return named
    return [model for model in models if model in named or all(model.says_more(other, record) for other in named)]


def _mismatch(error: ValidationError, path: Path) -> Mismatch:
    """Describe the first fault. Pydantic's own message quotes the input, which may be large or secret."""
    first = error.errors(include_url=False, include_context=False, include_input=False)[0]
    others = f" (and {error.error_count() - 1} more)" if error.error_count() > 1 else ""
    return Mismatch(first["msg"] + others, (*path, *first["loc"]))
