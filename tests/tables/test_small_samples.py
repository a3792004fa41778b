"""With `on_error="column"`, a valid record that differs from the sample draws a warning."""

from copy import deepcopy

import pyarrow as pa
import pytest

from tests.tables.harness import hidden


@pytest.mark.parametrize("options", [{}, {"infer_types": True}, {"columns": ["a"]}])
@pytest.mark.parametrize("shape", ['{"a": %s}', '{"a": [%s]}', '{"a": %s, "open": null}'])
def test_a_fraction_outside_the_sample_draws_one_warning(shape, options, caplog):
    table = hidden(["corrupt", *["1.5"] * 15], "1", shape).table(keeps_errors=True, **options)
    first, second = table.to_arrow(), table.to_arrow()
    assert first == second
    assert first["_error"].null_count == 20
    (message,) = caplog.messages
    assert "t-0 at offset 11 is valid" in message
    assert "got 1.5); --sample all" in message


@pytest.mark.parametrize("value", ['{"a": 1.5}', '{"new": 1}'])
def test_a_strict_query_warns_and_still_answers(ask, warned, value):
    assert ask(hidden([value], '{"a": 1}'), "select sum(a) from t", keeps_errors=True) == [[20]]
    assert ["--sample all" in message for message in warned] == [True]


def test_a_copy_of_a_table_reads_and_warns(caplog):
    table = deepcopy(hidden(['{"a": 1.5}'], '{"a": 1}').table(keeps_errors=True))
    assert table.to_arrow()["a"].null_count == len(caplog.messages) == 1


def test_bytes_among_text_draw_the_warning(caplog):
    rows = hidden(["\xff"], "a word").table(keeps_errors=True).to_arrow()
    assert rows["value"].null_count == len(caplog.messages) == 1


@pytest.mark.parametrize(
    ("value", "options"),
    [
        ("{corrupt", {}),
        ("7", {}),
        ('{"a": 1.5}', {"types": {"a": pa.int64()}}),
        ('{"a": 1.5}', {"schema": pa.struct({"a": pa.int64()})}),
    ],
)
def test_a_record_that_no_sample_would_help_draws_no_warning(value, options, caplog):
    assert hidden([value], '{"a": 1}').table(keeps_errors=True, **options).to_arrow()["_error"].null_count == 20
    assert not caplog.messages


def test_the_search_for_types_ends_on_runs_of_numbers_and_objects():
    objects = [f'{{"name{number}": 1}}' for number in range(30)]
    assert hidden(objects, "1").table(keeps_errors=True).to_arrow().num_rows == 50
