"""Another site cannot reach a private service through a visitor's browser."""

import pytest
from starlette.datastructures import Headers

from ottla.server.web.hosts import HostRules

RULES = HostRules("console", ["Proxy.example:8443", ""], is_local_only=True)


def test_only_addresses_localhost_and_listed_names_are_served():
    served = ["localhost", "localhost:1", "127.0.0.1:1", "[::1]:1", "proxy.example"]
    refused = [
        "",
        "[",
        "other.example",
        "localhost.example",
        "a.proxy.example",
        "proxy.example.org",
        "127.0.0.1.example",
    ]
    assert [host for host in served + refused if RULES.refusal("GET", Headers({"host": host})) is None] == served


@pytest.mark.parametrize("method", ["POST", "PUT", "DELETE"])
def test_a_change_comes_only_from_the_services_own_pages(method):
    served = ["http://localhost:80", "https://proxy.example"]
    refused = [
        "null",
        "",
        "http://localhost:8",
        "http://localhost:8080",
        "http://a.localhost:80",
        "http://other.example",
    ]
    headers = {origin: Headers({"host": "localhost:80", "origin": origin}) for origin in served + refused}
    assert [origin for origin in headers if RULES.refusal(method, headers[origin]) is None] == served
    assert RULES.refusal("GET", headers["null"]) is None


@pytest.mark.parametrize("header", [{"forwarded": "for=192.0.2.1"}, {"x-forwarded-for": ""}])
def test_a_forwarded_request_is_not_local(header):
    headers = Headers({"host": "127.0.0.1", **header})
    assert "--console-allow-anonymous" in RULES.refusal("GET", headers)
    assert HostRules("console", [], is_local_only=False).refusal("GET", headers) is None
