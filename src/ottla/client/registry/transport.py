"""HTTP requests to a schema registry: credentials, time limits, failover and retries."""

import asyncio
import json
import os
import random
import re
import ssl
from base64 import b64encode
from collections.abc import AsyncIterator, Mapping, Sequence
from contextlib import asynccontextmanager, suppress
from functools import cached_property
from http import HTTPStatus
from typing import Any, Final, cast
from urllib.parse import urlsplit
lazy from urllib.request import getproxies, proxy_bypass

import httpcore
import httpx

from ottla.client.network.renewal import load_current_context
from ottla.client.network.retry import Backoff
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.registry.settings import RegistryEndpoint, RegistrySettings, is_header_text
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage
from ottla.client.runtime.threads import in_thread, ip_addresses_of
from ottla.common.clock import real_monotonic
from ottla.common.system.addresses import is_loopback_host
lazy from ottla.common.security.tls.contexts import client_context, describe_error

for _name in ("httpx", "httpcore.connection", "httpcore.http11", "httpcore.proxy"):
    client_logger(_name)  # they log each request, possibly on the background loop

MEDIA_TYPE: Final = "application/vnd.schemaregistry.v1+json"
MAX_RESPONSE_BYTES: Final = 64 << 20
MAX_MESSAGE_CHARACTERS: Final = 8_000

_NEXT_ADDRESS_SECONDS: Final = 2.0
"""How long connecting may take while the host has another address, as when a firewall drops IPv6."""
_UNREACHABLE: Final = "cannot reach the schema registry"
_NOT_TLS: Final = ("WRONG_VERSION_NUMBER", "RECORD_LAYER_FAILURE")
_TEMPORARY: Final = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.TOO_MANY_REQUESTS, *range(500, 600))


class _Network(httpcore.AnyIOBackend):
    """Opens httpx's sockets. It looks names up without the loop's default executor, and can leave a silent address."""

    def __init__(self) -> None:
        self._last_used = ""
        self._silent_at: dict[str, float] = {}

    def note_timeout(self) -> None:
        """From now on, try the IP address of the latest connection last."""
        self._silent_at[self._last_used] = real_monotonic()

    async def connect_tcp(self, host: str, port: int, *_: Any, **options: Any) -> httpcore.AsyncNetworkStream:
        stream: Any = await self._connect(host, port, options)
        start_tls = stream.start_tls

        async def start_current_tls(ssl_context: ssl.SSLContext, **tls_options: Any) -> Any:
            return await start_tls(await load_current_context(ssl_context), **tls_options)

        stream.start_tls = start_current_tls  # httpx keeps one context for good, but the certificate may be renewed
        return cast(httpcore.AsyncNetworkStream, stream)

    async def _connect(self, host: str, port: int, options: dict[str, Any]) -> httpcore.AsyncNetworkStream:
        addresses = await ip_addresses_of(host, port)
        *others, last = sorted(addresses, key=lambda address: self._silent_at.get(address, 0.0))
        impatient: dict[str, Any] = options | {"timeout": _NEXT_ADDRESS_SECONDS}
        for address in others:
            self._last_used = address
            with suppress(httpcore.ConnectError, httpcore.ConnectTimeout):
                return await super().connect_tcp(address, port, **impatient)
        self._last_used = last
        return await super().connect_tcp(last, port, **options)


