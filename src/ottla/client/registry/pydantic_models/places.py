"""Which models may stand at each place in a value, as read from Pydantic's core schema.

The core schema has generics, forward references and aliases resolved, which annotations do not.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Mapping, Sequence
from enum import Enum
from functools import cached_property, partial
from itertools import pairwise
from typing import Any, Final, NamedTuple

from pydantic import BaseModel, RootModel
from pydantic_core import SchemaValidator, core_schema

from ottla.client.registry.pydantic_models.inputs import copied

type Part = Mapping[str, Any]
"""A core schema, or one of those in it."""

_EARLY_VALIDATORS: Final = ("function-before", "function-wrap")
_INNER_KEYS: Final = {"json-or-python": "json_schema", "lax-or-strict": "lax_schema"}


class _Option(NamedTuple):
    """A type that is allowed at a place.

    `part` is its bare schema, and `choice` is that schema with the validators around it. `is_guarded` says whether one
    of the program's validators gets the input first.
    """

    part: Part
    choice: Part
    is_guarded: bool


class ModelField(NamedTuple):
    """A field of a model, dataclass or typed dict.

    `keys` are the names under which a record may have the field, and it is written under the first. `needs_key` says
    whether a record is invalid without one of them, and `is_excluded` whether a record may be written without it.
    """

    attribute: str
    keys: tuple[str, ...]
    schema: Part
    needs_key: bool
    is_excluded: bool
    read_keys: tuple[object, ...]
    """The keys that validation takes: the name, each validation alias, and the first step of each `AliasPath`."""


class Place:
    """The root of a value, a field, or the items of a collection.

    Attributes:
        models: The models and dataclasses that may stand here.
        has_discriminator: Whether a declared discriminator chooses among them.
        is_guarded: Whether one of the program's validators runs first, and so may choose among them.
        has_serializer: Whether one of the program's serializers may decide what is written here.
        has_inner_discriminator: Whether a discriminator chooses among only some of the types, as in `Tagged | dict`.
        allows_dict: Whether an object may also become something other than one of the models.
        is_ordered: Whether the program has asked for the first type that fits, with `union_mode="left_to_right"`.
        has_own_schemas: Whether each of the models may have a schema of its own, as at the root of a union.
    """

    has_own_schemas = False

    def __init__(self, outline: Outline, schemas: Iterable[tuple[Part, bool]]) -> None:
        self._outline = outline
        self._union_parts: list[Part] = []
        self.is_guarded = self.has_serializer = False
        self._options: list[_Option] = []
        for schema, is_guarded in schemas:
            self.is_guarded |= is_guarded
            self._options += self._flattened(schema, schema, is_guarded, ())
        classes = {option.part["cls"]: option for option in self._of_type("model", "dataclass")}
        self.models = [Model(outline, option) for option in classes.values()]
        self.by_class: dict[object, Model] = {model.cls: model for model in self.models}
        self.has_discriminator = {each["type"] for each in self._union_parts} == {"tagged-union"}
        self.is_ordered = any(each.get("mode") == "left_to_right" for each in self._union_parts)
        self.has_inner_discriminator = any(each["type"] == "tagged-union" for each in self._union_parts[1:])
        self.allows_dict = bool(self._of_type("dict", "typed-dict", "any", "function-plain"))
        self._trials: dict[tuple[tuple[Model, ...] | None, bool], SchemaValidator] = {}

    def _flattened(self, part: Part, choice: Part, is_guarded: bool, above: tuple[int, ...]) -> Iterator[_Option]:
        """Yield the types that a part allows, looking through unions, references and validators.

        Also note each union, whether a validator runs before it, and any serializer. `above` has the ids of the
        enclosing parts.
        """
        if id(part) in above:  # an alias that contains itself
            return
        kind, above = part["type"], (*above, id(part))
        self.has_serializer |= is_custom(part.get("serialization", {}).get("function"))
        if kind in ("union", "tagged-union"):
            self._union_parts.append(part)
            self.is_guarded |= is_guarded
            for member in choices_of(part):
                yield from self._flattened(member, member, is_guarded, above)
        elif kind == "definition-ref":
            yield from self._flattened(self._outline.definitions[part["schema_ref"]], choice, is_guarded, above)
        elif kind == "chain":
            for step in part["steps"]:
                yield from self._flattened(step, step, is_guarded, above)
                is_guarded |= step["type"] == "function-plain" and is_custom(step["function"]["function"])
        elif kind == "dataclass" or (kind == "model" and not part.get("root_model")):
            yield _Option(part, choice, is_guarded)
        elif (inner := part.get(_INNER_KEYS.get(kind, "schema"))) is not None:
            choice = choice if kind.startswith("function-") else inner
            yield from self._flattened(inner, choice, is_guarded or runs_first(part), above)
        else:
            yield _Option(part, choice, is_guarded)

    def _of_type(self, *kinds: str) -> list[_Option]:
        return [option for option in self._options if option.part["type"] in kinds]

    def allows_only(self, part: Part) -> bool:
        """Return whether all the types here come from one part."""
        return len(self._options) == len(self._outline.place([(part, False)])._options)

    @property
    def is_all_guarded(self) -> bool:
        """Whether one of the program's validators runs before each type here, even if there is no union."""
        return all(option.is_guarded for option in self._options)

    @cached_property
    def has_typed_dict(self) -> bool:
        return bool(self._of_type("typed-dict"))

    @cached_property
    def field_lists(self) -> list[list[ModelField]]:
        """The fields of each model and typed dict."""
        typed_dicts = [list(fields_of(option.part)) for option in self._of_type("typed-dict")]
        return [*(list(model.fields.values()) for model in self.models), *typed_dicts]

    @cached_property
    def tags(self) -> list[str]:
        """The fields that are a `Literal` in each model and differ, whether or not one is named as discriminator."""
        if len(self.models) < 2:
            return []
        shared = [name for name in self.models[0].literals if all(name in model.literals for model in self.models)]
        return [name for name in shared if any(a.literals[name] != b.literals[name] for a, b in pairwise(self.models))]

    @cached_property
    def is_tagged(self) -> bool:
        """Whether the tags tell any two of the models apart."""
        return all(
            any(all(value not in other.literals[tag] for value in model.literals[tag]) for tag in self.tags)
            for index, model in enumerate(self.models)
            for other in self.models[:index]
        )

    @property
    def requires_tags(self) -> bool:
        """Whether each record must have tags, so that it cannot fit two of the models."""
        fields = [model.fields[tag] for model in self.models for tag in self.tags]
        return self.is_tagged and all(field.schema["type"] == "literal" for field in fields)

    def model_of(self, instance: object) -> Model | None:
        """Return the model of an instance's class, or of its nearest base class."""
        for cls in type(instance).__mro__:
            if cls in self.by_class:
                return self.by_class[cls]
        return None

    def discriminates(self, data: dict[str, Any]) -> bool:
        """Return whether the declared discriminator, and any that is nested in it, finds its tag in an object."""
        union = self._union_parts[0]
        find = union["discriminator"]  # a function, a field's name, or a path for its name and one for its alias
        if callable(find):
            tags = [find(data)]
        else:
            keys = [find] if isinstance(find, str) else [path[0] for path in find]
            tags = [data[key] for key in keys if key in data]
        for tag, choice in union["choices"].items():
            if tag in tags:
                inner = self._outline.place([(choice, False)])
                return not inner.has_discriminator or inner.discriminates(data)
        return False

    def trial(self, order: tuple[Model, ...] | None, is_json: bool) -> SchemaValidator:
        """Return a validator that tries the models in `order`, or the declared union if `order` is None.

        The validator returns a pair: the model that it took (None for any other type) and the validated value. It
        leaves its input unchanged.
        """
        if (order, is_json) not in self._trials:
            declared = [(self.by_class.get(option.part.get("cls")), option.choice) for option in self._options]
            choices: list[Any] = []
            for model, schema in declared if order is None else [(model, model.schema) for model in order]:
                choice: Any = core_schema.no_info_after_validator_function(partial(_pair, model), dict(schema))
                on_copy = core_schema.no_info_before_validator_function(partial(copied, with_instances=True), choice)
                choices.append(on_copy if self._outline.runs_code and not is_json else choice)
            is_ordered = self.is_ordered and order is None
            union = core_schema.union_schema(choices, mode="left_to_right" if is_ordered else "smart")
            definitions: list[Any] = list(self._outline.definitions.values())
            self._trials[order, is_json] = SchemaValidator(core_schema.definitions_schema(union, definitions))
        return self._trials[order, is_json]

    def instances(self, value: Any, *, only_written: bool = False) -> Iterator[tuple[Model, Any]]:
        """Yield the instances of models in a validated value, each with the model that is declared for it.

        `only_written` skips excluded fields, and the contents of a value with a custom serializer. Either may hold a
        cycle, such as a link to the parent, that the record does not have.
        """
        if not self.has_models:
            return
        value = without_root(value)
        if (model := self.model_of(value)) is not None:
            yield model, value
        if not (only_written and self.has_serializer):
            for place, item in self._contents(value, model, only_written):
                yield from place.instances(item, only_written=only_written)

    def _contents(self, value: Any, model: Model | None, only_written: bool) -> Iterator[tuple[Place, Any]]:
        """Yield the fields of a model's instance or the items of a collection, each with its place."""
        if model is not None:
            for key, field in {field.attribute: (key, field) for key, field in model.fields.items()}.values():
                if model.places[key].has_models and not (only_written and field.is_excluded):
                    yield model.places[key], field_value(value, field.attribute)
        elif isinstance(value, dict | frozendict):
            yield from ((self.entry(key), item) for key, item in value.items())
        elif isinstance(value, list | tuple | set | frozenset | deque):
            yield from ((self.item(index), item) for index, item in enumerate(value))

    @cached_property
    def has_models(self) -> bool:
        """Whether a model may stand here, or at any depth inside."""
        return any(place.models for place in self.with_inner_places())

    def item(self, index: int) -> Place:
        """Return the place of a collection's item."""
        return self._items[min(index, len(self._items) - 1)]

    @cached_property
    def _items(self) -> list[Place]:
        """A place for each position of the longest tuple. The last one also stands for all later items."""
        rows = [(schemas, option.is_guarded) for option in self._options if (schemas := _item_schemas(option.part))]
        return [
            self._outline.place([(schemas[min(index, len(schemas) - 1)], is_guarded) for schemas, is_guarded in rows])
            for index in range(max((len(schemas) for schemas, _ in rows), default=1))
        ]

    def entry(self, key: object) -> Place:
        """Return the place of a value in a dict or typed dict."""
        return self._entries.get(key) or self._entries[None]

    @cached_property
    def _entries(self) -> dict[object, Place]:
        """The place of each key that a typed dict declares. The key None stands for all other keys."""
        values = [
            (each.part["values_schema"], each.is_guarded) for each in self._options if "values_schema" in each.part
        ]
        schemas: dict[object, list[tuple[Part, bool]]] = {None: []}
        for part, _, is_guarded in self._of_type("typed-dict"):
            for field in fields_of(part):
                for key in field.keys:
                    schemas.setdefault(key, []).append((field.schema, is_guarded))
        return {key: self._outline.place([*own, *values]) for key, own in schemas.items()}

    @cached_property
    def unions(self) -> list[Place]:
        """The places that allow several models, from this one down."""
        return [place for place in self.with_inner_places() if len(place.models) > 1]

    def with_inner_places(self) -> list[Place]:
        """Return this place, followed by all places inside it at any depth."""
        seen, pending = {self: None}, [self]
        while pending:
            for place in pending.pop()._inner_places():
                if place not in seen:
                    seen[place] = None
                    pending.append(place)
        return list(seen)

    def _inner_places(self) -> Iterator[Place]:
        yield from self._items
        yield from self._entries.values()
        for model in self.models:
            yield from model.places.values()


