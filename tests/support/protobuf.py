"""Protobuf schemas for tests."""

from ottla.common.schemas.model import SchemaType, Source
from ottla.common.schemas.protobuf.schema import parse

PROTO2 = 'syntax = "proto2"; '
PROTO3 = 'syntax = "proto3"; '
EDITION = 'edition = "2023"; '


def source(text, references=None):
    """`references` maps import names to texts or sources."""
    given = (references or {}).items()
    return Source(SchemaType.PROTOBUF, text, tuple((n, source(r) if isinstance(r, str) else r) for n, r in given))


def schema(text, references=None):
    return parse(source(text, references))
