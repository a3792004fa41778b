"""Admits only the visitors who know a token, for a console that acts with a login of its own.

Every user of a machine can reach its loopback ports, even one who cannot read the file with that login. So the command
prints an address with a random token. The first page that a browser opens with it sets a cookie for all others.
"""

import secrets
from typing import Final
from urllib.parse import urlencode

from starlette.datastructures import MutableHeaders
from starlette.requests import Request
from starlette.responses import PlainTextResponse
from starlette.types import ASGIApp, Message, Receive, Scope, Send

from ottla.server.console.visit import cookie_name

PARAMETER: Final = "token"
REFUSAL: Final = "This console needs its token. Open the address that `ottla console` has printed.\n"


class RequireToken:
    """ASGI middleware."""

    def __init__(self, app: ASGIApp, token: str) -> None:
        self._app = app
        self._token = token

    async def __call__(self, scope: Scope, receive: Receive, send: Send) -> None:
        request = Request(scope)
        name = cookie_name(request, PARAMETER)
        if not any(map(self._is_token, (request.query_params.get(PARAMETER, ""), request.cookies.get(name, "")))):
            await PlainTextResponse(REFUSAL, 403)(scope, receive, send)
            return
        if PARAMETER not in request.query_params:
            await self._app(scope, receive, send)
            return

        async def send_with_cookie(message: Message) -> None:
            if message["type"] == "http.response.start":
                secure = "; Secure" if request.url.scheme == "https" else ""
                cookie = f"{name}={self._token}; Path=/; HttpOnly; SameSite=lax{secure}"
                MutableHeaders(scope=message).append("Set-Cookie", cookie)
            await send(message)

        # Pages copy their parameters into links, which people pass on.
        others = [pair for pair in request.query_params.multi_items() if pair[0] != PARAMETER]
        await self._app({**scope, "query_string": urlencode(others).encode()}, receive, send_with_cookie)

    def _is_token(self, text: str) -> bool:
        return secrets.compare_digest(text.encode(), self._token.encode())
