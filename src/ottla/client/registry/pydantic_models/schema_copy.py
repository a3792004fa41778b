"""Makes Pydantic build the models that `Chooser` names.

The model's core schema is copied, and each union of models in the copy gets a callable discriminator. A result is
never corrected afterwards, because that would run validators twice: one that negates an amount would undo its work.

Pydantic builds a validator for each class, and gives the enums, aliases and typed dicts in it that class's
configuration. So there is also a copy for each class.
"""

import threading
from collections.abc import Callable
from contextvars import ContextVar
from copy import copy as shallow_copy
from functools import cache
from types import SimpleNamespace
from typing import Any, Final

from pydantic import VERSION
from pydantic_core import PydanticCustomError, SchemaError, SchemaValidator, core_schema, from_json

from ottla.client.registry.pydantic_models.choice import Chooser
from ottla.client.registry.pydantic_models.inputs import copied, edited, keeping_names
from ottla.client.registry.pydantic_models.places import (
    Model,
    Outline,
    Part,
    Place,
    choices_of,
    class_part_of,
    runs_first,
)
from ottla.common.schemas.named import branch_record

_BUILDING: Final = threading.RLock()
TAG_PREFIX: Final = "ottla choice "
"""Begins the tags of the added discriminators, which Pydantic also puts in the path of an error."""
_UNDECIDED, _TIE = f"{TAG_PREFIX}undecided", f"{TAG_PREFIX}tie"
_WRAPPED: Final = ("schema", "json_schema", "python_schema", "lax_schema", "strict_schema")
DOCUMENT: Final[ContextVar[tuple[str | None, bytes]]] = ContextVar("title and payload of the JSON being read")


class UnsupportedPydantic(ImportError):
    """Pydantic's internals are not as this package expects. `DeadLetters` blames no record for an `ImportError`."""

    def __str__(self) -> str:
        return (
            f"with Pydantic {VERSION}, this release of Ottla could read a record as the wrong model of a union; "
            "upgrade Ottla, install Pydantic 2.14, or give each model a Literal field whose value is in every record"
        )


class _TrueInOtherThreads:
    """Marks a class as incomplete for one thread, so that no other thread begins to rebuild it."""

    def __init__(self) -> None:
        self._thread = threading.get_ident()

    def __bool__(self) -> bool:
        return threading.get_ident() != self._thread


