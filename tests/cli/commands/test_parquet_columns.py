"""Loading a Parquet export whose columns have been replaced, added or removed."""

from datetime import UTC, date, datetime

import pyarrow as pa
import pytest
from pyarrow import parquet

from tests.cli.harness import Ottla


@pytest.fixture
def ottla(ottla_broker, capsys, monkeypatch, tmp_path):
    monkeypatch.setenv("OTTLA_BOOTSTRAP", ottla_broker.address)
    monkeypatch.chdir(tmp_path)
    return Ottla(capsys, monkeypatch)


@pytest.fixture
def export(ottla, ottla_broker):
    def export(values, *words):
        ottla_broker.create_topic("source")
        for value in values:
            ottla_broker.produce("source", value, key="k", headers=[("h", b"x")])
        assert ottla("export", "source", "out.parquet", *words).code == 0
        return parquet.read_table("out.parquet")

    return export


@pytest.fixture
def load(ottla):
    def load(table, *words):
        parquet.write_table(table, "in.parquet")
        return ottla("produce", "t", "in.parquet", "--input", "parquet", "--quiet", *words)

    return load


def with_column(table, name, cells):
    return table.set_column(table.schema.get_field_index(name), name, pa.array(cells))


def test_an_edited_timestamp_is_read_in_the_unit_of_its_column(export, load, ottla_broker):
    table, day_ms = export([b"tea"]), 86_400_000
    ottla_broker.create_topic("t", configs={"retention.ms": "-1"})
    columns = [
        [datetime(1970, 1, 2, microsecond=999, tzinfo=UTC)],
        [datetime(1970, 1, 2)],
        pa.array([day_ms * 10**6], pa.timestamp("ns", "Europe/Prague")),
        [date(1970, 1, 2)],
        [day_ms],
    ]
    for cells in columns:
        assert load(with_column(table, "_timestamp", cells)).code == 0
    assert [record.timestamp_ms for record in ottla_broker.records("t")] == [day_ms] * len(columns)


def test_headers_that_were_set_to_null_are_left_out(export, load, ottla_broker):
    assert load(with_column(export([b"tea"]), "_headers", [None])) == (0, "", "")
    assert [record.headers for record in ottla_broker.records("t")] == [()]


def test_an_edit_that_leaves_no_value_or_time_is_refused(export, load):
    table = export([b"tea"])
    edits = {"value": table.drop_columns("value"), "_timestamp": with_column(table, "_timestamp", ["noon"])}
    for name, edited in edits.items():
        result = load(edited)
        assert (result.code, f"column {name!r}" in result.err) == (1, True)


def test_a_column_that_was_added_beside_whole_values_is_reported(export, load, ottla_broker):
    result = load(export([b"tea"]).append_column("host", [["a"]]))
    assert (result.code, "not sent: 'host'" in result.err, ottla_broker.records("t")) == (1, True, [])


def test_hashes_that_would_become_fields_are_reported(export, load, ottla_broker):
    table = export([b'{"a":1}'], "--on-error", "column").drop_columns(["_raw", "_raw_key"])
    result = load(table)
    assert result.code == 1
    assert load(table, *result.err.partition("; add ")[2].partition(" (")[0].split()) == (0, "", "")
    assert ottla_broker.records("t")[-1].value == b'{"a":1}'


@pytest.mark.parametrize(
    ("removed", "value"), [(["_raw", "_raw_key"], b'{"a":null}'), (["_raw"], b'{"a":null}'), (["_raw_key"], b"oops")]
)
def test_columns_replace_the_removed_bytes_of_a_row_with_an_error(export, load, ottla_broker, removed, value):
    table = export([b'{"a":1}', b"oops"], "--on-error", "column", "--value-format", "json")
    result = load(table.drop_columns([*removed, *(f"{name}_check" for name in removed)]), "--no-strict")
    assert (result.code, "rows with an _error" in result.err) == (0, True)
    assert [(one.key, one.value) for one in ottla_broker.records("t")] == [(b"k", b'{"a":1}'), (b"k", value)]
