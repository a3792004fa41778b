"""A search can compare fields."""

import json

import pytest

from ottla.toolkit.search.conditions import FieldFilter
from ottla.toolkit.search.errors import SearchError
from ottla.toolkit.search.fields import Fields
from ottla.toolkit.search.parts import Part

VALUE = (
    rb'{"id": 9007199254740993, "customer": {"name": "M\u00fcller", "age": 30, "vip": true, "fax": null}, "zip": "042",'
    rb' "total": "12.50", "items": [{"sku": "A", "n": 1}, {"sku": "B", "n": 5}], "tags": [], "a.b": 1, "key": "inner",'
    rb' "day": "2026-05-04", "note": "x = y", "count": 1}'
)
HEADERS = (("trace.id", b"abc"), ("retries", b"2"), ("none", None), ("offset", (42).to_bytes(8)))
STRAY_SYNTAX = (
    *("not(a = 1)", "a = 1)", "a = 1&&", "1 < a < 5"),
    *('a = "x', 'a = "x" y', "a = \u201cx\u201d"),
)


def matches(text, value=VALUE):
    return FieldFilter(text).matches(Fields(Part(b"order-7"), Part(value), HEADERS))


@pytest.mark.parametrize(
    "text",
    [
        *("customer.name = Müller", "customer.name=Mu\u0308ller", '$.customer.name == "M\\u00fcller"', "zip = '042'"),
        *("customer.name ~ MÜL", "customer ~ müller", "customer.name != Meier", "note = x = y", '"a.b" = 1'),
        *("customer.age >= 30", "customer.age = 3e1", "customer.age < 100", "total > 9", "total = 12.5"),
        *("id = 9007199254740993", "customer.vip = true", "customer.fax = null", "tags = []", "day > 2026-01-31"),
        *("items.sku = B", "items[0].sku = A", "items.n > 4", "items.sku != C", ".items[1].n = 5"),
        *("key = order-7", "value.key = inner", "headers.trace.id = abc", "headers.retries > 1", "headers.none = null"),
    ],
)
def test_true_comparisons(text):
    assert matches(text)


def test_a_name_with_dots_needs_no_quotes():
    value = b'{"id": 7, "id.resp_p": 443, "log": [{"tls.peer": {"port": 1}}]}'
    assert matches("id.resp_p = 443 and log.tls.peer.port = 1", value)
    assert not matches("id.resp_p = 53 or id.resp = 443", value)


@pytest.mark.parametrize(
    "text",
    [
        *("customer.name = müller", "customer.name = Mül", "customer.age > 30", 'customer.age = "30"', 'zip = "42"'),
        *("id = 9007199254740992", "customer.vip = 1", "count = true", "customer.name > 1", "customer.age > abc"),
        *("items[1].sku = A", "items[2].sku = A", "items.sku != A", "absent != 1", "absent = null", "id.x = 1"),
        *("key = inner", "headers.absent != 1"),
    ],
)
def test_false_comparisons(text):
    assert not matches(text)


@pytest.mark.parametrize("value", [None, b"", b"\xff\x00", b"plain", b'{"n": 1'])
def test_other_values_have_no_fields(value):
    assert not matches("n > 0", value)


@pytest.mark.parametrize(
    ("stored", "condition", "expected"),
    [
        ("2026-03-01T10:00:00.250Z", "> 2026-03-01T10:00:00Z", True),
        ("2026-03-01T10:00:00Z", "> 2026-03-01T11:00:00+02:00", True),
        ("2026-03-01T10:00:00Z", '> "2026-03-01 15:00"', False),
        ("2026-03-01T10:00:00.000Z", "= 2026-03-01T05:00-0500", True),
        ("2026-03-01T10:00:00.000Z", "!= 2026-03-01t10:00:00z", False),
        ("2026-03-01T10:00:00.000000001", "> 2026-03-01T10:00:00Z", True),
        ("2026-03-01T00:30+01:00[Europe/Paris]", "< 2026-03-01", True),
        ("2026-03-01 10:00:00,5 +00", "= 20260301T100000.50Z", True),
        ("2016-12-31T23:59:60Z", "> 2017-01-01T00:59:59+01:00", True),
        ("0001-01-01T00:00+14:00", "< 9999-12-31T24:00-12:00", True),
        ("2026-03-01T10:00:00Z", "~ 2026-03-01", True),
        ("2026-03-01T10:00:00Z", ">= 2026-03", True),
        ("2026-13-01", "> 2026-12-01", True),
    ],
)
def test_times_compare_as_instants_and_other_text_by_code_point(stored, condition, expected):
    assert matches(f"at {condition}", json.dumps({"at": stored}).encode()) is expected


