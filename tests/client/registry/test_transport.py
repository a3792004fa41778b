"""Credentials, failover, limits and error messages of the registry client."""

import asyncio
import logging
import os
import socket
import subprocess
import sys
from base64 import b64encode

import httpx
import pytest

from ottla.client import sync
from ottla.client.registry import (
    InvalidSchema,
    Reference,
    RegistryClient,
    RegistryError,
    RegistrySettings,
    RegistryUnavailable,
    Schema,
)
from ottla.common.config.values import ConfigError
from tests.client.registry.scripted import scripted_registry
from tests.support.ports import find_free_port

SUBJECTS = {"/subjects": (200, ["b", "a"])}


def client(url, **settings):
    return RegistryClient(url, settings=RegistrySettings(retry_backoff_ms=0, **settings))


def failure(call, kind=RegistryError):
    with pytest.raises(kind) as raised:
        asyncio.run(call)
    return raised.value


def test_credentials_are_sent_but_never_shown(caplog):
    async def token():
        return "t0ken"

    caplog.set_level(logging.DEBUG)
    basic = "Basic " + b64encode(b"ann:s3,c/ret").decode()
    with scripted_registry() as server:
        for registry, header in (
            (client(server.url.replace("//", "//ann:s3%2Cc%2Fret@")), basic),
            (client(server.url, username="ann", password="s3,c/ret"), basic),
            (client(server.url, token="t0ken"), "Bearer t0ken"),
            (client(server.url, token=token), "Bearer t0ken"),
        ):
            server.failure = 401, {"error_code": 401, "message": f"{header} is wrong"}
            error = failure(registry.subjects())
            assert server.headers[-1]["Authorization"] == header
            assert "refused the credentials" in str(error)
            shown = f"{error} {registry} {registry.url} {registry.settings} {caplog.text}"
            assert not any(secret in shown for secret in ("c/ret", "c%2Fret", "t0ken", basic[6:]))
        assert "requires credentials" in str(failure(client(server.url).subjects()))
    assert len(server.paths) == 5  # a refusal is not retried


@pytest.mark.parametrize(
    "url",
    ["", "ftp://h", "http://", "h:port", "http://a:secret/1@h", "http://a:secret,b@h", "a:1,secret@h", "h?secret"],
)
def test_an_invalid_url_is_refused_without_its_password(url):
    with pytest.raises(ConfigError, match="expected http://HOST:PORT") as raised:
        RegistryClient(url)
    assert "secret" not in str(raised.value)


def test_a_request_fails_over_and_stays_with_the_url_that_works():
    with scripted_registry() as broken, scripted_registry(SUBJECTS) as working:
        broken.failure = 503, b"<html>"
        registry = client(f"{broken.url}, {working.url}/")
        assert [asyncio.run(registry.subjects()) for _ in range(2)] == [["a", "b"]] * 2
        assert (len(broken.paths), len(working.paths)) == (1, 2)


@pytest.mark.parametrize("blocking", [False, True])
def test_a_silent_registry_costs_one_request_timeout_for_each_attempt(blocking):
    settings = RegistrySettings(request_timeout_ms=50, max_retries=1, retry_backoff_ms=0)
    with socket.create_server(("127.0.0.1", 0)) as silent:
        url = f"http://127.0.0.1:{silent.getsockname()[1]}"
        with pytest.raises(RegistryUnavailable, match="no response within 50 ms"):
            if blocking:
                with sync.RegistryClient(url, settings=settings) as registry:
                    registry.subjects()
            else:
                asyncio.run(RegistryClient(url, settings=settings).subjects())


FORKING_SERVER = """
import _thread, os, sys
from ottla.client import sync
from ottla.client.registry import RegistryDeserializer, RegistrySerializer

def start_no_thread(*arguments):
    os._exit(3)

start_thread, _thread.start_new_thread = _thread.start_new_thread, start_no_thread
RegistrySerializer(sync.RegistryClient(sys.argv[1]))
RegistryDeserializer(sync.RegistryClient(sys.argv[1]))
sync.RegistryClient(sys.argv[1]).close()
registry = sync.RegistryClient(sys.argv[1])
_thread.start_new_thread = start_thread
if hasattr(os, "fork") and os.fork():
    os.wait()
else:
    print(registry.subjects())
"""


