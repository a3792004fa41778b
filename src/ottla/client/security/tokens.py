"""Keeps bearer tokens until they expire, so that a client outlasts a short outage of its identity provider.

Times are the wall clock's, since tokens also age while the machine is suspended.
"""

import json
import time
from base64 import urlsafe_b64decode
from collections.abc import Callable
from typing import Final

from ottla.client.runtime.logs import client_logger

RETRY_SECONDS: Final = 10.0
"""The longest pause after a failed refresh."""

_log = client_logger(__name__)


def expiry_of(token: str) -> float:
    """Return the `exp` claim of a JWT without verifying it, or 0 for any other token."""
    try:
        return float(json.loads(urlsafe_b64decode(token.split(".")[1]))["exp"])
    except LookupError, ValueError, TypeError, OverflowError, RecursionError:
        return 0.0


class HeldToken:
    """The latest token, if there is one."""

    def __init__(self) -> None:
        self._held = "", 0.0  # one attribute, because threads share it

    def hold(self, token: str, expires_at: float) -> None:
        self._held = token, expires_at

    def discard(self, token: str) -> None:
        """Forget a token that a broker has rejected."""
        if token == self._held[0]:
            self._held = "", 0.0

    def despite(self, error: Exception) -> str | None:
        """Return the held token although its refresh failed with `error`, or None if the token has expired."""
        token, expires_at = self._held
        seconds = expires_at - time.time()
        if seconds <= 0:
            return None
        _log.warning(
            "cannot refresh the bearer token, so logins fail in %.0f s unless this is fixed: %s", seconds, error
        )
        return token


class TokenCache(HeldToken):
    """Calls `request` for a token and its expiry once the fraction `refresh_at` of the last one's life has passed."""

    def __init__(self, request: Callable[[], tuple[str, float]], refresh_at: float) -> None:
        super().__init__()
        self._request = request
        self._fraction = refresh_at
        self._refresh_at = 0.0

    def __call__(self) -> str:
        token, expires_at = self._held
        now = time.time()
        if now < min(self._refresh_at, expires_at):
            return token
        try:
            token, expires_at = self._request()
        except (OSError, ValueError) as error:
            if (held := self.despite(error)) is None:
                raise
            self._refresh_at = time.time() + min(RETRY_SECONDS, (expires_at - now) / 4)
            return held
        self.hold(token, expires_at)
        self._refresh_at = now + (expires_at - now) * self._fraction
        return token
