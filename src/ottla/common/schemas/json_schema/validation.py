"""Validates a value with the jsonschema library, in a bounded number of steps.

The keywords defined here replace those that the library checks by backtracking, in quadratic time, inexactly or
without naming the field. `items` and `allOf` are replaced for speed alone: the library makes a new validator whenever
it descends into a subschema, which costs more than the checks, whereas each `Node` keeps its validator.
"""

import operator
from collections.abc import Callable, Iterable, Iterator
from contextvars import ContextVar
from typing import Any, Final

from jsonschema import Draft202012Validator, ValidationError, validators
from jsonschema.exceptions import best_match

from ottla.common.inputs.wording import shortened
from ottla.common.schemas.json_schema.formats import ConvertedText
from ottla.common.schemas.json_schema.nodes import Node, Schema, canonical, is_multiple
from ottla.common.schemas.json_schema.patterns import UnsupportedPattern, matches
from ottla.common.schemas.json_text import Number, exact, shown
from ottla.common.schemas.limits import MAX_EXPANSION
from ottla.common.schemas.mismatch import Mismatch
from ottla.common.schemas.model import InvalidValue

type _Errors = Iterator[ValidationError]
type _Keyword = Callable[[Any, Any, Any, Any], Iterable[ValidationError] | None]

_STEPS_PER_BYTE: Final = 4
_TYPES: Final = {type(None): "null", bool: "boolean", int: "integer", Number: "number", str: "string"}
_steps_left: Final[ContextVar[int]] = ContextVar("steps_left")


def validate(schema: Schema, value: Any, size: int) -> None:
    """Raise `InvalidValue` unless `value`, whose JSON has `size` bytes, matches `schema`."""
    token = _steps_left.set(MAX_EXPANSION + _STEPS_PER_BYTE * size)
    try:
        first = next(_validator_of(schema).iter_errors(value), None)
    except UnsupportedPattern as error:
        raise InvalidValue(f"the value cannot be validated: {error}") from None
    except RecursionError:
        raise InvalidValue("the value is nested too deeply to be validated against this schema") from None
    finally:
        _steps_left.reset(token)
    if first is not None:
        cause = best_match([first]) or first
        raise Mismatch(shortened(cause.message, 200), tuple(cause.absolute_path)).public()


def _validator_of(schema: Schema) -> Any:
    if isinstance(schema, bool):
        return _BOOLEAN_VALIDATORS[schema]
    if not hasattr(schema, "validator"):
        schema.validator = _Validator(schema)
    return schema.validator


def _spend(steps: int) -> None:
    left = _steps_left.get() - steps
    if left < 0:
        raise InvalidValue("validating the value against this schema takes too many steps")
    _steps_left.set(left)