@pytest.mark.slow
def test_a_blocking_client_starts_no_thread_before_its_first_request():
    """A thread that is importing a module at a fork leaves the child with half of it, as under `gunicorn --preload`."""
    with scripted_registry({"/subjects": (200, ["a"])}) as server:
        command = [sys.executable, "-c", FORKING_SERVER, server.url]
        done = subprocess.run(command, capture_output=True, text=True, check=False)
    assert (done.returncode, done.stdout, done.stderr) == (0, "['a']\n", "")


def test_two_first_requests_at_once_leave_no_connection_open(monkeypatch):
    """The threads of a server may each open a blocking client with their first request."""

    async def use(registry):
        await registry.__aenter__()
        await registry.subjects()

    async def main(registry):
        await asyncio.gather(use(registry), use(registry))
        await registry.close()

    def stream(self, *arguments, **options):
        used.append(self)
        return original(self, *arguments, **options)

    used, original = [], httpx.AsyncClient.stream
    monkeypatch.setattr(httpx.AsyncClient, "stream", stream)
    with scripted_registry(SUBJECTS) as server:
        asyncio.run(main(client(server.url)))
    assert [each.is_closed for each in used] == [True, True]


@pytest.mark.skipif(sys.platform != "linux", reason="needs a second loopback address")
def test_a_silent_address_does_not_hide_the_others_of_its_host(monkeypatch):
    async def ip_addresses_of(host, port):
        return ["127.0.0.2", "127.0.0.1"]

    monkeypatch.setattr("ottla.client.registry.transport.ip_addresses_of", ip_addresses_of)
    with scripted_registry(SUBJECTS) as server, socket.create_server(("127.0.0.2", server.server_port)):
        registry = client(f"http://localhost:{server.server_port}", request_timeout_ms=1000, max_retries=9)
        assert asyncio.run(registry.subjects()) == ["a", "b"]


def test_the_client_works_without_the_private_attributes_of_httpx(monkeypatch):
    class PublicTransport(httpx.AsyncBaseTransport):
        def __init__(self, **options):
            real = real_class(**options)
            self.handle_async_request, self.aclose = real.handle_async_request, real.aclose

    real_class = httpx.AsyncHTTPTransport
    monkeypatch.setattr(httpx, "AsyncHTTPTransport", PublicTransport)
    with scripted_registry(SUBJECTS) as server:
        assert asyncio.run(client(server.url).subjects()) == ["a", "b"]


@pytest.fixture
def proxy(monkeypatch):
    """A server that stands in for a proxy. Every name leads to this machine, and no variable names a proxy yet."""

    async def ip_addresses_of(host, port):
        return ["127.0.0.1"]

    monkeypatch.setattr("ottla.client.registry.transport.ip_addresses_of", ip_addresses_of)
    for name in [name for name in os.environ if name.lower().endswith("_proxy")]:
        monkeypatch.delenv(name)
    with scripted_registry() as server:
        server.default = 200, ["proxied"]
        yield server


@pytest.mark.parametrize(
    ("host", "no_proxy", "is_proxied"),
    [
        ("registry.test", "", True),
        ("registry.test", "localhost,127.0.0.0/8,[::1],fd07:b51a:cc66:f0::/64", True),
        ("registry.test", "fd07:b51a:cc66:f0::/64, .test", False),
        ("registry.test", "registry.test:PORT", False),
        ("registry.test", "registry.test:1", True),
        ("registry.test", "*", False),
        ("[fd07::1]", "fd07::1", False),
        ("[fd07::1]", "[fd07::1]", False),
        ("localhost", "", False),
    ],
)
def test_no_proxy_decides_which_urls_use_the_proxy(proxy, monkeypatch, host, no_proxy, is_proxied):
    with scripted_registry(SUBJECTS) as server:
        monkeypatch.setenv("HTTP_PROXY", proxy.url)
        monkeypatch.setenv("NO_PROXY", no_proxy.replace("PORT", str(server.server_port)))
        subjects = asyncio.run(client(f"http://{host}:{server.server_port}").subjects())
    assert subjects == (["proxied"] if is_proxied else ["a", "b"])