class Model:
    """A model or dataclass at one place.

    Attributes:
        schema: Its core schema, with its validators.
        fields: Its fields, under each of their keys.
        attributes: The names of its fields in Python.
        sets_extra: Whether its configuration says what becomes of keys that it does not declare.
        is_guarded: Whether one of the program's validators runs before its fields are validated.
    """

    def __init__(self, outline: Outline, option: _Option) -> None:
        part, self.schema, self.is_guarded = option
        self._outline = outline
        self.cls: type = part["cls"]
        self.names = names_of(self.cls)
        self.sets_extra = "extra_fields_behavior" in part.get("config", {})
        self._has_custom_init = bool(part.get("custom_init"))
        while "schema" in part:
            self.is_guarded |= runs_first(part)
            part = part["schema"]
        self.fields = {key: field for field in fields_of(part) for key in field.keys}
        self.attributes = {field.attribute for field in self.fields.values()}
        self._computed = {each.get("alias") or each["property_name"] for each in part.get("computed_fields", ())}

    @cached_property
    def places(self) -> dict[str, Place]:
        """The place of each field, under each of its keys."""
        return {key: self._outline.place([(field.schema, self.is_guarded)]) for key, field in self.fields.items()}

    def place(self, field: Part) -> Place:
        """Return the place of a field of the core schema."""
        return self._outline.place([(field["schema"], self.is_guarded)])

    @cached_property
    def has_unions(self) -> bool:
        """Whether a field is a union of models, or contains one."""
        return any(place.unions for place in self.places.values())

    @cached_property
    def literals(self) -> dict[str, list[Any]]:
        """The values that each `Literal` field allows, under each of its keys."""
        return {
            key: [_stored(value) for option in place._options for value in option.part["expected"]]
            for key, place in self.places.items()
            if place._options and place._options == place._of_type("literal")
        }

    def allows_tag(self, key: str, value: object) -> bool:
        """Return whether the `Literal` field with this key allows a value."""
        return _stored(value) in self.literals[key]

    def may_fit(self, data: dict[str, Any]) -> bool:
        """Return False if an object lacks a required field, and none of the program's code could add it."""
        if self.is_guarded or self._has_custom_init:
            return True
        return not any(field.needs_key and data.keys().isdisjoint(field.keys) for field in self.fields.values())

    def says_more(self, other: Model, keys: Iterable[str]) -> bool:
        """Return whether one of these keys is a field that the other model lacks, or a `Literal` that differs there."""
        return any(
            key not in other.fields or (key in self.literals and self.literals[key] != other.literals.get(key))
            for key in keys
            if key in self.fields
        )

    def unknown_keys(self, keys: Iterable[str]) -> list[str]:
        """Return the keys that validation would silently drop, if the program has left that to Pydantic's default."""
        if self.sets_extra or self.is_guarded or (self._has_custom_init and not is_sqlmodel(self.cls)):
            return []
        known = {key for field in self.fields.values() for key in field.read_keys}
        return [key for key in keys if key not in known and key not in self._computed]

    def has_exactly(self, keys: Iterable[str]) -> bool:
        """Return whether a record has all of the model's fields, and no others."""
        given = {
            self.fields[key].attribute if key in self.fields else None for key in keys if key not in self._computed
        }
        return given == self.attributes


