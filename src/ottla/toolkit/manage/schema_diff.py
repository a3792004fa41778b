"""Differences between the texts of two schemas, for the command line and the console."""

import json
from difflib import unified_diff

from ottla.client.registry.model import Schema
from ottla.common.schemas.json_text import load
from ottla.common.schemas.model import InvalidSchema, SchemaType


def readable_text(schema: Schema) -> str:
    """Return a schema's text with one item per line. A registry stores JSON as a single line."""
    if schema.type is not SchemaType.PROTOBUF:
        try:
            return json.dumps(load(schema.text), indent=2, ensure_ascii=False)
        except InvalidSchema:  # also one that is nested so deeply that its indentation would take gigabytes
            pass
    return schema.text.replace("\r\n", "\n").strip("\n")


def diff_lines(old: Schema, new: Schema, context: int = 3) -> list[str]:
    """Return a unified diff without its file names, or nothing if the texts and references are the same.

    Each line starts with `@@`, `+`, `-` or a space. `context` is the number of unchanged lines around a change.
    """
    has_new_type = old.type is not new.type
    return list(unified_diff(_lines(old, has_new_type), _lines(new, has_new_type), n=context, lineterm=""))[2:]


def _lines(schema: Schema, with_type: bool) -> list[str]:
    return [
        *([f"// type {schema.type}"] if with_type else []),
        *(f"// reference {each.name} = {each.subject}:{each.version}" for each in schema.references),
        *readable_text(schema).split("\n"),
    ]
