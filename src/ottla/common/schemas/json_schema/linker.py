"""Checks a JSON schema's keywords and builds its graph of nodes."""

from collections.abc import Callable
from typing import Any, Final

from ottla.common.schemas.expansion import Expansion
from ottla.common.schemas.json_schema.documents import Documents, Place
from ottla.common.schemas.json_schema.nodes import Node, Schema, canonical, in_place
from ottla.common.schemas.json_schema.patterns import is_balanced
from ottla.common.schemas.json_text import shown
from ottla.common.schemas.model import InvalidSchema, Source
from ottla.common.schemas.paths import ROOT, path_of

_TYPES: Final = ("null", "boolean", "integer", "number", "string", "array", "object")


def _is_schema(value: Any) -> bool:
    return isinstance(value, dict | bool)


def _is_number(value: Any) -> bool:
    return isinstance(value, int | float) and not isinstance(value, bool)


def _is_names(value: Any) -> bool:
    return isinstance(value, list) and all(isinstance(each, str) for each in value)


def _is_schemas(value: Any) -> bool:
    return isinstance(value, list) and all(map(_is_schema, value))


def _is_types(value: Any) -> bool:
    return all(each in _TYPES for each in value) if isinstance(value, list) and value else value in _TYPES


def _is_map_of(check: Callable[[Any], bool]) -> Callable[[Any], bool]:
    return lambda value: isinstance(value, dict) and all(map(check, value.values()))


_ONE_SCHEMA: Final = (
    *("additionalItems", "contains", "unevaluatedItems", "not", "if", "then", "else"),
    *("additionalProperties", "propertyNames", "unevaluatedProperties"),
)
_SCHEMA_LISTS: Final = ("allOf", "anyOf", "oneOf", "prefixItems")
_SCHEMA_MAPS: Final = ("properties", "patternProperties", "dependentSchemas")
_REFS: Final = ("$ref", "$dynamicRef", "$recursiveRef")
_COUNTS: Final = [limit + what for limit in ("min", "max") for what in ("Length", "Items", "Properties", "Contains")]

# What each keyword's value must be.
_SHAPES: Final[dict[str, tuple[str, Callable[[Any], bool]]]] = {
    **dict.fromkeys(_ONE_SCHEMA, ("a schema", _is_schema)),
    **dict.fromkeys(_SCHEMA_LISTS, ("an array of schemas", _is_schemas)),
    **dict.fromkeys(_SCHEMA_MAPS, ("an object of schemas", _is_map_of(_is_schema))),
    **dict.fromkeys(_REFS, ("a string", lambda value: isinstance(value, str))),
    **dict.fromkeys(_COUNTS, ("a whole number", lambda value: _is_number(value) and value >= 0 and value % 1 == 0)),
    **dict.fromkeys(("minimum", "maximum"), ("a number", _is_number)),
    **dict.fromkeys(("exclusiveMinimum", "exclusiveMaximum"), ("a number", lambda it: isinstance(it, int | float))),
    **dict.fromkeys(("const", "default"), ("any value", lambda _: True)),
    "type": (f"one or more of {', '.join(_TYPES)}", _is_types),
    "enum": ("an array", lambda value: isinstance(value, list)),
    "multipleOf": ("a number above 0", lambda value: _is_number(value) and value > 0),
    "pattern": ("a regular expression", lambda value: isinstance(value, str) and is_balanced(value)),
    "items": ("a schema or an array of schemas", lambda value: _is_schema(value) or _is_schemas(value)),
    "uniqueItems": ("true or false", lambda value: isinstance(value, bool)),
    "required": ("an array of names", _is_names),
    "dependentRequired": ("an object of arrays of names", _is_map_of(_is_names)),
    "dependencies": ("an object of schemas or arrays of names", _is_map_of(lambda it: _is_schema(it) or _is_names(it))),
}

# The draft that introduced a keyword. Earlier drafts ignore it.
_SINCE: Final = {
    **dict.fromkeys(("const", "contains", "propertyNames"), 6),
    **dict.fromkeys(("if", "then", "else"), 7),
    **dict.fromkeys(("dependentRequired", "dependentSchemas", "minContains", "maxContains"), 2019),
    **dict.fromkeys(("unevaluatedItems", "unevaluatedProperties", "$recursiveRef"), 2019),
    **dict.fromkeys(("prefixItems", "$dynamicRef"), 2020),
}


def link(source: Source, *, registered: bool) -> tuple[Any, Schema]:
    """Return a schema's JSON and its graph. A `registered` schema's malformed keywords are ignored."""
    documents = Documents(source)
    return documents.main.content, _Linker(documents, registered).link()


