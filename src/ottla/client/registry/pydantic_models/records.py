"""Converts a model's instance to the values that Avro and Protobuf take.

What Pydantic dumps no longer says which class each dict came from. So the dump is walked beside the instance, and
each model's dict becomes a `ModelRecord`, by whose names the encoder finds its branch.
"""

from collections import deque
from collections.abc import Mapping
from dataclasses import is_dataclass
from datetime import date, time, timedelta
from decimal import Decimal
from enum import Enum
from typing import Any, Final

from pydantic import BaseModel
from pydantic_core import PydanticSerializationError, to_jsonable_python

from ottla.client.registry.pydantic_models.inputs import SCALARS
from ottla.client.registry.pydantic_models.places import (
    Model,
    Outline,
    Part,
    Place,
    field_value,
    is_custom,
    names_of,
    parts_of,
    without_root,
)
from ottla.client.registry.pydantic_models.record_checks import SECRETS, masked_secret, merged_keys
from ottla.common.schemas.named import ModelRecord

MAX_EXPONENT: Final = 1000
"""The largest exponent that is written out as digits. `1E+700000000` would take 700 MB, and fits no Avro decimal."""


class RecordMaker:
    """Converts the instances of one model."""

    def __init__(self, model: type[BaseModel], outline: Outline) -> None:
        self._nowhere = outline.nowhere
        serializers = [
            part["serialization"] for part in parts_of(model.__pydantic_core_schema__) if "serialization" in part
        ]
        self._may_reorder = any(is_custom(each.get("function")) for each in serializers)
        self._templates: dict[tuple[Place, type], tuple[Model | None, dict[str, Any]]] = {}

    def convert(self, dumped: Any, source: Any, place: Place) -> Any:
        """Convert what Pydantic has dumped for `source`. Pass None as `source` if the original value is unknown.

        Decimals and UUIDs become text, which both a string and a logical type accept.
        """
        match dumped:
            case dict() | frozendict():
                return self._object(dumped, without_root(source), place)
            case Enum():
                return self.convert(dumped.value, None, place)
            case None | str() | int() | float() | bytes() | date() | time() | timedelta():
                return dumped
            case list() | tuple() | set() | frozenset() | deque():
                pairs = zip(dumped, self._sources(dumped, without_root(source)), strict=True)
                return [self.convert(item, origin, place.item(index)) for index, (item, origin) in enumerate(pairs)]
            case Decimal():
                is_short = dumped.is_finite() and abs(int(dumped.as_tuple().exponent)) <= MAX_EXPONENT
                return f"{dumped:f}" if is_short else str(dumped)
        if isinstance(dumped, SECRETS):
            raise masked_secret(dumped).public()
        try:
            return to_jsonable_python(dumped)  # such as a UUID or a URL
        except PydanticSerializationError:
            return dumped  # the schema refuses it, and names its place

    def _sources(self, dumped: Any, source: Any) -> list[Any]:
        """Return the original of each dumped item, or all None if a custom serializer has sorted or filtered them."""
        if not isinstance(source, list | tuple | deque) or len(source) != len(dumped):
            return [None] * len(dumped)
        if self._may_reorder:
            pairs = zip(dumped, source, strict=True)
            if any(
                isinstance(origin, BaseModel) and origin.model_dump(by_alias=True) != item for item, origin in pairs
            ):
                return [None] * len(dumped)
        return list(source)

    def _object(self, dumped: Mapping[Any, Any], source: Any, place: Place) -> dict[Any, Any]:
        """Convert a dumped dict: to a `ModelRecord` if it has fields, and to a plain dict if it is a map."""
        if (place, type(source)) in self._templates or isinstance(source, BaseModel) or is_dataclass(source):
            return self._record(dumped, source, place)
        entries = source if isinstance(source, dict | frozendict) else {}
        converted = {
            self.convert(key, None, self._nowhere): self.convert(item, entries.get(key), place.entry(key))
            for key, item in dumped.items()
        }
        if len(converted) < len(dumped):
            raise merged_keys().public()
        is_nameless_model = place.has_typed_dict or (source is None and bool(place.models))
        return ModelRecord(converted) if is_nameless_model else converted

    def _record(self, dumped: Mapping[Any, Any], source: Any, place: Place) -> ModelRecord:
        """Convert the dump of a model or dataclass to a `ModelRecord` that has its names."""
        key = place, type(source)
        model, attributes = self._templates.get(key) or self._templates.setdefault(key, _template(source, place))
        record = ModelRecord(dumped)
        vars(record).update(attributes)
        for name, item in dumped.items():
            if type(item) in SCALARS:
                continue
            if model is not None and name in model.fields:
                origin, inner = field_value(source, model.fields[name].attribute), model.places[name]
            else:  # an extra or computed field, or one of a subclass
                origin, inner = getattr(source, str(name), None), self._nowhere
            record[name] = self.convert(item, origin, inner)
        return record


def _template(instance: object, place: Place) -> tuple[Model | None, dict[str, Any]]:
    """Return the model of an instance, and the attributes of its `ModelRecord`."""
    model = place.model_of(instance)
    own = names_of(type(instance))
    others = [other for other in place.models if other is not model]
    rivals = {name for other in others for name in other.names}.difference(own)
    twins = set(rivals)
    if model is not None and not place.has_own_schemas:
        written = [field.keys[0] for field in model.fields.values()]
        twins -= {name for other in others if model.says_more(other, written) for name in other.names}
    tags = {tag: [value for other in others for value in other.literals[tag]] for tag in place.tags}
    names = own if model is None else (*own, *model.names)
    preset = {key for key, field in model.fields.items() if _has_preset(field.schema)} if model else ()
    return model, {"names": names, "rivals": rivals, "twins": twins, "tags": tags, "preset": preset}


def _has_preset(field: Part) -> bool:
    """Return whether a field has a default other than None."""
    return field["type"] == "default" and field.get("default", ...) is not None