class SchemaCopy:
    """Copies the parts of a core schema that lead to a union of models.

    The argument `tag` is the choice that has been made at a place, or None above the place's discriminator.
    """

    def __init__(self, outline: Outline, chooser: Chooser, *, is_for_init: bool = False) -> None:
        self._outline = outline
        self._whole = outline
        """The outline of the whole record. `_outline` is that of the class that is being copied."""
        self._chooser = chooser
        self._is_for_init = is_for_init
        self._is_fallback = False
        """Whether this copy is the second try at `list[A] | list[B]`, in which no item is chosen by its best fit."""
        self._definitions: dict[str, Any] = dict(outline.definitions)
        self._classes: dict[Any, Part] = {}
        """The classes that have been copied, each with its original part."""
        self._owners = {outline.class_part.get("cls")}
        """The classes whose validators are being built. Where one contains itself, it is copied in place."""
        self._own_copies: dict[object, Part] = {}

    def validator(self) -> SchemaValidator:
        """Copy the whole schema, and return its validator."""
        return self._built(self._part(self._whole.schema, self._whole.root), self._whole.class_part.get("config"))

    def _built(self, root: Any, config: Any) -> SchemaValidator:
        """Return the validator of a copied schema. Raise `UnsupportedPydantic` if Pydantic would ignore the copy."""
        schema = core_schema.definitions_schema(root, list(self._definitions.values()))
        # For a complete class, Pydantic would ignore the copy and reuse the class's validator. `_use_prebuilt=False`
        # would also rebuild all other models, and give the enums and aliases that they share the root's configuration.
        with _BUILDING:
            complete = [cls for cls in self._classes if vars(cls).get("__pydantic_complete__")]
            try:
                for cls in complete:
                    cls.__pydantic_complete__ = _TrueInOtherThreads()
                if any(map(_is_reused, self._classes.values())):
                    raise UnsupportedPydantic
                return SchemaValidator(schema, config)
            finally:
                for cls in complete:
                    cls.__pydantic_complete__ = True

    def _part(self, part: Part, place: Place, tag: str | None = None) -> Any:
        """Return the copy of any part, or the part itself if it leads to no union of models."""
        kind = part["type"]
        if kind == "definitions":
            return self._part(part["schema"], place, tag)
        if not place.unions or kind == "json":
            return part
        if kind == "definition-ref":
            return self._definition(self._outline.definitions[part["schema_ref"]], place, tag)
        model = place.by_class.get(part.get("cls")) if kind in ("model", "dataclass") else None
        is_union = kind in ("union", "tagged-union")
        if tag is None and len(place.models) > 1 and (model or is_union):
            return self._discriminated(part, place)
        if model is not None:
            return self._shared(f"{id(part)} {id(model)}", lambda: self._model(part, model, place))
        if part.get("root_model") and self._needs_own_validator(part):
            if place is not self._whole.root and place.allows_only(part):
                return self._own_copy(part["cls"], is_guarded=place.is_all_guarded)
            return self._nested(part, place, tag, self._outline)  # a title or other models affect its choice
        return self._union(part, place, tag) if is_union else self._container(part, place, tag)

    def _needs_own_validator(self, part: Part) -> bool:
        """Return whether a class must be copied separately, to keep its own configuration."""
        return part["cls"] not in self._owners and _is_reused(part)

    def _own_copy(self, cls: Any, *, is_guarded: bool) -> Part:
        """Return a schema that validates a class with a copy of its `__pydantic_core_schema__`, built only once.

        The class's part of the outer schema is not used, since a typed dict there may have another class's
        configuration.
        """
        key = cls, is_guarded, self._is_fallback
        if key not in self._own_copies:
            own = Outline(cls.__pydantic_core_schema__, is_guarded=is_guarded)
            self._own_copies[key] = self._nested(own.class_part, own.root, None, own)
        return self._own_copies[key]

    def _nested(self, part: Part, place: Place, tag: str | None, outline: Outline) -> Part:
        """Build the validator of a class's copy separately, and return a schema that includes it.

        Pydantic includes a finished validator only if it finds it in a class, so a dummy class holds it.
        """
        copy = shallow_copy(self)
        copy._outline, copy._definitions, copy._classes = outline, dict(outline.definitions), {}
        copy._owners = {*self._owners, part["cls"]}
        validator = copy._built(copy._part(part, place, tag), part.get("config"))
        holder = type("Holder", (), {"__pydantic_complete__": True, "__pydantic_validator__": validator})
        return core_schema.model_schema(holder, core_schema.invalid_schema())

    def _definition(self, part: Part, place: Place, tag: str | None) -> Any:
        """Copy the part to which a reference points."""
        inner = part
        while inner["type"].startswith("function-") and "schema" in inner:
            inner = inner["schema"]
        if inner.get("cls") in place.by_class:  # a model is shared anyway, and Pydantic limits nested references
            return self._part(part, place, tag)
        return self._shared(f"{id(part)} {id(place)} {tag}", lambda: self._part(part, place, tag))

    def _shared(self, name: str, make: Callable[[], Part]) -> Part:
        """Return a reference to the copy that `make` returns. It is made only once, since a part may contain itself."""
        name += " fallback" * self._is_fallback
        if name not in self._definitions:
            self._definitions[name] = None
            self._definitions[name] = {**make(), "ref": name}
        return core_schema.definition_reference_schema(name)

    def _discriminated(self, part: Part, place: Place) -> Any:
        """Return a tagged union whose discriminator asks `Chooser`.

        It has a choice for each model, one that leaves the decision to Pydantic, and one that refuses the object.
        """
        if self._whole.is_tagged and not place.has_discriminator:
            return self._part(part, place, _UNDECIDED)
        chooser = self._chooser
        has_title = chooser.is_json and place is self._whole.root
        own_tags = self._tags_in(part)  # in `list[A] | list[B]`, the part has only one of the place's models
        follows_fit = not self._is_fallback or len(own_tags) == len(place.models)

        def choose(data: Any) -> list[Model]:
            return chooser.choose(place, _titled(data, place) if has_title else data, follows_fit=follows_fit)

        def discriminator(data: Any) -> str:
            try:
                tags = [_tag(model) for model in choose(data)] if isinstance(data, dict) else []
            except PydanticCustomError:
                return _TIE  # this choice raises the error again, in a validator, where Pydantic adds its path
            return next((tag for tag in tags if tag in own_tags), tags[0]) if tags else _UNDECIDED

        choices = {tag: self._part(part, place, tag) for tag in (_UNDECIDED, *own_tags)}
        choices[_TIE] = core_schema.no_info_plain_validator_function(choose)
        message = "Input should be of the same model as the other items"  # of `list[A] | list[B]`
        return core_schema.tagged_union_schema(
            choices, discriminator, custom_error_type="other_model", custom_error_message=message
        )

    def _tags_in(self, part: Part) -> list[str]:
        """Return the tags of the models that a part allows."""
        return [_tag(model) for model in self._outline.place([(part, False)]).models]

    def _union(self, part: Part, place: Place, tag: str | None) -> Any:
        """Copy a union. If `tag` names a model, keep only the members that allow that model."""
        if tag not in (None, _UNDECIDED):
            chosen = {id(each): self._part(each, place, tag) for each in choices_of(part) if tag in self._tags_in(each)}
            return core_schema.union_schema(list(chosen.values()), mode=part.get("mode"))
        if part["type"] == "tagged-union":
            return {**part, "choices": {key: self._part(each, place, tag) for key, each in part["choices"].items()}}
        union = {**part, "choices": [self._alternative(each, place, tag) for each in choices_of(part)]}
        if self._is_fallback or sum(map(self._is_collection_of_models, choices_of(part))) < 2:
            return union
        # If the items of `list[A] | list[B]` fit different models best, Pydantic chooses for the whole list.
        fallback = shallow_copy(self)
        fallback._is_fallback = True
        attempts: list[Any] = [(union, _UNDECIDED), (fallback._union(part, place, tag), _UNDECIDED)]
        return core_schema.union_schema(attempts, mode="left_to_right")

    def _is_collection_of_models(self, part: Part) -> bool:
        own, *inner = self._outline.place([(part, False)]).with_inner_places()
        return not own.models and any(place.models for place in inner)

    def _alternative(self, part: Part, place: Place, tag: str | None) -> tuple[Part, str]:
        """Return a choice that Pydantic will try, with a label that is left out of an error's path."""
        copy = self._part(part, place, tag)
        shares_input = place.is_guarded or self._is_for_init or not self._chooser.is_json
        if shares_input and self._outline.may_edit_input:
            copy = core_schema.no_info_before_validator_function(copied, copy)
        return copy, _UNDECIDED

    def _container(self, part: Part, place: Place, tag: str | None) -> Part:
        """Copy a collection or a wrapper, such as a list, a default or a validator, with the parts inside it."""
        copy = self._with_names(part)
        for key, inner in part.items():
            if key in _WRAPPED and isinstance(inner, dict):
                copy[key] = self._part(inner, place, tag)
            elif key == "steps":
                copy[key] = [self._part(step, place, tag if tag in self._tags_in(step) else None) for step in inner]
            elif key == "values_schema":
                copy[key] = self._part(inner, place.entry(None))
            elif key == "items_schema" and isinstance(inner, dict):
                copy[key] = self._part(inner, place.item(-1))
            elif key == "items_schema":
                copy[key] = [self._part(item, place.item(index)) for index, item in enumerate(inner)]
            elif key == "fields" and isinstance(inner, dict):  # of a typed dict
                copy[key] = {name: self._field(field, place.entry(name)) for name, field in inner.items()}
            elif key == "fields":  # of a named tuple
                copy[key] = [self._field(field, place.item(index)) for index, field in enumerate(inner)]
        if part.get("root_model"):
            self._classes[part["cls"]] = part
        return copy

    def _model(self, part: Part, model: Model, place: Place) -> Part:
        """Copy a model or dataclass if its fields contain a union of models."""
        if not model.has_unions:
            return part
        if part.get("custom_init") and not (self._is_for_init and place is self._whole.root):
            return core_schema.no_info_wrap_validator_function(self._initializer(model.cls), dict(part))
        if self._needs_own_validator(part):
            return self._own_copy(model.cls, is_guarded=model.is_guarded)
        self._classes[model.cls] = part
        return self._fields(part, model)

    def _fields(self, part: Part, model: Model) -> Part:
        """Copy a model's fields, and the validators around them."""
        if "schema" in part:
            return self._with_names(part) | {"schema": self._fields(part["schema"], model)}
        fields = part["fields"]
        if isinstance(fields, dict):
            return {**part, "fields": {name: self._field(each, model.place(each)) for name, each in fields.items()}}
        return {**part, "fields": [self._field(each, model.place(each)) for each in fields]}

    def _field(self, field: Part, place: Place) -> Part:
        return {**field, "schema": self._part(field["schema"], place)}

    def _with_names(self, part: Part) -> dict[str, Any]:
        """Return a shallow copy of a part. A `before` or `wrap` validator is made to keep the records' names."""
        if self._chooser.is_json or not runs_first(part):
            return dict(part)
        function = keeping_names(part["function"]["function"], is_wrap=part["type"] == "function-wrap")
        return {**part, "function": part["function"] | {"function": function}}

    def _initializer(self, cls: Any) -> Callable[..., Any]:
        """Return a `wrap` validator that calls a model's own `__init__`, and has `super().__init__` use the copy."""
        own = cache(
            lambda: SchemaCopy(Outline(cls.__pydantic_core_schema__), self._chooser, is_for_init=True).validator()
        )

        def initialize(data: dict[str, Any], validate: Callable[..., Any]) -> Any:
            instance = cls.__new__(cls)
            vars(instance)["__pydantic_validator__"] = SimpleNamespace(validate_python=validate)
            instance.__init__(**data)  # replaces the instance's attributes
            return instance

        build = keeping_names(initialize, is_wrap=True)
        return lambda data, handler: build(data, own().validate_python) if isinstance(data, dict) else handler(data)


def _is_reused(part: Part) -> bool:
    """Return whether Pydantic uses a class's own validator inside another. If so, it ignores the schema's fields."""
    try:
        SchemaValidator(core_schema.list_schema({**part, "schema": core_schema.invalid_schema()}))
    except SchemaError:
        return False
    return bool(class_part_of(part["cls"].__pydantic_core_schema__))


def _tag(model: Model) -> str:
    """Return the tag under which an added discriminator lists a model."""
    return f"{TAG_PREFIX}{id(model.cls)}"


def _titled(data: dict[str, Any], root: Place) -> dict[str, Any]:
    """Return the root object of the JSON being read, named by its schema's title if there is one."""
    title, payload = DOCUMENT.get()
    original = from_json(payload) if root.is_guarded else data
    if not title or not isinstance(original, dict):
        return data
    record = branch_record(title, original)
    return edited(data, record) if root.is_guarded else record


def is_decision(step: str | int) -> bool:
    """Return whether a step of an error's path leads to a chosen model or a tie, and not to a type that was tried."""
    return str(step).startswith(TAG_PREFIX) and step != _UNDECIDED