class _Linker:
    def __init__(self, documents: Documents, registered: bool) -> None:
        self._documents = documents
        self._registered = registered
        self._nodes: dict[int, Node] = {}
        # A queue, because a chain of `$ref` can be longer than the stack is deep.
        self._queue: list[tuple[Node, Place, str]] = []

    def link(self) -> Schema:
        root = self._schema(self._documents.main.root, "")
        for node, place, path in self._queue:
            try:
                self._fill(node, place, path)
            except InvalidSchema as error:
                raise InvalidSchema(f"{path or ROOT}: {error}") from None
        expansion = Expansion(in_place, "a cycle of $ref leads back to the same value, not to a property or an item")
        for node, _, path in self._queue:
            try:
                expansion.check(node)
            except InvalidSchema as error:
                raise InvalidSchema(f"{path or ROOT}: {error}") from None
        return root

    def _schema(self, place: Place, path: str) -> Schema:
        content, document, base = place
        if isinstance(content, bool):
            return content
        if not isinstance(content, dict):
            raise InvalidSchema(f"a schema must be an object, true or false, not {shown(content)}")
        node = self._nodes.get(id(content))
        if node is None:
            node = self._nodes[id(content)] = Node()
            self._queue.append((node, Place(content, document, document.bases.get(id(content), base)), path))
        return node

    def _fill(self, node: Node, place: Place, path: str) -> None:
        def child(content: Any, name: str | None = None) -> Schema:
            below = path_of([path, name] if path else [name]) if name else path
            return self._schema(Place(content, place.document, place.base), below)

        if isinstance(format_ := place.content.get("format"), str):
            node.format = format_
        keywords = _modernized(self._keywords(place))
        refs = [(keyword, keywords.pop(keyword)) for keyword in _REFS if keyword in keywords]
        for keyword, value in keywords.items():
            if keyword in _ONE_SCHEMA or keyword == "items":
                node[keyword] = child(value)
            elif keyword in _SCHEMA_LISTS:
                node[keyword] = [child(each) for each in value]
            elif keyword in _SCHEMA_MAPS:
                node[keyword] = {name: child(each, name) for name, each in value.items()}
            else:
                node[keyword] = value
        for keyword, ref in refs:
            target = self._documents.resolve(ref, place, dynamic=keyword != "$ref")
            node.setdefault("allOf", []).append(self._schema(target, path))

    def _keywords(self, place: Place) -> dict[str, Any]:
        """Return the valid keywords that have an effect in the document's draft."""
        content, document, _ = place
        only_ref = "$ref" in content and document.ref_hides_siblings
        keywords = {}
        for keyword, value in content.items():
            if keyword not in _SHAPES or (only_ref and keyword not in ("$ref", "default")):
                continue
            if document.draft is not None and document.draft < _SINCE.get(keyword, 0):
                continue
            expected, is_valid = _SHAPES[keyword]
            if is_valid(value):
                keywords[keyword] = value
            elif not self._registered:
                raise InvalidSchema(f'"{keyword}" must be {expected}, {_fault(value, is_valid)}')
        return keywords


def _fault(value: Any, is_valid: Callable[[Any], bool]) -> str:
    """Name the member at fault if a keyword rightly has an object or an array."""
    if isinstance(value, dict) and is_valid({}):
        for name, member in value.items():
            if not is_valid({name: member}):
                return f"but {shown(name)} is {shown(member)}"
    if isinstance(value, list) and (is_valid([]) or is_valid(["null"])):
        for member in value:
            if not is_valid([member]):
                return f"but it holds {shown(member)}"
    return f"not {shown(value)}"


def _modernized(keywords: dict[str, Any]) -> dict[str, Any]:
    """Rewrite the spellings of earlier drafts, and give `type` and `enum` the form that `Node` describes."""
    if types := keywords.get("type"):
        keywords["type"] = [types] if isinstance(types, str) else list(dict.fromkeys(types))
    if "enum" in keywords:
        keywords["enum"] = {canonical(value): value for value in keywords["enum"]}
    if "const" in keywords:
        value = keywords.pop("const")
        text = canonical(value)
        keywords["enum"] = {text: value} if text in keywords.get("enum", (text,)) else {}
    for exclusive, inclusive in (("exclusiveMinimum", "minimum"), ("exclusiveMaximum", "maximum")):
        if isinstance(keywords.get(exclusive), bool) and keywords.pop(exclusive) and inclusive in keywords:
            keywords[exclusive] = keywords.pop(inclusive)
    additional = keywords.pop("additionalItems", None)
    if isinstance(keywords.get("items"), list):
        keywords["prefixItems"] = keywords.pop("items")
        if additional is not None:
            keywords["items"] = additional
    if dependencies := keywords.pop("dependencies", None):
        for keyword, belongs in (("dependentRequired", _is_names), ("dependentSchemas", _is_schema)):
            if found := {name: each for name, each in dependencies.items() if belongs(each)}:
                keywords[keyword] = found | keywords.get(keyword, {})
    return keywords