def _metered(keyword: _Keyword) -> Callable[[Any, Any, Any, Any], _Errors]:
    def check(validator: Any, argument: Any, instance: Any, schema: Any) -> _Errors:
        size = len(instance) if isinstance(instance, dict | list) else 0
        if keyword is not _enum and isinstance(argument, dict | list):
            size += len(argument)
        _spend(1 + size // 16)
        for error in keyword(validator, argument, instance, schema) or ():
            _spend(1 + len(error.message) // 100)  # messages quote the value
            yield error

    return check


def _key(value: Any) -> str:
    text = canonical(value)
    _spend(len(text) // 16)
    return text


def _enum(validator: Any, allowed: dict[str, Any], instance: Any, schema: Node) -> _Errors:
    if _key(instance) not in allowed:
        _spend(len(allowed) // 100)
        options = ", ".join(text[:60] for text in list(allowed)[:20])
        yield ValidationError(f"expected one of {shortened(options)}, got {shown(instance)}")


def _unique_items(validator: Any, unique: bool, instance: Any, schema: Node) -> _Errors:
    if unique and isinstance(instance, list) and len(set(map(_key, instance))) < len(instance):
        yield ValidationError("the array has duplicate items")


def _multiple_of(validator: Any, divisor: float, instance: Any, schema: Node) -> _Errors:
    if validator.is_type(instance, "number") and not is_multiple(instance, divisor):
        yield ValidationError(f"{shown(instance)} is not a multiple of {shown(divisor)}")


def _bound(holds: Callable[[Any, Any], bool], fault: str) -> _Keyword:
    def check(validator: Any, limit: float, instance: Any, schema: Node) -> _Errors:
        if validator.is_type(instance, "number") and not holds(exact(instance), exact(limit)):
            yield ValidationError(f"{shown(instance)} is {fault} of {shown(limit)}")

    return check


def _pattern(validator: Any, pattern: str, instance: Any, schema: Node) -> _Errors:
    if isinstance(instance, str) and not matches(pattern, instance, _spend):
        yield ValidationError(f"{shown(instance)} does not match {shown(pattern)}")


def _format(validator: Any, name: str, instance: Any, schema: Node) -> _Errors:
    if isinstance(instance, ConvertedText) and not instance.fits(name):
        advice = "; a time needs a zone" * (name in ("date-time", "time"))
        yield ValidationError(f"the value becomes {shown(instance)}, which lacks the format {shown(name)}{advice}")


def _all_of(validator: Any, subschemas: list[Schema], instance: Any, schema: Node) -> _Errors:
    for subschema in subschemas:
        yield from _validator_of(subschema).iter_errors(instance)


def _items(validator: Any, subschema: Schema, instance: Any, schema: Node) -> _Errors:
    if subschema is False:  # the library's message counts the extra items
        yield from Draft202012Validator.VALIDATORS["items"](validator, subschema, instance, schema)
    elif isinstance(instance, list):
        item_validator = _validator_of(subschema)
        for index in range(len(schema.get("prefixItems", ())), len(instance)):
            for error in item_validator.iter_errors(instance[index]):
                error.path.appendleft(index)
                yield error


def _properties(validator: Any, properties: dict[str, Schema], instance: Any, schema: Node) -> _Errors:
    for name, subschema in properties.items() if isinstance(instance, dict) else ():
        if name in instance:
            yield from _descend(subschema, instance, [name])


def _pattern_properties(validator: Any, patterns: dict[str, Schema], instance: Any, schema: Node) -> _Errors:
    for name in instance if isinstance(instance, dict) else ():
        for pattern, subschema in patterns.items():
            if matches(pattern, name, _spend):
                yield from _descend(subschema, instance, [name])


def _additional_properties(validator: Any, subschema: Schema, instance: Any, schema: Node) -> _Errors:
    if isinstance(instance, dict):
        yield from _descend(subschema, instance, [name for name in instance if not _declares(schema, name)])


def _unevaluated_properties(validator: Any, subschema: Schema, instance: Any, schema: Node) -> _Errors:
    if not isinstance(instance, dict):
        return
    names = list(instance)
    for node in _applied(instance, schema):
        if "additionalProperties" in node or ("unevaluatedProperties" in node and node is not schema):
            return
        names = [name for name in names if not _declares(node, name)]
    yield from _descend(subschema, instance, names)


def _unevaluated_items(validator: Any, subschema: Schema, instance: Any, schema: Node) -> _Errors:
    if not isinstance(instance, list):
        return
    indexes = list(range(len(instance)))
    for node in _applied(instance, schema):
        if "items" in node or ("unevaluatedItems" in node and node is not schema):
            return
        prefix, contained = len(node.get("prefixItems", ())), node.get("contains", False)
        indexes = [at for at in indexes if at >= prefix and not _accepts(contained, instance[at])]
    yield from _descend(subschema, instance, indexes)


def _descend(subschema: Schema, instance: Any, steps: Iterable[str | int]) -> _Errors:
    for step in steps:
        if subschema is False:
            yield ValidationError("the schema does not allow this field", path=[step])
        elif not _is_plainly_valid(subschema, instance[step]):
            for error in _validator_of(subschema).iter_errors(instance[step]):
                error.path.appendleft(step)
                yield error


def _is_plainly_valid(schema: Schema, value: Any) -> bool:
    """Most properties only have a type, which is checked faster without a validator."""
    return not isinstance(schema, bool) and len(schema) == 1 and _TYPES.get(type(value)) in schema.get("type", ())


def _declares(node: Node, name: str) -> bool:
    patterns = node.get("patternProperties", ())
    return name in node.get("properties", ()) or any(matches(pattern, name, _spend) for pattern in patterns)


def _accepts(schema: Schema, instance: Any) -> bool:
    if isinstance(schema, bool):
        return schema
    return next(_validator_of(schema).iter_errors(instance), None) is None


def _applied(instance: Any, schema: Schema) -> Iterator[Node]:
    """Yield `schema` and those of its subschemas that count as having evaluated `instance`."""
    if isinstance(schema, bool):
        return
    _spend(1 + len(instance) // 4)
    yield schema
    applied = list(schema.get("allOf", ()))
    alternatives = (*schema.get("anyOf", ()), *schema.get("oneOf", ()))
    applied += [each for each in alternatives if _accepts(each, instance)]
    if "if" in schema:
        holds = _accepts(schema["if"], instance)
        applied += [schema["if"], schema.get("then", True)] if holds else [schema.get("else", True)]
    if isinstance(instance, dict):
        applied += [each for name, each in schema.get("dependentSchemas", {}).items() if name in instance]
    for each in applied:
        yield from _applied(instance, each)


def _keywords_of(node: Any) -> Iterable[tuple[str, Any]]:
    return [*node.items(), ("format", node.format)] if hasattr(node, "format") else node.items()


_KEYWORDS: Final[dict[str, _Keyword]] = {
    **Draft202012Validator.VALIDATORS,
    "additionalProperties": _additional_properties,
    "allOf": _all_of,
    "enum": _enum,
    "exclusiveMaximum": _bound(operator.lt, "greater than or equal to the maximum"),
    "exclusiveMinimum": _bound(operator.gt, "less than or equal to the minimum"),
    "format": _format,
    "items": _items,
    "maximum": _bound(operator.le, "greater than the maximum"),
    "minimum": _bound(operator.ge, "less than the minimum"),
    "multipleOf": _multiple_of,
    "pattern": _pattern,
    "patternProperties": _pattern_properties,
    "properties": _properties,
    "unevaluatedItems": _unevaluated_items,
    "unevaluatedProperties": _unevaluated_properties,
    "uniqueItems": _unique_items,
}
_Validator: Final[Any] = validators.create(
    Draft202012Validator.META_SCHEMA,
    {name: _metered(keyword) for name, keyword in _KEYWORDS.items()},
    type_checker=Draft202012Validator.TYPE_CHECKER,
    applicable_validators=_keywords_of,
)
_BOOLEAN_VALIDATORS: Final = {schema: _Validator(schema) for schema in (True, False)}
