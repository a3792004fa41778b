"""Derives `schemas.json.gz` from the message definitions that Kafka ships in its jars."""

import json
import re
import zipfile
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import Any

Json = Any
ZERO_UUID = "A" * 22
_GENERATED_CLASS = re.compile(r"(.*/(?:message|metadata|generated)/(\w+))\.class")
_STRING_OR_COMMENT = re.compile(r'("(?:\\.|[^"\\])*")|//.*|/\*(?s:.*?)\*/')


def read_schemas(home: Path, broker_api_keys: set[int]) -> dict[str, Json]:
    """Return the messages by name, without the APIs that only a controller serves."""
    schemas = {}
    for definition, class_name in _definitions(home):
        is_api = definition["type"] in ("request", "response")
        if definition["validVersions"] != "none" and (not is_api or definition["apiKey"] in broker_api_keys):
            schemas[definition["name"]] = _schema(definition, class_name)
    for name, schema in schemas.items():
        if "headerVersions" in schema:  # only the request's definition says so
            request = schemas[re.sub("Response$", "Request", name)]
            schema["latestUnstable"] = request["latestUnstable"]
    return schemas


def versions_in(text: str | None, highest: int) -> set[int]:
    """Return the versions up to `highest` of a range such as `3+`, `0-2` or `none`."""
    if text in (None, "none"):
        return set()
    low, _, high = text.replace("+", f"-{highest}").partition("-")
    return set(range(int(low), min(int(high or low), highest) + 1))


def versions_of(schema: Json) -> range:
    return range(schema["minVersion"], schema["maxVersion"] + 1)


def layout(schema: Json, version: int) -> list[Json] | None:
    """Return the fields of one version, or None if the message lacks that version."""
    return _fields_in(schema["fields"], version) if version in versions_of(schema) else None


def _fields_in(fields: list[Json], version: int) -> list[Json]:
    def applies(field: Json, key: str) -> bool:
        return version in versions_in(field.get(key), version)

    return [
        {
            "name": field["name"],
            "type": field["type"],
            "default": field["default"],
            "is_nullable": applies(field, "nullable"),
            "tag": field["tag"] if applies(field, "tagged") else None,
            "fields": _fields_in(field["fields"], version) if "fields" in field else None,
        }
        for field in fields
        if applies(field, "versions")
    ]


def _definitions(home: Path) -> Iterator[tuple[Json, str]]:
    for path in sorted((home / "libs").glob("kafka*.jar")):
        with zipfile.ZipFile(path) as jar:
            paths = sorted(jar.namelist())
            classes = {
                found[2]: found[1].replace("/", ".") for found in map(_GENERATED_CLASS.fullmatch, paths) if found
            }
            for text in (jar.read(name).decode() for name in paths if name.endswith(".json")):
                definition = json.loads(_STRING_OR_COMMENT.sub(r"\1", text), strict=False)
                yield definition, classes.get(definition["name"] + "Data") or classes.get(definition["name"], "")


def _schema(definition: Json, class_name: str) -> Json:
    versions = versions_in(definition["validVersions"], 32767)
    flexible = versions_in(definition["flexibleVersions"], max(versions)) & versions
    kind, key = definition["type"], definition.get("apiKey")
    schema = {
        "name": definition["name"],
        "key": key,
        "class": class_name,
        "minVersion": min(versions),
        "maxVersion": max(versions),
        "flexibleFrom": min(flexible, default=None),
    }
    if kind == "request":
        schema["latestUnstable"] = definition.get("latestVersionUnstable", False)
        schema["listeners"] = sorted(definition["listeners"])
        schema["headerVersions"] = {str(version): 1 + (version in flexible) for version in sorted(versions)}
    elif kind == "response":
        has_flexible_header = set() if definition["name"] == "ApiVersionsResponse" else flexible
        schema["headerVersions"] = {str(version): int(version in has_flexible_header) for version in sorted(versions)}
    structs = {struct["name"]: struct["fields"] for struct in definition.get("commonStructs", ())}
    return schema | {"fields": _fields(definition["fields"], versions, max(versions), structs)}


def _fields(definitions: Iterable[Json], parent: set[int], highest: int, structs: dict[str, Json]) -> list[Json]:
    fields = []
    for definition in definitions:
        versions = versions_in(definition.get("versions") or definition["taggedVersions"], highest) & parent
        if not versions:
            continue
        name = definition["name"]
        field = {"name": name[0].lower() + name[1:], "type": definition["type"], "versions": _range(versions, highest)}
        for ours, theirs in (("nullable", "nullableVersions"), ("tagged", "taggedVersions")):
            if subset := versions_in(definition.get(theirs), highest) & versions:
                field[ours] = _range(subset, highest)
        if "tagged" in field:
            field["tag"] = int(definition["tag"])
        field["default"] = _default(definition)
        if versions != parent:
            field["ignorable"] = definition.get("ignorable") in (True, "true")
        if definition.get("flexibleVersions") == "none":
            field["notCompact"] = _range({highest}, highest)  # only the request header's client id
        if nested := definition.get("fields") or structs.get(definition["type"].removeprefix("[]")):
            field["fields"] = _fields(nested, versions, highest, structs)
        fields.append(field)
    return fields


def _range(versions: set[int], highest: int) -> str:
    low, high = min(versions), max(versions)
    return f"{low}+" if high == highest else str(low) if low == high else f"{low}-{high}"


def _default(definition: Json) -> Json:
    kind, given = definition["type"], definition.get("default", "")
    if given == "null" or kind == "records":
        return None
    if kind.startswith("[]"):
        return []
    if "int" in kind and kind.islower():
        return int(str(given) or "0", 0)
    simple = {"bool": given in (True, "true"), "string": given, "bytes": "", "uuid": given or ZERO_UUID}
    return float(given or 0) if kind == "float64" else simple.get(kind, {})
