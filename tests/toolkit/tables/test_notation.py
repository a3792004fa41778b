"""The user says how strings spell numbers and times, unless only one notation reads them."""

import json
import re
import shlex
from datetime import UTC, date, datetime, time
from decimal import Decimal

import pyarrow as pa
import pytest

from ottla.tables import RecordMismatch, TableError
from ottla.toolkit.tables.notation import Notation, checked_formats
from tests.toolkit.tables.harness import Topic, columns, hidden


def topic_of(texts):
    return Topic([json.dumps({"x": text}) for text in texts], keys=texts)


def suggested(message):
    """Return the notation of each choice in a message."""
    choices = [re.findall(r"--(decimal-mark|time-format) ('[^']*')", one) for one in re.split(" or (?=--)", message)]
    return [
        Notation(
            next((shlex.split(value)[0] for option, value in choice if option == "decimal-mark"), None),
            tuple(shlex.split(value)[0] for option, value in choice if option == "time-format"),
        )
        for choice in choices
    ]


def formats(*texts):
    return Notation(time_formats=texts)


SPELLINGS = [
    (["9,9", "44,6", "", "100"], Notation(","), 100),
    (["1.234,50", "−99,95"], Notation(","), 1234.5),
    (["1,234.50", "99.95", "NA"], Notation("."), 1234.5),
    (["999", "1,234,567"], Notation("."), 1234567),
    (["Jan 1 2000", "Feb 1 1999"], formats("%b %d %Y"), date(2000, 1, 1)),
    (["May 1, 2000", "June 12, 2000"], formats("%B %d, %Y"), date(2000, 6, 12)),
    (["01-Jan-25", "31-DEC-24"], formats("%d-%b-%y"), date(2025, 1, 1)),
    (["12/25/25", "1/13/26"], formats("%m/%d/%y"), date(2026, 1, 13)),
    (["12/25/2025 8:26", "1/13/2026 9:05"], formats("%m/%d/%Y %H:%M"), datetime(2026, 1, 13, 9, 5)),
    (["1/2/2026 1:05:09 PM", "13/1/2026 9:05:00 AM"], formats("%d/%m/%Y %I:%M:%S %p"), datetime(2026, 2, 1, 13, 5, 9)),
    (["25.12.2025 08:26", "2.1.2026"], formats("%d.%m.%Y %H:%M", "%d.%m.%Y"), datetime(2026, 1, 2)),
    (["10/Oct/2000:13:55:36 +0200"], formats("%d/%b/%Y:%H:%M:%S %z"), datetime(2000, 10, 10, 11, 55, 36, tzinfo=UTC)),
    (["Mon, 04 May 2026 12:00:00 GMT"], formats("%a, %d %b %Y %H:%M:%S GMT"), datetime(2026, 5, 4, 12)),
    (["2026-05-04 12:00:00,25"], formats("%Y-%m-%d %H:%M:%S,%f"), datetime(2026, 5, 4, 12, 0, 0, 250_000)),
    (["9:05 AM", "1:00 PM"], formats("%I:%M %p"), time(13)),
]


@pytest.mark.slow
@pytest.mark.parametrize(("texts", "notation", "greatest"), SPELLINGS, ids=[one[0][0] for one in SPELLINGS])
def test_a_query_uses_the_only_notation_unless_it_must_guess_the_century(ask, warned, texts, notation, greatest):
    topic = topic_of(texts)
    right = ask(topic, "select max(x) from t", notation=notation)
    is_guess = "%y" in str(notation)
    assert ask(topic, "select max(x) from t") == ([[max(texts)]] if is_guess else right)
    assert list(map(suggested, warned)) == ([[notation]] if is_guess else [])
    assert ask(topic, "select x from t") == [[text] for text in texts]
    rows = topic.table(infer_types=True, notation=notation).to_arrow()
    for name in ("x", "_key"):
        assert max(rows[name].drop_null().to_pylist()) == greatest
    if not isinstance(greatest, time):
        kinds = {name: rows[name].type for name in ("x", "_key")}
        assert topic.table(types=kinds, notation=notation).to_arrow() == rows