def test_a_byte_order_mark_is_ignored():
    assert matches("n = 1", b'\xef\xbb\xbf{"n": 1}')


def test_a_tombstone_equals_null():
    assert matches("value = null", None)


@pytest.mark.parametrize("text", ["age", "= 3", "age >", "age => 3", "a..b = 1", "a[x] = 1", '"a = 1', r'a = "\x"'])
def test_malformed_comparisons_are_explained(text):
    with pytest.raises(SearchError, match="Field: "):
        FieldFilter(text)


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("count = 1 and zip = '042'", True),
        ("count = 1 AND zip = 7", False),
        ("count=1&&customer.age>=30&&key=order-7", True),
        ("count != 2 and zip = 7", False),
        ("count = 2 or zip = 42", True),
        ("count = 2 || zip = 7", False),
        ("count = 1 or count = 2 and zip = 7", True),
        ("(count = 1 or count = 2) and zip = 7", False),
        ("zip = 42 and ((count = 2) or ( note = x = y ))", True),
        ("(count = 1)", True),
        ('note != "a and b = c" and "a.b" = 1', True),
        ("note != O'Brien and zip = '042'", True),
        ("note != OR and count = 1", True),
        ("headers.offset = 42 and headers.offset ~ 00 2a", True),
    ],
)
def test_conditions_are_joined(text, expected):
    assert matches(text) is expected
    assert not FieldFilter(text).doubt or "x = y" in text


@pytest.mark.parametrize(
    ("name", "value"),
    [
        *(("title", "War and Peace"), ("title", "rock and"), ("dn", "CN=a, OU=b"), ("url", "/?a=1&b=2")),
        *(("sql", "a = 1 and (b = 2 or c > 3)"), ("terms and conditions", "yes"), ("(net) price", "f(x)")),
        ("not after", "2026"),
    ],
)
@pytest.mark.parametrize("operator", "=~")
def test_names_and_values_need_no_quotes(name, operator, value):
    assert matches(f"{name} {operator} {value}", json.dumps({name: value}).encode())
    assert not matches(f"{name} {operator} {value}", json.dumps({name: value[:-1]}).encode())


@pytest.mark.parametrize("text", ["a = 1, b = 2", "a = 1 b = 2", "a = 1 or 2", "a = 1 and", *STRAY_SYNTAX])
def test_a_likely_mistake_gets_a_warning(text):
    assert "is taken as" in FieldFilter(text).doubt


@pytest.mark.parametrize(
    "text",
    [
        *("a = 1 and b =", "a = and b = 2", "a = 1 and b => 2", "(a = 1 or b = 2", "(a = 1)) or b = 2"),
        *("a = 1 and not b = 2", "a = 1 and !b = 2", "(" * 5000 + "a = 1", " or ".join(["a = 1"] * 101)),
    ],
    ids=range(9),
)
def test_malformed_conditions_are_refused(text):
    with pytest.raises(SearchError, match="Field: "):
        FieldFilter(text)


@pytest.mark.parametrize(
    "text", ["First Name = Ann Lee", "state = OR", '"a and b".c = f(x)', "n = B8Y=", "s = not paid"]
)
def test_ordinary_names_and_values_get_no_warning(text):
    assert not FieldFilter(text).doubt


def test_an_escaped_quote_starts_no_field():
    assert "taken as one value" in FieldFilter(r'a = x and \"b" = 1').doubt
