"""Sources of bearer tokens: an OAuth 2.0 token endpoint (KIP-768), a file, or unsigned development tokens."""

import json
import re
import time
from base64 import b64encode
from collections.abc import Callable, Mapping
from functools import partial
from http import HTTPStatus
from http.client import HTTPException
from typing import Final
from urllib.error import HTTPError
from urllib.parse import quote_plus, urlencode, urlsplit
from urllib.request import Request, url2pathname, urlopen

lazy import jwt

from ottla._version import __version__
from ottla.client.network.renewal import current_context, renewable_context
from ottla.client.security.tokens import TokenCache, expiry_of
from ottla.common.config.files import read_text
from ottla.common.config.properties import check_utf8
from ottla.common.config.values import ConfigError
lazy from ottla.common.security.tls.contexts import client_context

TOKEN_URL: Final = "sasl.oauthbearer.token.endpoint.url"
TIMEOUT_SECONDS: Final = 10.0
MAX_RESPONSE_BYTES: Final = 1024 * 1024
MAX_REASON_LENGTH: Final = 300
REFRESH_AT: Final = 0.75
"""The fraction of a token's lifetime for which it is reused. Re-authentication comes later, so it gets a new token."""
HEADERS: Final = {"Accept": "application/json", "User-Agent": f"ottla/{__version__}"}
"""Gateways in front of identity providers block urllib's default User-Agent."""


def token_source(properties: Mapping[str, str], jaas_options: Mapping[str, str]) -> Callable[[], str]:
    """Return a blocking function that gives a current token. Raises `ConfigError`."""
    url = properties.get(TOKEN_URL, "")
    if url.startswith("file:"):
        return partial(_file_token, url2pathname(urlsplit(url).path))
    if url:
        return TokenCache(_ClientCredentials(url, properties, jaas_options), REFRESH_AT)
    try:
        claims, lifetime = _unsigned_claims(properties, jaas_options)
    except ValueError:
        raise ConfigError("sasl.mechanism: the lifetime or a number claim of the unsigned token is invalid") from None
    if not claims:
        raise ConfigError(f"{TOKEN_URL}: required for OAUTHBEARER, unless an unsigned development token is configured")
    return partial(_unsigned_token, claims, lifetime)


class _ClientCredentials:
    """The client credentials grant (RFC 6749, section 4.4)."""

    def __init__(self, url: str, properties: Mapping[str, str], options: Mapping[str, str]) -> None:
        prefix = "sasl.oauthbearer.client.credentials.client"
        client_id = properties.get(f"{prefix}.id") or options.get("clientId")
        secret = properties.get(f"{prefix}.secret") or options.get("clientSecret")
        scope = properties.get("sasl.oauthbearer.scope") or options.get("scope")
        if not url.startswith(("https://", "http://")) or "@" in url.split("/")[2]:
            raise ConfigError(f"{TOKEN_URL}: expected an https:, http: or file: URL without credentials")
        if not (client_id and secret):
            raise ConfigError(f"{TOKEN_URL}: requires {prefix}.id and {prefix}.secret")
        if properties.get("sasl.oauthbearer.header.urlencode") == "true":
            client_id, secret = quote_plus(client_id), quote_plus(secret)
        self._url = url
        self._secret = secret
        self._authorization = "Basic " + b64encode(f"{client_id}:{secret}".encode()).decode()
        self._body = urlencode({"grant_type": "client_credentials"} | ({"scope": scope} if scope else {})).encode()
        if ca_path := properties.get("https.ca.location"):
            options = {**options, "ssl.truststore.location": ca_path}
        self._tls = renewable_context(client_context, options)

    def __call__(self) -> tuple[str, float]:
        """Return a new token and its expiry. Raises `OSError` if a retry may succeed, otherwise `ValueError`."""
        now = time.time()
        request = Request(self._url, self._body, HEADERS)
        request.add_unredirected_header("Authorization", self._authorization)
        try:
            with urlopen(request, timeout=TIMEOUT_SECONDS, context=current_context(self._tls)) as response:
                body = response.read(MAX_RESPONSE_BYTES)
        except HTTPError as error:
            with error:
                if error.code >= HTTPStatus.INTERNAL_SERVER_ERROR or error.code == HTTPStatus.TOO_MANY_REQUESTS:
                    raise
                raise ValueError(f"the token endpoint returned HTTP {error.code}; {self._reason(error)}") from None
        except HTTPException as error:
            raise OSError(f"invalid HTTP response ({type(error).__name__})") from None
        try:
            document = json.loads(body)
            token, lifetime = document["access_token"].strip(), float(document.get("expires_in") or 0)
            return token, now + lifetime if lifetime else expiry_of(token)
        except ValueError, KeyError, TypeError, AttributeError, RecursionError:
            raise ValueError("the token endpoint's response has no access_token") from None

    def _reason(self, response: HTTPError) -> str:
        """Return the error of RFC 6749, section 5.2. Some providers quote the secret in it."""
        try:
            document = json.loads(response.read(MAX_RESPONSE_BYTES))
            reason = ": ".join(filter(None, (document["error"], document.get("error_description"))))
        except OSError, HTTPException, ValueError, KeyError, TypeError, RecursionError:
            return "check the client id and secret"
        return repr(re.sub(rf"(?<!\w){re.escape(self._secret)}(?!\w)", "(hidden)", reason)[:MAX_REASON_LENGTH])


def _file_token(path: str) -> str:
    token = read_text(TOKEN_URL, path).strip()
    check_utf8(token, f"{TOKEN_URL}: {path}")
    return token


def _unsigned_claims(properties: Mapping[str, str], options: Mapping[str, str]) -> tuple[dict[str, object], int]:
    """Return the claims and the lifetime in seconds, from librdkafka's or Java's configuration."""
    claims: dict[str, object] = {}
    if properties.get("enable.sasl.oauthbearer.unsecure.jwt") == "true":
        config = dict(item.partition("=")[::2] for item in properties.get("sasl.oauthbearer.config", "").split())
        if "principal" in config:
            claims[config.get("principalClaimName", "sub")] = config["principal"]
        if "scope" in config:
            claims[config.get("scopeClaimName", "scope")] = config["scope"].split(",")
        return claims, int(config.get("lifeSeconds", 3600))
    for option, value in options.items():
        kind, _, name = option.partition("_")
        if kind == "unsecuredLoginStringClaim":
            claims[name] = value
        elif kind == "unsecuredLoginNumberClaim":
            claims[name] = float(value)
        elif kind == "unsecuredLoginListClaim":
            claims[name] = value[1:].split(value[0]) if value[1:] else []  # the first character is the delimiter
    return claims, int(options.get("unsecuredLoginLifetimeSeconds", 3600))


def _unsigned_token(claims: Mapping[str, object], lifetime_seconds: int) -> str:
    now = int(time.time())
    return jwt.encode({**claims, "iat": now, "exp": now + lifetime_seconds}, "", algorithm="none")