@pytest.mark.parametrize(
    ("texts", "notations"),
    [
        (["1,234", "5"], [Notation("."), Notation(",")]),
        (["1.234", "25"], [Notation("."), Notation(",")]),
        (["04/05/2026 8:00"], [formats("%d/%m/%Y %H:%M"), formats("%m/%d/%Y %H:%M")]),
    ],
)
def test_ambiguous_values_get_a_choice(ask, warned, texts, notations):
    ask(topic_of(texts), "from t order by x")
    assert (list(map(suggested, warned)), "is ambiguous" in warned[0]) == ([notations], True)


@pytest.mark.parametrize(("late", "usual", "greatest"), [("1,234.5", "1,234", "1234.5"), ("9,5", "3", "9.5")])
def test_the_notation_fits_the_values_outside_the_sample_too(ask, warned, late, usual, greatest):
    topic = hidden([f'"{late}"'], f'"{usual}"', '{"x": %s}')
    assert (ask(topic, "select max(x) from t"), warned) == ([[Decimal(greatest)]], [])


def test_each_field_has_its_own_notation(ask, warned):
    topic = columns(a=["9,5", "1.000,25"], b=["1,000.5", "2"], zip=["27001.0", "98001.0"])
    assert (ask(topic, "select sum(a), sum(b) from t"), warned) == ([[1009.75, 1002.5]], [])
    assert (ask(topic, "select sum(a) from t where zip = 98001", notation=Notation(",")), warned) == ([[1000.25]], [])


@pytest.mark.parametrize("constant", ["2025-03-14 01:20", "3/14/2025 1:20"])
def test_a_time_in_another_notation_is_found_in_either_spelling(ask, warned, constant):
    topic = topic_of(["3/14/2025 1:20", "12/2/2024 9:05"])
    assert (ask(topic, f"select _offset from t where x = '{constant}'"), warned) == ([[0]], [])


@pytest.mark.parametrize(
    ("texts", "time_format"),
    [(["10/2019", "9/2019"], "%m/%Y"), (["Oct-19", "Sep-19"], "%b-%y"), (["1-Jan-20", "2-Dec-19"], "%d-%b-%y")],
)
def test_months_and_short_dates_are_not_ordered_as_text(ask, warned, texts, time_format):
    query = "select _offset from t order by x desc limit 1"
    ask(topic_of([*texts, "TBD"]), query)
    assert list(map(suggested, warned)) == [[formats(time_format)]]
    ask(topic_of(texts), query)
    assert list(map(suggested, warned)) == [[formats(time_format)]]
    assert (ask(topic_of(texts), query, notation=formats(time_format)), warned) == ([[0]], [])


@pytest.mark.slow
@pytest.mark.parametrize(
    "texts",
    [
        ["01234", "1"],
        ["+49301234", "+1555"],
        ["1.2.10", "1.10.10"],
        ["May", "June"],
        ["Mon 8:00"],
        ["2026-05", "10.0.0.1", "50%", "1 2 3 4"],
    ],
    ids=lambda texts: texts[-1],
)
def test_words_and_codes_draw_no_warning(ask, warned, texts):
    ask(topic_of(texts), "select max(x) from t", infer_types=True)
    assert warned == []


@pytest.mark.slow
@pytest.mark.parametrize("infer_types", [None, True])
@pytest.mark.parametrize("texts", [["+3.2", "-1.0", "+12", "NA"], ["+3", "-1", "+12"], ["009.50", "00012", ""]])
def test_numbers_with_a_plus_sign_or_leading_zeros_draw_the_warning(ask, warned, texts, infer_types):
    topic, query = topic_of(texts), "select max(x) from t"
    assert ask(topic, query, infer_types=infer_types) == [[max(texts)]]
    assert ["add --type x=double" in one for one in warned] == [True]
    assert (ask(topic, query, infer_types=infer_types, types={"x": pa.float64()}), warned) == ([[12]], [])


def test_signed_numbers_with_commas_also_need_the_decimal_mark(ask, warned):
    ask(topic_of(["+3,2", "-1,0"]), "select max(x) from t")
    assert ["--type x=double and --decimal-mark" in one for one in warned] == [True]


