"""How to reach a schema registry."""

import ssl as tls  # gevent warns of names that were imported from `ssl` before it patches that
from collections.abc import Awaitable, Callable, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple
from urllib.parse import unquote, urlsplit

from ottla.client.arguments.validation import NON_NEGATIVE_INT32, POSITIVE_INT32, check_settings
from ottla.common.config.values import ConfigError


@dataclass(frozen=True, slots=True)
class RegistrySettings:
    """Credentials, timeouts and limits of a `RegistryClient`.

    Attributes:
        username: For Basic authentication. It takes precedence over credentials in the URL.
        password: That user's password.
        token: A bearer token, or a function that returns a current one. The function may block or be async.
        headers: Further HTTP headers for each request.
        ssl: The TLS context for https URLs. The default trusts the system's CAs.
        request_timeout_ms: The limit for one attempt, from connecting to the end of the response.
        max_retries: How often all URLs are tried again while the registry is unreachable or overloaded.
        retry_backoff_ms: The wait before the first retry. It doubles with each.
        retry_backoff_max_ms: The limit for that wait.
        cache_capacity: How many entries each cache of schemas holds.
        login_implies_https: With credentials, a URL without a scheme means https. `ClientProperties` sets this for a
            cluster with TLS, whose password must not reach a registry in clear text unless the URL says `http://`.
    """

    username: str | None = None
    password: str = field(default="", repr=False)
    token: str | Callable[[], str | Awaitable[str]] | None = field(default=None, repr=False)
    headers: Mapping[str, str] = field(default_factory=dict, repr=False)
    ssl: tls.SSLContext | None = None
    request_timeout_ms: int = 30_000
    max_retries: int = 3
    retry_backoff_ms: int = 250
    retry_backoff_max_ms: int = 5_000
    cache_capacity: int = 1_000
    login_implies_https: bool = False

    def __post_init__(self) -> None:
        check_settings(
            self,
            request_timeout_ms=POSITIVE_INT32,
            max_retries=NON_NEGATIVE_INT32,
            retry_backoff_ms=NON_NEGATIVE_INT32,
            retry_backoff_max_ms=NON_NEGATIVE_INT32,
            cache_capacity=POSITIVE_INT32,
        )
        if self.username is not None and self.token is not None:
            raise ConfigError("the schema registry takes a user name or a bearer token, not both")
        if self.password and self.username is None:
            raise ConfigError("the schema registry's password needs a user name")
        if not all(is_header_text(name) and is_header_text(value) for name, value in self.headers.items()):
            raise ConfigError("headers must be printable ASCII, and not empty")


def is_header_text(text: str) -> bool:
    """Return whether HTTP can carry `text`. The HTTP library's own refusal would quote it."""
    return text.isascii() and text.isprintable() and bool(text) and text == text.strip()


class RegistryEndpoint(NamedTuple):
    """A registry's URL without credentials or a final slash, and the user name and password that it had."""

    url: str
    login: tuple[str, str] | None


def parse_urls(text: str, settings: RegistrySettings | None = None) -> list[RegistryEndpoint]:
    """Parse URLs that are separated by commas. Raises `ConfigError`, which quotes no password."""
    scheme = "http"
    if settings is not None and settings.login_implies_https and (settings.username or settings.token or "@" in text):
        scheme = "https"
    endpoints = [_endpoint(url.strip(), scheme) for url in text.split(",") if url.strip()]
    if not endpoints:
        raise ConfigError("the schema registry's URL is empty; expected http://HOST:PORT or https://HOST:PORT")
    if "@" in text and endpoints[0].login is None and "://" not in text.partition(",")[2].partition("@")[0]:
        raise _invalid(text)  # a comma in a password
    return endpoints


def _endpoint(url: str, default_scheme: str) -> RegistryEndpoint:
    try:
        parts = urlsplit(url if "://" in url else f"{default_scheme}://{url}")
        is_valid = parts.scheme in ("http", "https") and parts.hostname and parts.port != 0
    except ValueError:
        raise _invalid(url) from None
    address = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}{parts.path.rstrip('/')}"
    if not is_valid or parts.query or parts.fragment or "@" in address or " " in address or not address.isprintable():
        raise _invalid(url)
    return RegistryEndpoint(
        address, (unquote(parts.username), unquote(parts.password or "")) if parts.username else None
    )


def _invalid(url: str) -> ConfigError:
    expected = "expected http://HOST:PORT or https://HOST:PORT"
    if "@" in url or url.count(":") > ("://" in url):  # may be a password, or the part of one before a comma
        return ConfigError(f"the schema registry's URL is invalid; {expected}, with any password percent-encoded")
    return ConfigError(f"the schema registry's URL is {url.partition('?')[0]!r}; {expected}")
