"""A file of properties may also serve other programs, so none of their names may count as a misspelling."""

import json
from pathlib import Path

import pytest

from ottla.toolkit.manage.misspellings import meant_property

NAMES = json.loads((Path(__file__).parents[2] / "golden/client_properties.json").read_text())


@pytest.mark.parametrize("program", NAMES)
def test_no_property_of_another_program_is_a_misspelling(program):
    assert [name for name in NAMES[program] if meant_property(name)] == []


@pytest.mark.parametrize(
    ("prefix", "program"),
    [("admin.", "java"), ("main.consumer.", "java"), ("admin.override.", "java"), ("key.converter.", "serializers")],
)
def test_nor_is_one_that_streams_or_connect_passes_to_a_client(prefix, program):
    assert [name for name in NAMES[program] if meant_property(prefix + name)] == []


def test_a_mistake_in_the_first_word_is_no_prefix():
    assert meant_property("shema.registry.ssl.key.location") == "schema.registry.ssl.key.location"
