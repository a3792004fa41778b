"""Give an old JSON record the defaults of the fields that its schema lacks, as a consumer's model does."""

from collections.abc import Iterator
from itertools import islice
from typing import Any, NamedTuple

from ottla.common.schemas.json_text import compact, load_value
from ottla.common.schemas.shapes import json_parts
from ottla.toolkit.tables.formats.json_types import MAX_LEAVES

type _Path = tuple[str | None, ...]
"""Names, and None for the items of an array or the members of a map."""


class Default(NamedTuple):
    """A field for the objects at `path`. In a union, only those get it that have its model's `tags` and `required`."""

    path: _Path
    tags: dict[str, Any]
    required: set[str]
    name: str
    value: Any


def added_defaults(own: Any, latest: Any) -> Iterator[Default]:
    """Compare the roots of a record's own schema and the subject's latest one."""
    places: list[tuple[_Path, list[Any], Any]] = [((), [own], latest)]
    for path, nodes, new_node in islice(places, MAX_LEAVES):  # a recursive schema has no end
        old_parts = [part for node in nodes for part in json_parts(node)]
        for part in json_parts(new_node):
            for keyword in part.keys() & {"items", "additionalProperties"}:
                places.append(((*path, None), [old.get(keyword) for old in old_parts], part[keyword]))
            models = [old["properties"] for old in old_parts if "properties" in old]
            tags = {name: tag for name, tag in _tags(part.get("properties", {})) if any(name in one for one in models)}
            models = [one for one in models if all(tags.get(name, tag) == tag for name, tag in _tags(one))]
            required = {name for name in part.get("required", ()) if any(name in one for one in models)}
            for name, node in part.get("properties", {}).items():
                if old_nodes := [one[name] for one in models if name in one]:
                    places.append(((*path, name), old_nodes, node))
                elif models and isinstance(node, dict) and node.get("default") is not None:
                    yield Default(path, tags, required, name, node["default"])


def _tags(properties: dict[str, Any]) -> list[tuple[str, Any]]:
    """Return the fields that allow only one value."""
    choices = {name: node.get("enum", {}) for name, node in properties.items() if isinstance(node, dict)}
    return [(name, value) for name, one in choices.items() if len(one) == 1 for value in one.values()]


def with_defaults(payload: bytes, defaults: list[Default]) -> bytes:
    """Raises `ValueError`."""
    document = load_value(payload.decode("utf-8-sig"))
    for default in defaults:
        for one in _objects_at(document, default.path):
            if default.required <= one.keys() and all(one.get(name, tag) == tag for name, tag in default.tags.items()):
                one.setdefault(default.name, default.value)
    return compact(document).encode(errors="backslashreplace")  # which spells a lone surrogate as JSON does


def _objects_at(document: Any, path: _Path) -> list[dict[str, Any]]:
    values = [document]
    for name in path:
        if name is None:
            containers = [
                one.values() if isinstance(one, dict) else one for one in values if isinstance(one, dict | list)
            ]
            values = [item for one in containers for item in one]
        else:
            values = [one.get(name) for one in values if isinstance(one, dict)]
    return [one for one in values if isinstance(one, dict)]
