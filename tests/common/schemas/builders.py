"""Short ways to write Avro and JSON schemas in tests."""

import json

from ottla.common.schemas.model import SchemaType, Source
from ottla.common.schemas.parsing import parse


def source(kind, document, references=None):
    """`references` maps names to sources, or to documents of the same format."""
    named = [(name, it if isinstance(it, Source) else source(kind, it)) for name, it in (references or {}).items()]
    return Source(SchemaType(kind), json.dumps(document), tuple(named))


def avro(document, references=None, **options):
    return parse(source("AVRO", document, references), **options)


def json_schema(document, references=None, **options):
    return parse(source("JSON", document, references), **options)


def record(name="R", /, **fields):
    """A field is given as its type, or as a pair of its type and its default."""
    described = [
        {"name": key, "type": it[0], "default": it[1]} if isinstance(it, tuple) else {"name": key, "type": it}
        for key, it in fields.items()
    ]
    return {"type": "record", "name": name, "fields": described}


def array(items):
    return {"type": "array", "items": items}


def rules(reader, writer, **options):
    return [(each.path, each.rule) for each in reader.incompatibilities(writer, **options)]
