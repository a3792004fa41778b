"""Avro and JSON Schema against what Confluent's registry stored and decided."""

import json
from pathlib import Path

import pytest

from ottla.common.schemas.model import InvalidSchema, SchemaType, Source
from ottla.common.schemas.parsing import parse
from ottla.common.schemas.wire import guid_of

RECORDED = json.loads((Path(__file__).parents[2] / "golden/schemas/compatibility.json").read_text())
FORMATS = [SchemaType.AVRO, SchemaType.JSON]


@pytest.mark.parametrize("kind", FORMATS)
def test_schemas_are_stored_with_the_recorded_text_and_guid(kind):
    for text, stored in zip(RECORDED[kind]["schemas"], RECORDED[kind]["stored"], strict=True):
        if stored is None:
            with pytest.raises(InvalidSchema):
                parse(Source(kind, text))
        else:
            printed = parse(Source(kind, text)).printed()
            assert {"schema": printed, "guid": guid_of(printed)} == stored


@pytest.mark.parametrize("kind", FORMATS)
def test_verdicts_are_the_recorded_ones(kind):
    cases = RECORDED[kind]
    schemas = {
        index: parse(Source(kind, text)) for index, text in enumerate(cases["schemas"]) if cases["stored"][index]
    }
    recorded = {
        (old, new): verdict == "1"
        for old, row in enumerate(cases["backward"])
        for new, verdict in enumerate(row)
        if verdict != "?"
    }
    ours = {(old, new): not schemas[new].incompatibilities(schemas[old]) for old, new in recorded}
    assert len(recorded) > 900
    assert [pair for pair in recorded if ours[pair] != recorded[pair]] == []
