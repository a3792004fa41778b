"""Builds a record's instance: with Pydantic alone if no model has to be chosen, and otherwise with a `SchemaCopy`."""

from collections.abc import Callable
from typing import Any, Final

from pydantic import ValidationError
from pydantic_core import SchemaValidator, core_schema

from ottla.client.registry.pydantic_models.assumptions import check_assumptions
from ottla.client.registry.pydantic_models.choice import Chooser
from ottla.client.registry.pydantic_models.inputs import copied
from ottla.client.registry.pydantic_models.places import (
    Outline,
)
from ottla.client.registry.pydantic_models.schema_copy import (
    DOCUMENT,
    TAG_PREFIX,
    SchemaCopy,
    UnsupportedPydantic,
    is_decision,
)
from ottla.common.inputs.doubts import Doubts
from ottla.common.schemas.mismatch import Mismatch
from ottla.common.schemas.model import InvalidValue

_JSON_TYPE_ERRORS: Final = ("bool_type", "int_type", "float_type", "string_type")


class ModelValidator:
    """Makes instances of a model, or of a union of models. Its methods raise `InvalidValue`."""

    def __init__(self, label: str, outline: Outline, validator: Any, *, is_writing: bool) -> None:
        self._label = label
        self._root = outline.root
        self._plain = validator
        self._is_writing = is_writing
        self.has_unions = bool(self._root.unions)
        self._tries_plain = not self.has_unions or (outline.is_tagged and not outline.may_edit_input)
        self._outline = outline
        self._doubts = Doubts()
        self._copies: dict[bool, SchemaValidator] = {}
        unions = (*self._root.unions, *outline.unreached_unions)
        self._has_tags = all(place.has_discriminator or place.is_tagged for place in unions)
        if not (is_writing or self._has_tags):
            check_assumptions(outline)  # fail at startup, instead of at each record

    def _choosing(self, *, is_json: bool) -> SchemaValidator:
        """Return the validator that asks `Chooser` at each union. It is built on first use."""
        if is_json not in self._copies:
            chooser = Chooser(is_json=is_json)
            try:
                check_assumptions(self._outline)
                self._copies[is_json] = SchemaCopy(self._outline, chooser).validator()
            except UnsupportedPydantic:
                if not self._has_tags:
                    raise
                by_tags = core_schema.no_info_after_validator_function(self._require_tags, dict(self._outline.schema))
                self._copies[is_json] = SchemaValidator(by_tags)
        return self._copies[is_json]

    def _require_tags(self, value: Any) -> Any:
        """Return what Pydantic alone has built. Raise `UnsupportedPydantic` if the record left out a model's tag."""
        tags = {model: place.tags for place in self._root.unions for model in place.models}
        for model, instance in self._root.instances(value):
            given = getattr(instance, "model_fields_set", ())
            fields = [model.fields[tag] for tag in tags.get(model, ())]
            if not all(field.needs_key or field.attribute in given for field in fields):
                raise UnsupportedPydantic
        return value

    def from_json(self, payload: bytes, title: str | None = None) -> Any:
        """Read JSON whose schema has this title."""
        if self._tries_plain:
            try:
                return self._plain.validate_json(payload, by_alias=True, by_name=True)
            except ValidationError as error:
                self._raise_unless_tag_is_missing(error)
        token = DOCUMENT.set((title, payload))
        try:
            return self._with_chosen_models(payload, is_json=True)
        finally:
            DOCUMENT.reset(token)

    def from_python(self, data: Any, validate: Callable[..., Any] | None = None) -> Any:
        """Read Python's values, with a model's own `validate` if given. A record with a name is a `BranchRecord`."""
        if self._is_writing and not self._tries_plain:
            data = copied(data)  # a trial would use up an iterator
        if self._tries_plain or (validate is not None and self._pydantic_agrees(data)):
            try:
                return (validate or self._plain.validate_python)(data, by_alias=True, by_name=True)
            except ValidationError as error:
                self._raise_unless_tag_is_missing(error)
        return self._with_chosen_models(data, is_json=False)

    def _pydantic_agrees(self, data: Any) -> bool:
        """Return whether Pydantic alone chooses the same models as `Chooser`.

        Only then may an overridden `model_validate` be called, because it never asks `Chooser`.
        """
        try:
            plain = self._plain.validate_python(copied(data, with_instances=True), by_alias=True, by_name=True)
        except Exception:  # the data may be in a form that only `validate` takes
            return True
        chosen = self.from_python(copied(data, with_instances=True))
        first, second = ([model for model, _ in self._root.instances(each)] for each in (plain, chosen))
        return first == second

    def _raise_unless_tag_is_missing(self, error: ValidationError) -> None:
        """Raise Pydantic's error as `InvalidValue`, unless a tag was not found: the record's name may replace it."""
        if not any(each["type"].startswith("union_tag") for each in error.errors(include_input=False)):
            raise _mismatch(error).public(self._label) from error

    def _with_chosen_models(self, data: Any, *, is_json: bool) -> Any:
        """Validate with the copy of the schema. If Pydantic alone refuses the record too, report Pydantic's error."""

        def validate(validator: SchemaValidator, strict: bool | None = None) -> Any:
            if is_json:
                return validator.validate_json(data, strict=strict, by_alias=True, by_name=True)
            given = copied(data) if self._outline.may_edit_input else data
            return validator.validate_python(given, by_alias=True, by_name=True)

        try:
            try:
                return validate(self._choosing(is_json=is_json))
            except ValidationError as error:
                validate(self._plain)
                if not (is_json and self._outline.may_edit_input and _lacks_only_python_types(error)):
                    raise
            instance = validate(self._choosing(is_json=True), strict=False)
            self._doubts.report(
                f"a {self._label} is read without strict mode, because Pydantic refuses JSON's form of a type such as "
                "a date after a `before` or `wrap` validator; set strict=False on such fields"
            )
            return instance
        except ValidationError as error:
            raise _mismatch(error).public(self._label) from error
        except RecursionError:
            raise InvalidValue(f"the {self._label} is nested too deeply") from None


def _lacks_only_python_types(error: ValidationError) -> bool:
    """Return whether each fault asks for a type that JSON does not have, such as a date or a tuple."""
    kinds = {fault["type"] for fault in error.errors(include_input=False)}
    return all(kind.endswith(("_type", "is_instance_of")) for kind in kinds) and kinds.isdisjoint(_JSON_TYPE_ERRORS)


def _mismatch(error: ValidationError) -> Mismatch:
    """Describe one fault without quoting the input, which may be large or secret.

    It is the first of the faults whose paths pass through the most decisions of `Chooser`.
    """
    faults = error.errors(include_url=False, include_context=False, include_input=False)
    first = max(faults, key=lambda fault: sum(map(is_decision, fault["loc"])))
    others = f" (and {len(faults) - 1} more)" if len(faults) > 1 else ""
    return Mismatch(first["msg"] + others, tuple(step for step in first["loc"] if not str(step).startswith(TAG_PREFIX)))