class Outline:
    """All places of one core schema. They are made on demand and shared, because a model may contain itself.

    Places are found by the `id` of their schemas, so a copied or unpickled outline would return wrong ones.

    Attributes:
        class_part: See `class_part_of`.
        may_edit_input: Whether some of the program's code gets the input before Pydantic has validated it.
        runs_code: Whether a validation runs any of the program's code.
        is_tagged: Whether each union has a discriminator or requires tags, so that Pydantic's choice is right.
    """

    def __init__(self, schema: Part, *, is_guarded: bool = False) -> None:
        self.schema = schema
        parts = list(parts_of(schema))
        validators = [part for part in parts if isinstance(part.get("function"), dict)]  # as opposed to serializers
        kinds = {part["type"] for part in validators if is_custom(part["function"]["function"])}
        self.may_edit_input = bool(kinds - {"function-after"}) or any(part.get("custom_init") for part in parts)
        self.runs_code = self.may_edit_input or bool(kinds) or any(part.get("post_init") for part in parts)
        holders = [part for part in parts if part["type"] == "definitions"]
        self.definitions: dict[str, Part] = {each["ref"]: each for part in holders for each in part["definitions"]}
        self._places: dict[tuple[object, ...], Place] = {}
        self.root = self.place([(schema, is_guarded)])
        self.nowhere = self.place([])
        """The place of a value about which the schema says nothing."""
        self.class_part = class_part_of(schema)
        self.is_tagged = all(place.has_discriminator or place.requires_tags for place in self.root.unions)

    @cached_property
    def unreached_unions(self) -> list[Place]:
        """The unions of models that no place leads to, as in a kind of core schema that this module does not know."""
        reached = {id(part) for place in self.root.unions for part in place._union_parts}
        others = [part for part in parts_of(self.schema) if part["type"] == "union" and id(part) not in reached]
        return [place for part in others if len((place := self.place([(part, False)])).models) > 1]

    def place(self, schemas: Sequence[tuple[Part, bool]]) -> Place:
        """Return the place that allows all of these schemas. Each comes with whether a validator runs before it."""
        distinct = {(id(schema), is_guarded): (schema, is_guarded) for schema, is_guarded in schemas}
        key = tuple(sorted(distinct))
        place = self._places.get(key)
        return place or self._places.setdefault(key, Place(self, distinct.values()))