class Transport:
    """Sends requests to the URL that responded last. Between `open` and `close` it reuses connections."""

    def __init__(self, endpoints: Sequence[RegistryEndpoint], settings: RegistrySettings) -> None:
        self._endpoints = list(endpoints)
        self._settings = settings
        self._url_login = next((endpoint.login for endpoint in endpoints if endpoint.login), None)
        self._network = _Network()
        self._pool: tuple[asyncio.AbstractEventLoop, dict[str, httpx.AsyncClient]] | None = None
        """A client for each URL, because only some of them may need a proxy."""
        self.latest_failure: Outage | None = None
        """The latest attempt that found the registry unavailable, unless one has succeeded since."""

    async def open(self) -> None:
        """Start to reuse connections on the running loop."""
        endpoints = () if self._pool else self._endpoints
        clients = {endpoint.url: await self._new_client(endpoint.url) for endpoint in endpoints}
        if clients and self._pool is None:  # another task may have been faster
            self._pool = asyncio.get_running_loop(), clients

    async def close(self) -> None:
        """Close the reused connections."""
        pool, self._pool = self._pool, None
        if pool is not None:
            for client in pool[1].values():
                await client.aclose()

    async def request(self, method: str, path: str, query: Mapping[str, str], body: object = None) -> Any:
        """Return the JSON of a successful response. Raises `RegistryError`."""
        backoff = Backoff(self._settings.retry_backoff_ms, self._settings.retry_backoff_max_ms)
        failures: dict[str, RegistryUnavailable] = {}
        for attempt in range(self._settings.max_retries + 1):
            if attempt:
                await asyncio.sleep(backoff.delay_seconds(attempt, random.random))
            for endpoint in (endpoints := self._endpoints):
                try:
                    result = await self._attempt(endpoint, method, path, query, body)
                except RegistryUnavailable as error:
                    failures[endpoint.url] = error
                    self._endpoints = [*(other for other in self._endpoints if other is not endpoint), endpoint]
                    now = asyncio.get_running_loop().time()
                    self.latest_failure = Outage(now, now, f"{_UNREACHABLE}: tried {endpoint.url} ({error})")
                else:
                    self.latest_failure = None
                    return result
        last = failures[endpoints[-1].url]
        tried = "; ".join(f"{url} ({error})" for url, error in failures.items())
        what = "the schema registry failed" if last.status == HTTPStatus.INTERNAL_SERVER_ERROR else _UNREACHABLE
        raise RegistryUnavailable(f"{what}: tried {tried}", last.status, last.code)

    async def _attempt(
        self, endpoint: RegistryEndpoint, method: str, path: str, query: Mapping[str, str], body: object
    ) -> Any:
        headers = {"Accept": f"{MEDIA_TYPE}, application/json", "Content-Type": MEDIA_TYPE, **self._settings.headers}
        content = None if body is None else json.dumps(body).encode()
        received = bytearray()
        try:
            async with asyncio.timeout(self._settings.request_timeout_ms / 1000):
                authorization, secret = await self._credentials(endpoint)
                headers |= {"Authorization": authorization} if authorization else {}
                async with (
                    self._client(endpoint.url) as client,
                    client.stream(method, endpoint.url + path, params=query, headers=headers, content=content) as reply,
                ):
                    async for chunk in reply.aiter_bytes():
                        received += chunk
                        if len(received) > MAX_RESPONSE_BYTES:
                            raise RegistryError(f"{endpoint.url} sent more than {MAX_RESPONSE_BYTES} bytes")
        except TimeoutError:
            self._network.note_timeout()
            raise RegistryUnavailable(f"no response within {self._settings.request_timeout_ms} ms") from None
        except (httpx.HTTPError, OSError) as error:
            raise RegistryUnavailable(_describe_failure(error)) from None
        except (httpx.InvalidURL, UnicodeError) as error:
            raise RegistryError(f"cannot send a request to {endpoint.url}: {error}") from None
        return _result(endpoint.url, reply.status_code, received, (authorization.partition(" ")[2], secret))

    async def _credentials(self, endpoint: RegistryEndpoint) -> tuple[str, str]:
        """Return the Authorization header and the secret in it, both empty without credentials."""
        settings = self._settings
        if settings.token is not None:
            try:
                given = settings.token if isinstance(settings.token, str) else await in_thread(settings.token)
                token = (given if isinstance(given, str) else await given).strip()
            except Exception as error:
                kind = RegistryUnavailable if isinstance(error, OSError) else RegistryError
                raise kind(f"cannot get a bearer token: {error}", HTTPStatus.UNAUTHORIZED) from error
            if not is_header_text(token):
                raise RegistryError("the bearer token is empty or not printable ASCII", HTTPStatus.UNAUTHORIZED)
            return f"Bearer {token}", token
        login = endpoint.login or self._url_login
        if settings.username is not None:
            login = settings.username, settings.password
        return (f"Basic {b64encode(':'.join(login).encode()).decode()}", login[1]) if login else ("", "")

    @asynccontextmanager
    async def _client(self, url: str) -> AsyncIterator[httpx.AsyncClient]:
        if self._pool is not None and self._pool[0] is asyncio.get_running_loop():
            yield self._pool[1][url]
        else:
            async with await self._new_client(url) as client:
                yield client

    async def _new_client(self, url: str) -> httpx.AsyncClient:
        """Uses a thread, because httpx imports modules and TLS reads the system's CAs."""
        try:
            transport = await in_thread(lambda: httpx.AsyncHTTPTransport(verify=self._tls, proxy=_proxy_for(url)))
        except ValueError, ImportError, httpx.InvalidURL:  # their messages may quote the proxy's password
            raise RegistryError("the proxy in HTTP_PROXY, HTTPS_PROXY or ALL_PROXY is not supported") from None
        # httpx has no option for this. If a later version renames these private attributes, it opens its own sockets.
        if hasattr(pool := getattr(transport, "_pool", None), "_network_backend"):
            cast(Any, pool)._network_backend = self._network
        return httpx.AsyncClient(transport=transport, timeout=None, trust_env=False)

    @cached_property
    def _tls(self) -> ssl.SSLContext:
        if any(endpoint.url.startswith("https:") for endpoint in self._endpoints):
            return self._settings.ssl or client_context({})
        return ssl.SSLContext(ssl.PROTOCOL_TLS_CLIENT)  # never used, but cheaper than httpx's default


