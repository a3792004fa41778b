"""Recognizes the instances that need none of the checks in `record_checks.py` and `schema_check.py`.

Those checks walk each instance and parse its JSON again, which takes longer than writing it. But nearly all instances
are *plain*: each field is there, has exactly its declared type, and is within its bounds. What that means for a model
is worked out once, and compiled to a function. For a model with the field `count: int = Field(gt=0)`, it amounts to:

    def is_plain(value):
        return type(value) is Line and type(count := value.__dict__["count"]) is int and count > 0

The function never refuses a record. If it returns False, the full checks decide, so it must return False in any doubt.
It always does so for a model that uses anything which this module does not know, such as a custom serializer.

Two core schemas are read side by side. A `part` of the model's schema says what Pydantic writes for a value, and a
`rule` of `SchemaCheck` says what the JSON Schema allows there. They can differ, as under `WithJsonSchema`.
"""

from collections.abc import Callable
from contextlib import suppress
from datetime import date, datetime, time
from decimal import Decimal
from math import isfinite
from typing import Any, Final
from uuid import UUID

from ottla.client.registry.pydantic_models.places import Part, choices_of, fields_of, parts_of

_WRAPPERS: Final = ("definitions", "default", "function-before", "function-after", "function-wrap")
"""The parts that are written like the schema in them."""
_WRITTEN_AS_TEXT: Final = {"date": date, "datetime": datetime, "time": time, "decimal": Decimal, "uuid": UUID}
_MAX_DEPTH: Final = 8
"""How deep a plain value of type `Any` may be. The limit also ends the search in a cycle."""
_LIMITS: Final = {
    "ge": "{} >= {}",
    "gt": "{} > {}",
    "le": "{} <= {}",
    "lt": "{} < {}",
    "min_length": "len({}) >= {}",
    "max_length": "len({}) <= {}",
}


class _Unknown(Exception):
    """Only the full checks can tell whether a part's values follow a rule."""


def plainness_test(schema: Part, rules: Part) -> Callable[[Any], bool]:
    """Return a function that says whether an instance is plain, given its model's schema and that of `SchemaCheck`."""
    try:
        return _Compiler(schema, rules).test()
    except _Unknown:
        return lambda _: False