@pytest.mark.parametrize(("mark", "largest"), [(",", Decimal("1.234")), (".", 1234)])
def test_the_advice_does_not_doubt_a_decimal_mark_that_was_given(ask, warned, mark, largest):
    topic, query = topic_of(["+1,234", "-2,500"]), "select max(x) from t"
    ask(topic, query, infer_types=True, notation=Notation(mark))
    assert [("--type x=double" in one, "--decimal-mark" in one) for one in warned] == [(True, False)]
    assert ask(topic, query, types={"x": pa.float64()}, notation=Notation(mark)) == [[largest]]


@pytest.mark.parametrize("query", ["select sum(x) from t", "select sum(x::double) from t where x > 9"])
def test_a_calculation_uses_the_only_notation_or_names_the_choice(ask, query):
    assert ask(topic_of(["9,9", "44,6"]), query) == [[54.5]]
    with pytest.raises(TableError, match=r"add --decimal-mark '\.' or --decimal-mark ','"):
        ask(topic_of(["9,900", "44,600"]), query)


@pytest.mark.parametrize(
    ("text", "notation", "kind"),
    [
        ("1.5", Notation(","), pa.float64()),
        ("12,34", Notation("."), pa.decimal128(9, 2)),
        ("04/05/26", formats("%d/%m/%y", "%m/%d/%y"), pa.date32()),
    ],
)
def test_a_value_in_another_notation_is_not_guessed(text, notation, kind):
    assert topic_of([text]).table(infer_types=True, notation=notation).to_arrow()["x"].to_pylist() == [text]
    for name in ("x", "_key"):
        with pytest.raises(RecordMismatch):
            topic_of([text]).table(types={name: kind}, notation=notation).to_arrow()


def test_a_notation_leaves_other_fields_as_they_were(fill, read):
    fill(json.dumps({"n": 1.234, "price": "1.234,50", "day": "20260504", "iso": "2026-05-04", "name": "a,b"}))
    options = {"decimal_mark": ",", "time_format": "%Y%m%d", "types": {"price": "decimal(9,2)"}, "infer_types": True}
    (row,) = read(**options).to_arrow().to_pylist()
    assert list(row.values())[:5] == [1.234, Decimal("1234.50"), date(2026, 5, 4), date(2026, 5, 4), "a,b"]
    with pytest.raises(ValueError, match="require infer_types"):
        read(decimal_mark=",")


@pytest.mark.parametrize("text", ["dd.MM.yyyy", "%d.%m.", "%b %d %H:%M", "%Y %Q", "%Y-%m-%m", "%Y %Z", "%G", ""])
def test_a_format_that_cannot_give_a_time_is_refused(text):
    with pytest.raises(ValueError, match=re.escape(repr(text))):
        checked_formats([text])


@pytest.mark.parametrize(
    ("text", "problem"),
    [
        ("%m/%d/%Y %H:%M %p", "%p .* needs %I"),  # 8:26 PM would be in the morning
        ("%m/%d/%Y %I:%M", "%I .* needs %p"),  # 12:30 would be at night
        ("%d.%M.%Y", "the month is %m"),  # each date would be in January
        ("%Y-W%W-%d", "%d .* needs a month"),  # the week would be ignored
        ("%Y-%m-%j", "%j .* use %d"),  # as in PHP; each date would be in January
        ("%Y-%m-%u", "%u .* the day is %d"),  # each day would be the first
        ("%Y %a", "%a .* needs a week"),
        ("%Y-W%W", "needs a day"),  # each week would be the first
        ("%d/%m/%Y %T", "%T .* not supported"),  # later versions of Python read it, and the time would be dropped
    ],
)
def test_a_format_that_would_drop_a_part_of_the_time_is_refused(text, problem):
    with pytest.raises(ValueError, match=problem):
        checked_formats([text])


@pytest.mark.parametrize(
    "text", ["%Y-W%W-%u", "%G-W%V-%u", "%Y-%m W%W %u", "%Y%j", "%b %Y", "%x %X.%f", "%c", "%I %p", "%Y%m%d%H"]
)
def test_a_format_with_all_that_its_directives_need_is_accepted(text):
    assert checked_formats([text]) == (text,)


def test_a_format_may_say_that_numbers_are_not_padded():
    assert checked_formats(["%-d.%-m.%Y %%-"]) == ("%d.%m.%Y %%-",)
