"""How addresses are read."""

import pytest

from ottla import client
from ottla.client import sync
from ottla.client.network.metadata import parse_bootstrap
from ottla.common.system.addresses import format_address


@pytest.mark.parametrize(
    ("text", "addresses"),
    [
        ("localhost:9092", [("localhost", 9092)]),
        ("a:1, b:2,", [("a", 1), ("b", 2)]),
        ("broker", [("broker", 9092)]),
        ("[::1]:9093", [("::1", 9093)]),
        ("[::1]", [("::1", 9092)]),
        ("::1", [("::1", 9092)]),
    ],
)
def test_bootstrap_lists(text: str, addresses: list[tuple[str, int]]) -> None:
    assert parse_bootstrap(text) == addresses


def test_a_list_of_addresses_will_do() -> None:
    assert parse_bootstrap(["a:1", "b:2"]) == [("a", 1), ("b", 2)]


@pytest.mark.parametrize("text", ["", " , ", "a:x", "a:0", "a:65536", ":9092", "[::1:9092", "a]:1"])
def test_an_invalid_address_is_refused(text: str) -> None:
    with pytest.raises(ValueError, match=r"HOST:PORT"):
        parse_bootstrap(text)


@pytest.mark.parametrize("key", ["bootstrap.servers", "bootstrap_servers", "metadata.broker.list"])
@pytest.mark.parametrize("module", [client, sync])
@pytest.mark.parametrize("kind", ["Producer", "Consumer", "ShareConsumer", "Admin"])
def test_a_dict_of_properties_is_not_a_list_of_hosts(kind, module, key) -> None:
    options = {"group": "g"} if kind == "ShareConsumer" else {}
    with pytest.raises(TypeError, match=r"a dict of properties.*ClientProperties"):
        getattr(module, kind)({key: "127.0.0.1:1"}, **options)


def test_a_dict_whose_keys_are_addresses_is_still_a_list_of_them() -> None:
    assert client.Admin(dict.fromkeys(["a", "b:1"])).cluster._pool._bootstrap == [("a", 9092), ("b", 1)]


def test_addresses_are_written_as_they_are_read() -> None:
    assert format_address("h", 1) == "h:1"
    assert format_address("::1", 1) == "[::1]:1"