class _Compiler:
    """Writes the functions for one model. Their source holds no text of the program's, which they get as constants."""

    def __init__(self, schema: Part, rules: Part) -> None:
        self._parts = {each["ref"]: each for part in parts_of(schema) for each in part.get("definitions", ())}
        self._rules = {each["ref"]: each for each in rules.get("definitions", ())}
        self._globals: dict[str, Any] = {"isfinite": isfinite, "is_plain_json": _is_plain_json}
        self._schema, self._root_rule = schema, rules
        self._model_tests: dict[tuple[int, int], str | None] = {}
        """The name of the function for a model and a rule. It is None until that function is complete."""
        self._open_references: set[str] = set()
        """The definitions whose conditions are being written."""

    def test(self) -> Callable[[Any], bool]:
        """Return the function for the whole model. Raises `_Unknown`."""
        name = self._condition("value", self._schema, self._root_rule).removesuffix("(value)")
        if name not in self._globals:  # the condition is no call, so the class has a core schema of its own making
            raise _Unknown
        test: Callable[[Any], bool] = self._globals[name]
        return test

    def _function(self, statements: list[str]) -> str:
        """Compile a function of `value` that returns True unless one of the statements returns, and return its name."""
        body = "".join(f"    {statement}\n" for statement in [*statements, "return True"])
        exec(f"def test(value):\n{body}", self._globals)
        return self._constant(self._globals.pop("test"))

    def _condition(self, variable: str, part: Part, rule: Part) -> str:
        """Return an expression that is true only if the variable's value is plain. Raises `_Unknown`."""
        kind = part["type"]
        if "serialization" in part:
            raise _Unknown
        if kind in _WRAPPERS:
            return self._condition(variable, part["schema"], rule)
        if kind == "definition-ref":
            return self._follow_reference(variable, part["schema_ref"], rule)
        match rule["type"]:
            case "definitions":
                return self._condition(variable, part, rule["schema"])
            case "definition-ref":
                return self._condition(variable, part, self._rules[rule["schema_ref"]])
            case "nullable" if kind == "nullable":
                return f"({variable} is None or {self._condition(variable, part['schema'], rule['schema'])})"
            case "union" | "tagged-union":
                for choice in choices_of(rule):  # following one of them is enough
                    with suppress(_Unknown):
                        return self._condition(variable, part, choice)
            case "typed-dict" if kind == "model":
                return f"{self._model_test(part, rule)}({variable})"
            case "literal" if kind in ("literal", "enum"):
                return self._one_of(variable, part, rule["expected"])
            case "str" if kind in _WRITTEN_AS_TEXT and len(rule) == 1:
                return f"type({variable}) is {self._constant(_WRITTEN_AS_TEXT[kind])}"
            case same if same == kind:
                return " and ".join([self._has_type(variable, part, rule), *self._limits(variable, rule)])
        raise _Unknown

    def _follow_reference(self, variable: str, reference: str, rule: Part) -> str:
        """Return the condition for a definition. Raises `_Unknown` if it contains itself, as a tree's type does."""
        if reference in self._open_references:
            raise _Unknown
        self._open_references.add(reference)
        try:
            return self._condition(variable, self._parts[reference], rule)
        finally:
            self._open_references.remove(reference)

    def _has_type(self, variable: str, part: Part, rule: Part) -> str:
        """Return the condition for a scalar or a collection, without its limits."""
        kind = part["type"]
        if kind == "float":
            return f"type({variable}) is float and isfinite({variable})"
        if kind == "any":
            return f"is_plain_json({variable})"
        if kind in ("bool", "int", "str"):
            return f"type({variable}) is {kind}"
        if kind == "list" and "items_schema" in part:
            are_plain = self._items_test(part["items_schema"], rule["items_schema"])
            return f"type({variable}) is list and {are_plain}({variable})"
        if kind == "dict" and part.get("keys_schema", {}).get("type") == "str" and "values_schema" in part:
            are_text = self._items_test(part["keys_schema"], {"type": "str"})
            are_plain = self._items_test(part["values_schema"], rule["values_schema"])
            return f"type({variable}) is dict and {are_text}({variable}) and {are_plain}({variable}.values())"
        raise _Unknown

    def _limits(self, variable: str, rule: Part) -> list[str]:
        """Return a condition for each of a rule's bounds."""
        keywords = [key for key in rule if key not in ("type", "ref", "items_schema", "values_schema")]
        if rule["type"] == "int" and rule.get("multiple_of") == 1:
            keywords.remove("multiple_of")
        if not all(keyword in _LIMITS for keyword in keywords):
            raise _Unknown
        return [_LIMITS[keyword].format(variable, self._constant(rule[keyword])) for keyword in keywords]

    def _one_of(self, variable: str, part: Part, allowed: list[Any]) -> str:
        """Return the condition for an enum or a `Literal`."""
        if part["type"] == "enum":
            is_member = f"type({variable}) is {self._constant(part['cls'])}"
            values = {"expected": [member.value for member in part["members"]], "type": "literal"}
            return f"{is_member} and {self._one_of(f'{variable}._value_', values, allowed)}"
        types = {type(value) for value in part["expected"]}
        if types not in ({str}, {int}) or not all(value in allowed for value in part["expected"]):
            raise _Unknown
        return f"type({variable}) is {types.pop().__name__} and {variable} in {self._constant(set(part['expected']))}"

    def _items_test(self, part: Part, rule: Part) -> str:
        """Return the name of a function that says whether all items of a collection are plain."""
        loop = ["for item in value:", f"    if not ({self._condition('item', part, rule)}): return False"]
        return self._function(loop)

    def _model_test(self, part: Part, rule: Part) -> str:
        """Return the name of a function that says whether a value is a plain instance of a model."""
        key = id(part), id(rule)
        if key not in self._model_tests:
            self._model_tests[key] = None
            self._model_tests[key] = self._function(self._model_statements(part, rule))
        if (name := self._model_tests[key]) is None:  # the model contains itself, or has raised before
            raise _Unknown
        return name

    def _model_statements(self, part: Part, rule: Part) -> list[str]:
        """Return the statements that test the class of `value`, and each field that is written."""
        body = _fields_part(part)
        fields = [field for field in fields_of(body) if not field.is_excluded]
        if sorted(field.keys[0] for field in fields) != sorted(rule["fields"]):
            raise _Unknown
        statements = [f"if type(value) is not {self._constant(part['cls'])}: return False", "fields = value.__dict__"]
        statements += ["try:", "    pass"]  # a model may have no fields
        for field in fields:
            is_plain = self._condition("field", field.schema, rule["fields"][field.keys[0]]["schema"])
            statements.append(f"    field = fields[{self._constant(field.attribute)}]")
            statements.append(f"    if not ({is_plain}): return False")
        return [*statements, "except KeyError: return False"]

    def _constant(self, value: object) -> str:
        """Return a name under which the functions see a value."""
        name = f"constant_{len(self._globals)}"
        self._globals[name] = value
        return name


def _is_plain_json(value: Any, depth: int = 0) -> bool:
    """Return whether a value of type `Any` consists only of JSON's own types."""
    kind = type(value)
    if kind is str or kind is int or kind is bool or value is None:
        return True
    if kind is float:
        return isfinite(value)
    if kind is dict and depth < _MAX_DEPTH:
        return all(type(key) is str and _is_plain_json(item, depth + 1) for key, item in value.items())
    return kind is list and depth < _MAX_DEPTH and all(_is_plain_json(item, depth + 1) for item in value)


def _fields_part(model: Part) -> Part:
    """Return the part that lists a model's fields. Raise `_Unknown` unless just those are written, in the usual way."""
    body: Part = model["schema"]
    while body["type"] in _WRAPPERS and "serialization" not in body:
        body = body["schema"]
    if body["type"] != "model-fields" or "serialization" in body or body.get("computed_fields"):
        raise _Unknown
    config = model.get("config", {})
    if config.get("extra_fields_behavior") == "allow" or any(option.startswith("ser_json") for option in config):
        raise _Unknown
    if any(field.get("serialization_exclude_if") for field in body["fields"].values()):
        raise _Unknown
    return body
