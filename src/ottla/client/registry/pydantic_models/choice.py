"""Decides which model an object is, wherever a union allows several.

Pydantic never sees the name of an Avro branch, and takes the first of the models that fit equally well. It would read
a `Refunded` as a `Paid` with the same fields. So the model is chosen by these rules, before Pydantic builds it:

1. A discriminator decides, or any field that is a `Literal` in each model.
2. Otherwise the name of the record's schema, branch or message decides. If the writer had no choice of type, the name
   also allows a model that declares a field of the record that the named model lacks, or another `Literal` for one.
   So a field whose only type is `Address` may hold a `FullAddress`. A whole record whose name no model has is
   refused, since it may be a new kind of event. In a field, it is never read as a model that names another branch.
3. Otherwise the model that fits best is taken. A `Literal` fits better than a `str`. A tie is refused.

To rank the models, Pydantic tries them on copies of the object. No result of a trial reaches the program.

A single model is no union, so it takes every record that fits, whatever the record's name. In `list[Paid] |
list[Refunded]`, one model is chosen for the whole list.
"""

import json
from collections.abc import Sequence
from contextlib import suppress
from typing import Any, Final

from pydantic_core import PydanticCustomError, PydanticSerializationError, to_json, to_jsonable_python

from ottla.client.registry.pydantic_models.inputs import EditedRecord
from ottla.client.registry.pydantic_models.places import Model, Place
from ottla.common.inputs.wording import shortened
from ottla.common.schemas.named import BranchRecord, is_named

UNDECIDABLE: Final = "union_undecidable"
"""The type of Pydantic's error for an object that the rules give no model."""
_REMEDY: Final = "give each model a Literal field that tells it apart"


class Chooser:
    """Applies the rules to objects that come from JSON, or to Python's values."""

    def __init__(self, *, is_json: bool) -> None:
        self.is_json = is_json

    def choose(self, place: Place, data: dict[str, Any], *, follows_fit: bool) -> list[Model]:
        """Return an object's model, or none to leave the choice to Pydantic.

        Without `follows_fit`, rule 3 only refuses ties and chooses no model. Raises `PydanticCustomError`.
        """
        if place.has_discriminator and place.discriminates(data):
            return []
        models = place.models
        for tag in place.tags:
            if tag in data:
                models = [model for model in models if model.allows_tag(tag, data[tag])]
        if len(models) > 1 and isinstance(data, BranchRecord):
            named = _allowed_by_name(place, models, data)
            models = self._after_edit(place, models, named, data) if isinstance(data, EditedRecord) else named
        if len(models) < 2:
            return models
        best = [] if place.has_discriminator else self._by_fit(place, models, data)
        return best if follows_fit else []  # a tie has been refused either way

    def _after_edit(self, place: Place, models: list[Model], named: list[Model], data: EditedRecord) -> list[Model]:
        """Return the models that remain for a record that a validator has handled.

        They are the `named` ones, unless the validator has made the record fit another model, such as its next version.
        Refuse it if the name is uncertain or overruled, and several models fit equally well.
        """
        if data.is_traced and data == data.original and not place.is_ordered:
            return named
        taken = self._winner(place, None, data)
        if taken is not None and taken not in named and taken is not self._winner(place, models, data.original):
            named = [taken]
        elif data.is_traced:
            return named
        if len(tied := self._best_fits(place, models, data)) > 1:
            problem = f"a validator has rebuilt the record, so {_listed(tied)} may be taken for each other"
            raise PydanticCustomError(UNDECIDABLE, f"{problem}; {_missing_tag(tied, data) or _REMEDY}")
        return named

    def _by_fit(self, place: Place, models: list[Model], data: dict[str, Any]) -> list[Model]:
        """Return the models that an object fits best, or none to leave the choice to Pydantic. Refuse a tie."""
        is_programs_choice = place.is_guarded or place.is_ordered
        if is_programs_choice and not any(model.has_unions for model in place.models):
            return []  # with inner unions, a model that Pydantic only tries could meet a tie
        if place.has_inner_discriminator and (is_programs_choice or place.allows_dict):
            return []  # a trial would not ask that discriminator
        possible = [model for model in models if model.may_fit(data)]
        if len(possible) == 1 and not place.allows_dict:
            return possible
        taken = self._winner(place, None, data)
        if taken is None or is_programs_choice or [model for model in models if model.has_exactly(data)] == [taken]:
            return [taken] if taken else []
        best = self._best_fits(place, models, data)
        if len(best) > 1:
            remedy = _missing_tag(best, data) or f'{_REMEDY}, or set union_mode="left_to_right"'
            raise PydanticCustomError(UNDECIDABLE, f"the value fits {_listed(best)} equally; {remedy}")
        return best

    def _best_fits(self, place: Place, models: Sequence[Model], data: dict[str, Any]) -> list[Model]:
        """Return the model that an object fits best, or all those that tie.

        Pydantic takes the first of equally good models, so trying several orders reveals a tie. Among equals, prefer
        the model with more `Literal` fields, then the one with exactly the object's fields, then the one that changes
        no value.
        """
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
        """Return whether validating an object as this model and dumping it gives the same JSON again.

        For the value 5, that is true of an `int` field but not of a `float` field, which writes 5.0.
        """
        _, instance = self._trial(place, [model], data)
        with suppress(PydanticSerializationError, ValueError):
            written, given = (to_jsonable_python(each, by_alias=True) for each in (instance, data))
            return json.dumps(written, sort_keys=True) == json.dumps(given, sort_keys=True)
        return False

    def _winner(self, place: Place, order: Sequence[Model] | None, data: dict[str, Any]) -> Model | None:
        """Return the model that Pydantic takes from a union in this order. The order None is the declared union."""
        return self._trial(place, order, data)[0]

    def _trial(self, place: Place, order: Sequence[Model] | None, data: dict[str, Any]) -> tuple[Model | None, Any]:
        """Validate a copy of an object, and return the model and its instance. Both are None if nothing fits."""
        validator = place.trial(None if order is None else tuple(order), self.is_json)
        model = instance = None
        with suppress(Exception):  # a validator may need `info.data`, which only the real validation has
            if self.is_json:
                model, instance = validator.validate_json(to_json(data), by_alias=True, by_name=True)
            else:
                model, instance = validator.validate_python(data, by_alias=True, by_name=True)
        return model, instance