def test_each_url_of_an_open_client_has_its_own_route(proxy, monkeypatch):
    async def subjects(registry):
        async with registry:
            return await registry.subjects()

    monkeypatch.setenv("ALL_PROXY", proxy.url.replace("http://", "ann:secret@"))
    with scripted_registry() as local:
        local.failure = 503, b""
        assert asyncio.run(subjects(client(f"{local.url},http://registry.test"))) == ["proxied"]
    assert (len(local.paths), proxy.paths) == (1, ["http://registry.test/subjects"])
    assert proxy.headers[0]["Proxy-Authorization"] == "Basic " + b64encode(b"ann:secret").decode()


def test_an_unsupported_proxy_is_refused_without_its_password(proxy, monkeypatch):
    monkeypatch.setenv("HTTP_PROXY", "ftp://ann:secret@proxy.test")
    message = str(failure(client("http://registry.test").subjects()))
    assert "HTTP_PROXY" in message
    assert "secret" not in message


def test_an_outage_names_each_url_and_its_cause():
    closed = f"http://127.0.0.1:{find_free_port()}"
    with scripted_registry() as server:
        server.failure = 500, {"error_code": 50001, "message": "store failed"}
        error = failure(client(f"{closed},{server.url}", max_retries=2).subjects(), RegistryUnavailable)
        assert f"{closed} (connection refused); {server.url} (HTTP 500: store failed)" in str(error)
        assert len(server.paths) == 3
        assert "TLS failed" in str(failure(client(server.url.replace("http", "https"), max_retries=0).subjects()))
        server.gate.clear()
        error = failure(client(server.url, max_retries=0, request_timeout_ms=20).subjects(), RegistryUnavailable)
        assert "no response within 20 ms" in str(error)


@pytest.mark.parametrize("response", [(200, b"<html>"), (404, b""), (302, b""), (200, {"a": 1}), (200, [1])])
def test_another_kind_of_server_is_not_mistaken_for_a_registry(response):
    with scripted_registry({"/subjects": response}) as server:
        error = failure(client(server.url).subjects())
    assert server.url in str(error)
    assert not error.is_not_found


def test_a_subject_stays_one_segment_of_the_path():
    with scripted_registry() as server:
        for subject in ("a/b.proto", "..", "ü ?#"):
            assert failure(client(server.url).versions(subject)).is_not_found
    assert [path.split("/")[2] for path in server.paths] == ["a%2Fb.proto", "%2E%2E", "%C3%BC%20%3F%23"]


def test_schemas_are_fetched_once_and_the_cache_is_bounded():
    async def read(*ids):
        async with registry:
            return await asyncio.gather(*map(registry.schema, ids))

    with scripted_registry({f"/schemas/ids/{n}": (200, {"schema": '"int"'}) for n in (1, 2)}) as server:
        registry = client(server.url, cache_capacity=1)
        assert asyncio.run(read(1, 1, 1)) == [Schema('"int"')] * 3
        for schema_id in (1, 2, 1):
            asyncio.run(read(schema_id))
    assert [path[-1] for path in server.paths] == ["1", "2", "1"]


def test_cyclic_references_are_refused():
    schema = Schema('"A"', references=[Reference("A", "a", 1)])
    version = {"subject": "a", "version": 1, "id": 1, **schema.to_json()}
    with scripted_registry({"/subjects/a/versions/1": (200, version)}) as server:
        assert "refers to itself" in str(failure(client(server.url).parse(schema), InvalidSchema))


@pytest.mark.parametrize(("listed", "requests"), [("a2 b1", 2), ("a1 a2 b1", 4), ("a2", 5), (None, 4)])
def test_latest_versions_are_right_whatever_a_registry_can_list(listed, requests):
    def row(name):
        return {"subject": name[0], "version": int(name[1]), "id": 1, "schema": '"int"'}

    routes = SUBJECTS | {f"/subjects/{name[0]}/versions/latest": (200, row(name)) for name in ("a2", "b1")}
    with scripted_registry(routes | ({"/schemas": (200, list(map(row, listed.split())))} if listed else {})) as server:
        found = asyncio.run(client(server.url).latest_versions())
    assert [(each.subject, each.version) for each in found] == [("a", 2), ("b", 1)]
    assert len(server.paths) == requests
