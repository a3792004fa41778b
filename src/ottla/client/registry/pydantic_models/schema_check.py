"""Checks a payload against the JSON Schema of its model.

Pydantic writes an instance without validating it, so an assignment or a subclass can break the schema. The check uses
jsonschema-rs, and runs none of the program's code. That library has no limit on its steps, so it gets only schemas that
the program's own models have generated; a schema from a registry is checked by `ottla.common.schemas`.
"""

import json
import operator
from functools import reduce
from typing import Any

from jsonschema_rs import Draft202012, JsonTextValidator, RegexOptions, ValidationError, ValidationErrorKind

from ottla.common.schemas.json_schema.documents import subschemas
from ottla.common.schemas.mismatch import Mismatch


class SchemaCheck:
    """The check for one schema."""

    def __init__(self, text: str) -> None:
        document = json.loads(text, parse_constant=lambda _: None)  # a default may be NaN
        _adapt(document)
        self._validator = _compiled(document)

    def run(self, payload: bytes) -> None:
        """Raise `Mismatch`, which quotes no value, if a payload breaks the schema.

        Raises `ValueError` for a payload that has a bare NaN, or is nested 128 levels deep.
        """
        try:
            self._validator.validate(payload)
        except ValidationError as error:
            is_union = isinstance(error.kind, ValidationErrorKind.Not)
            problem = "the value fits none of the declared types" if is_union else error.message
            raise Mismatch(problem, tuple(error.instance_path)) from None


def _adapt(node: Any) -> None:
    """Rewrite a schema and those in it, so that it accepts all valid instances, and finds a fault's place quickly."""
    if not isinstance(node, dict):
        return
    for inner in subschemas(node):
        _adapt(inner)
    node.pop("propertyNames", None)  # for the keys of an `IntEnum`, Pydantic demands integers but writes text
    if node.get("type") == "number":
        node.pop("multipleOf", None)  # Pydantic allows for rounding, as in 0.1 + 0.2
    # For a failed `anyOf`, the library collects the faults of all members, which in a tree takes exponential time.
    match node.get("anyOf"):
        case [member, {"type": "null"}]:
            union = {"if": {"type": "null"}, "else": member}
        case [_, _, *_] as members:
            union = {"not": {"not": {"anyOf": members}}}
        case _:
            return
    del node["anyOf"]
    node["allOf"] = [*node.get("allOf", ()), union]


def _compiled(document: Any) -> JsonTextValidator:
    """Compile a schema without the keywords that the library refuses, such as a pattern that looks ahead."""
    patterns = RegexOptions(syntax="engine")  # the linear engine, with the syntax that Pydantic has validated by
    while True:
        try:
            return JsonTextValidator(
                document, Draft202012, offline=True, validate_formats=False, mask="the value", pattern_options=patterns
            )
        except ValidationError as error:
            if error.instance_path:
                *steps, keyword = error.instance_path
                del reduce(operator.getitem, steps, document)[keyword]
            else:  # a handwritten `$ref` leads out of the schema
                document = {}
