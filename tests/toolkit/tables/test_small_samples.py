"""With `on_error="column"`, a valid record that differs from the sample is no error."""

import pyarrow as pa
import pytest

from tests.toolkit.tables.harness import hidden


@pytest.mark.parametrize("options", [{}, {"infer_types": True}, {"columns": ["a"]}])
def test_a_fraction_outside_the_sample_keeps_its_value(options, caplog):
    rows = hidden(["corrupt", "1.5"], "1", '{"a": %s}').table(keeps_errors=True, **options).to_arrow()
    assert (rows["a"].to_pylist()[9:12], rows["_error"].null_count, caplog.messages) == ([1, None, 1.5], 21, [])


@pytest.mark.parametrize(("value", "total"), [('{"a": 1.5}', 21.5), ('{"new": 1}', 20)])
def test_a_query_counts_the_records_outside_the_sample(ask, warned, value, total):
    rows = ask(hidden([value], '{"a": 1}'), "select sum(a), count(_error) from t", keeps_errors=True)
    assert (rows, warned) == ([[total, 0]], [])


def test_bytes_among_text_are_kept():
    assert hidden(["\xff"], "a word").table(keeps_errors=True).to_arrow()["value"][10].as_py() == b"\xff"


@pytest.mark.parametrize(
    ("value", "options"),
    [
        ("{corrupt", {}),
        ("7", {}),
        ('{"a": 1.5}', {"types": {"a": pa.int64()}}),
        ('{"a": 1.5}', {"schema": pa.struct({"a": pa.int64()})}),
    ],
)
def test_a_record_that_no_sample_would_help_is_an_error(value, options, caplog):
    assert hidden([value], '{"a": 1}').table(keeps_errors=True, **options).to_arrow()["_error"].null_count == 20
    assert not caplog.messages


def test_the_search_for_types_ends_on_runs_of_numbers_and_objects():
    objects = [f'{{"name{number}": 1}}' for number in range(30)]
    assert hidden(objects, "1").table(keeps_errors=True).to_arrow().num_rows == 50