def _missing_tag(tied: Sequence[Model], data: dict[str, Any]) -> str | None:
    """Return the remedy for a tie among models that do have a tag, which the record has left out."""
    for key, field in tied[0].fields.items():
        values = [repr(model.literals.get(key)) for model in tied]
        is_tag = all(key in model.literals for model in tied) and len(set(values)) == len(tied)
        if is_tag and data.keys().isdisjoint(field.keys):
            return f"it lacks the field {key!r}, which tells them apart, so have its producer include that field"
    return None


def _listed(models: Sequence[Model]) -> str:
    return " and ".join(model.cls.__name__ for model in models)


def _allowed_by_name(place: Place, models: list[Model], record: BranchRecord) -> list[Model]:
    """Return the models that a record's name allows by rule 2."""
    in_full = [model for model in models if record.name in model.names]
    named = in_full or [model for model in models if is_named(record.name, model.names)]
    if not named:
        return _allowed_without_name(place, models, record)
    if record.is_chosen or place.has_own_schemas:
        return named
    return [model for model in models if model in named or all(model.says_more(other, record) for other in named)]


def _allowed_without_name(place: Place, models: list[Model], record: BranchRecord) -> list[Model]:
    """Return the models that a record may still be, although none has its name. Raise if there is none."""
    has_other_clue = any(not model.literals.keys().isdisjoint(record) for model in models)
    if has_other_clue or place.has_discriminator or place.is_guarded or place.is_ordered or place.allows_dict:
        return models
    unclaimed = [model for model in models if not any(is_named(name, model.names) for name in record.options)]
    if unclaimed and not place.has_own_schemas:
        return unclaimed
    problem = f"the record is named {shortened(record.name)}, unlike {_listed(models)}"
    raise PydanticCustomError(UNDECIDABLE, f"{problem}; add its model, or give one that name, as class name or title")
