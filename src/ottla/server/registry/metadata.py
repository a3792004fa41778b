"""A schema's `metadata`: tags by field path, properties, and the names of sensitive properties."""

import json
from typing import Any

from ottla.server.registry.model import Json, Version


def normalized(metadata: Any) -> Json:
    """Return metadata as Confluent stores it: sorted, and without empty parts. Raises `ValueError`."""
    parts = _object(metadata, "metadata")
    tags, properties = (sorted(_object(parts.get(name), f"metadata.{name}").items()) for name in ("tags", "properties"))
    known = {
        "tags": {path: _names(names, "each entry of metadata.tags") for path, names in tags},
        "properties": {name: _text(value) for name, value in properties},
        "sensitive": _names(parts.get("sensitive"), "metadata.sensitive"),
    }
    for name, value in parts.items():
        if value and name not in known:
            raise ValueError(f"metadata has the unknown field {name[:100]!r}; expected {', '.join(known)}")
    return {name: value for name, value in known.items() if value}


def of(version: Version) -> Json:
    """Return a version's normalized metadata. Another registry may have stored it in any form."""
    try:
        return normalized(version.others.get("metadata"))
    except ValueError:
        return {}


def hashed_text(metadata: Any) -> str:
    """Return what metadata adds to a GUID. Raises `ValueError`."""
    metadata = normalized(metadata)
    tags = (path + "".join(names) for path, names in metadata.get("tags", {}).items())
    properties = (name + value for name, value in metadata.get("properties", {}).items())
    return "".join((*tags, *properties, *metadata.get("sensitive", ())))


def _object(value: Any, what: str) -> Json:
    if not isinstance(value, dict | None):
        raise ValueError(f"{what} must be an object")
    return value or {}


def _names(value: Any, what: str) -> list[str]:
    if not isinstance(value, list | None) or not all(isinstance(each, str) for each in value or ()):
        raise ValueError(f"{what} must be an array of strings")
    return sorted(set(value or ()))


def _text(value: Any) -> str:
    if not isinstance(value, str | int):
        raise ValueError("each entry of metadata.properties must be a string")
    return value if isinstance(value, str) else json.dumps(value)