def _proxy_for(url: str) -> httpx.Proxy | None:
    """Return the proxy that the environment names for a URL.

    urllib reads the variables, because httpx fails on entries of NO_PROXY that it cannot parse, such as an IPv6 range.
    """
    parts = urlsplit(url)
    host = parts.hostname or ""
    if is_loopback_host(host):  # a proxy would reach its own machine
        return None
    proxies = getproxies()
    proxy = proxies.get(parts.scheme) or proxies.get("all")
    # NO_PROXY can name a host with its port, or an IPv6 address without its brackets.
    if not proxy or proxy_bypass(parts.netloc) or proxy_bypass(host):
        return None
    proxy = proxy if "://" in proxy else f"http://{proxy}"
    return httpx.Proxy(proxy, ssl_context=client_context({}) if proxy.startswith("https:") else None)


def _describe_failure(error: BaseException) -> str:
    """Return the innermost cause, since httpx reports most as "All connection attempts failed"."""
    if isinstance(error, httpx.RemoteProtocolError | httpx.ReadError):
        return "the connection closed without an HTTP response; check the port, and http or https"
    while cause := (error.exceptions[0] if isinstance(error, ExceptionGroup) else error.__cause__ or error.__context__):
        if isinstance(error, ssl.SSLError):
            break
        error = cause
    if isinstance(error, ssl.SSLError):
        is_plain_http = getattr(error, "reason", None) in _NOT_TLS
        hint = "; if the registry has no TLS, begin its URL with http://" if is_plain_http else ""
        return f"TLS failed: {describe_error(error)}{hint}"
    if isinstance(error, ConnectionRefusedError):  # `os.strerror` does not know Windows's socket errors
        return "connection refused"
    if isinstance(error, OSError) and error.errno:
        return (os.strerror(error.errno) if error.errno > 0 else str(error.strerror)).lower()
    return str(error) or type(error).__name__


def _result(url: str, status: int, body: bytearray, secrets: Sequence[str]) -> Any:
    try:
        document = json.loads(body)
    except ValueError, RecursionError:
        document = None
    if HTTPStatus.OK <= status < HTTPStatus.MULTIPLE_CHOICES and document is not None:
        return document
    fields = document if isinstance(document, dict) else {}
    message, code = str(fields.get("message") or ""), fields.get("error_code")
    code = code if isinstance(code, int) else 0
    if status in (HTTPStatus.UNAUTHORIZED, HTTPStatus.FORBIDDEN, *_TEMPORARY):
        for secret in filter(None, secrets):  # some gateways quote the request
            message = re.sub(rf"(?<!\w){re.escape(secret)}(?!\w)", "(hidden)", message)
    message = message[:MAX_MESSAGE_CHARACTERS]
    detail = f": {message}" if message else ""
    if status in _TEMPORARY:
        raise RegistryUnavailable(f"HTTP {status}{detail}", status, code)
    if status == HTTPStatus.UNAUTHORIZED:
        message = f"the schema registry at {url} {'refused the' if secrets[0] else 'requires'} credentials{detail}"
    elif status == HTTPStatus.FORBIDDEN:
        message = f"the schema registry at {url} denied access{detail}"
    elif not message or (status == HTTPStatus.NOT_FOUND and code // 100 != status):
        message = f"{url} did not respond like a schema registry (HTTP {status}{detail}); check the URL"
    raise RegistryError(message, status, code)
