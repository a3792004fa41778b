"""Whole columns of cells give the same values and bytes as single cells do."""

import json

import pytest
from hypothesis import given
from hypothesis import strategies as st

from ottla.common.schemas.avro.schema import parse
from ottla.common.schemas.model import ABSENT, InvalidValue, SchemaType, Source
from ottla.common.schemas.shapes import Kind, Shape
from ottla.toolkit.loading.cells import CellReader, Numbers

TYPES = ["int", "long", "float", "double", "string", "boolean", {"type": "int", "logicalType": "date"}]
TYPES += [["null", one] for one in TYPES] + [["string", "null"], ["long", "double"]]
EDGES = [2**31, -(2**31) - 1, 2**63, -(2**63), 10**400, "\ud800", None, ABSENT, True]
COLUMNS = st.one_of(
    st.lists(one | st.sampled_from(EDGES), min_size=1, max_size=4) | st.lists(one, min_size=1, max_size=4)
    for one in (st.integers(-(2**63), 2**63), st.integers(-200, 200), st.floats(), st.text(max_size=70))
)


def record_schema(kind):
    fields = [{"name": "a", "type": kind}, {"name": "b", "type": "string", "default": "x"}]
    return parse(Source(SchemaType.AVRO, json.dumps({"type": "record", "name": "Row", "fields": fields})))


@given(st.sampled_from(TYPES), COLUMNS)
def test_columns_are_encoded_like_their_records_or_left_to_them(kind, values):
    schema = record_schema(kind)
    try:
        expected = [schema.encode({} if value is ABSENT else {"a": value}, from_json=True) for value in values]
    except InvalidValue:
        expected = None
    assert schema.encode_columns({"a": values}) == expected


@pytest.mark.parametrize("kinds", [Kind.INTEGER, Kind.NUMBER | Kind.NULL])
@given(
    cells=st.lists(st.text("0123456789.-,e ", min_size=1, max_size=6) | st.floats().map(str), max_size=2),
    numbers=st.builds(Numbers, st.sampled_from([None, ".", ","]), st.sampled_from(",;")),
)
def test_a_plain_column_has_the_values_of_its_cells(kinds, cells, numbers):
    reader = CellReader(Shape(kinds), numbers)
    plain = reader.plain_column(cells)
    assert plain is None or repr(plain) == repr([reader.convert(cell) for cell in cells])