def class_part_of(schema: Part) -> Part:
    """Given a class's `__pydantic_core_schema__`, return the part that makes the instance. Otherwise return `{}`."""
    definitions = {each["ref"]: each for each in schema.get("definitions", ())}
    part = schema
    while part and "cls" not in part:
        part = definitions.pop(part.get("schema_ref"), None) or part.get("schema", {})
    return part if getattr(part.get("cls"), "__pydantic_core_schema__", None) is schema else {}


def names_of(cls: type) -> tuple[str, ...]:
    """Return a model's title, if it has one, and the name of its class."""
    config = getattr(cls, "model_config", None) or getattr(cls, "__pydantic_config__", {})
    title = config.get("title")
    is_inherited = any(title == getattr(base, "model_config", {}).get("title") for base in cls.__bases__)
    return (cls.__name__,) if not title or is_inherited else (title, cls.__name__)


def without_root(value: Any) -> Any:
    """Return what a `RootModel` holds, and any other value as it is."""
    while RootModel in type(value).__mro__:  # `isinstance` is slow for a model
        value = value.root
    return value


def field_value(instance: object, attribute: str) -> Any:
    """Return a field's value, or None if it is missing. Unlike `getattr`, this never makes a SQLModel row reload."""
    return vars(instance).get(attribute) if BaseModel in type(instance).__mro__ else getattr(instance, attribute, None)


