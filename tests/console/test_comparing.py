"""A search can compare one field."""

import pytest

from ottla.console.formats import Part
from ottla.console.problems import Rejected
from ottla.console.queries.comparing import FieldCondition
from ottla.console.queries.fields import Fields

VALUE = (
    rb'{"id": 9007199254740993, "customer": {"name": "M\u00fcller", "age": 30, "vip": true, "fax": null}, "zip": "042",'
    rb' "total": "12.50", "items": [{"sku": "A", "n": 1}, {"sku": "B", "n": 5}], "tags": [], "a.b": 1, "key": "inner",'
    rb' "day": "2026-05-04", "note": "x = y", "count": 1}'
)
HEADERS = (("trace.id", b"abc"), ("retries", b"2"), ("none", None))


def matches(text, value=VALUE):
    return FieldCondition(text).matches(Fields(Part(b"order-7"), Part(value), HEADERS))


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


@pytest.mark.parametrize("value", [None, b"", b"\xff\x00", b"plain", b"[" * 100_000, b'{"n": 1e99999999999999999999}'])
def test_other_values_have_no_fields(value):
    assert not matches("n > 0", value)


def test_a_tombstone_equals_null():
    assert matches("value = null", None)


@pytest.mark.parametrize("text", ["age", "= 3", "age >", "age => 3", "a..b = 1", "a[x] = 1", '"a = 1', r'a = "\x"'])
def test_malformed_comparisons_are_explained(text):
    with pytest.raises(Rejected, match="Field: "):
        FieldCondition(text)