def parts_of(schema: object, *, only_written: bool = False) -> Iterator[Part]:
    """Yield a core schema and all those in it. `only_written` skips those that a plain serializer always replaces."""
    if isinstance(schema, list | tuple):
        for item in schema:
            yield from parts_of(item, only_written=only_written)
    elif isinstance(schema, dict):
        is_schema = isinstance(schema.get("type"), str)  # as opposed to a dict of fields
        if is_schema:
            own = schema.get("serialization", {})
            if only_written and own.get("type") == "function-plain" and "json" not in own.get("when_used", ""):
                schema = own
            yield schema
        for key, item in schema.items():
            is_users_data = is_schema and key in ("default", "metadata")
            if not is_users_data:
                yield from parts_of(item, only_written=only_written)


def choices_of(union: Part) -> list[Part]:
    """Return the members of a union, without their tags or labels."""
    choices = union["choices"].values() if union["type"] == "tagged-union" else union["choices"]
    return [each[0] if isinstance(each, tuple) else each for each in choices]


def _pair(model: Model | None, result: Any) -> tuple[Model | None, Any]:
    return model, result


def is_sqlmodel(cls: type) -> bool:
    """SQLModel overrides `__init__` and `model_validate`, but unlike a program's own code it renames no key."""
    return hasattr(cls, "__sqlmodel_relationships__")


def is_custom(function: object) -> bool:
    """Return whether a validator or serializer is the program's. Pydantic uses functions for its own types too."""
    return function is not None and not (getattr(function, "__module__", None) or "").startswith("pydantic.")


def runs_first(part: Part) -> bool:
    """Return whether a part is one of the program's `before` or `wrap` validators."""
    return part["type"] in _EARLY_VALIDATORS and is_custom(part["function"]["function"])


def _item_schemas(part: Part) -> list[Part]:
    """Return the schema of a collection's items, or one schema for each position of a tuple."""
    if part["type"] == "named-tuple":
        return [field["schema"] for field in part["fields"]]
    schemas = part.get("items_schema", [])
    return schemas if isinstance(schemas, list) else [schemas]


def fields_of(part: Part) -> Iterator[ModelField]:
    """Yield the fields that a part declares."""
    fields = part.get("fields", ())
    for name, field in fields.items() if isinstance(fields, dict) else [(each["name"], each) for each in fields]:
        alias = field.get("validation_alias")  # a name, a path, or a list of paths
        paths = [[alias]] if isinstance(alias, str) else [alias, *alias] if alias else []
        aliases = [path[0] for path in paths if isinstance(path, list) and len(path) == 1 and isinstance(path[0], str)]
        needs_key = (
            field["schema"]["type"] != "default" and not isinstance(alias, list) and field.get("init") is not False
        )
        keys = (field.get("serialization_alias") or name, name, *aliases)
        first_steps = [path[0] for path in paths if isinstance(path, list) and isinstance(path[0], str)]
        is_excluded = bool(field.get("serialization_exclude") or field.get("serialization_exclude_if"))
        yield ModelField(name, keys, field["schema"], needs_key, is_excluded, (name, *first_steps))


def _stored(value: object) -> object:
    """Return a `Literal`'s value as a record has it, which for an enum's member is the member's value."""
    return value.value if isinstance(value, Enum) else value
