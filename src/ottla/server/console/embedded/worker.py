"""The HTTP process: /metrics, /healthz, /readyz and the way to the console. It exits when its broker does."""

import asyncio
import socket
from typing import Final

from starlette.applications import Starlette
from starlette.requests import Request
from starlette.responses import PlainTextResponse, Response
from starlette.routing import Mount, Route
from starlette.types import Receive, Scope, Send

from ottla.server.console.embedded.relay import Relay
from ottla.server.web.http_server import serve_http
from ottla.server.web.link import BrokerLink, BrokerUnavailable, ConsoleTarget
from ottla.server.web.worker import fetch_tls_context, run_worker

METRICS_TYPE: Final = "text/plain; version=0.0.4; charset=utf-8"
STARTUP_WAIT_SECONDS: Final = 0.5


class _Endpoints:
    def __init__(self, link: BrokerLink) -> None:
        self._link = link
        # Completes when the broker has started. A string says why there is no console.
        self._target: asyncio.Task[ConsoleTarget | str] = asyncio.create_task(link.call("target", timeout=None))
        self._scrape: asyncio.Task[bytes] | None = None
        self._relay: Relay | None = None

    async def healthz(self, request: Request) -> Response:
        if self._target.done():  # a long recovery must not fail a liveness probe
            await self._link.call("ping")
        return PlainTextResponse("ok\n")

    async def readyz(self, request: Request) -> Response:
        await self._require_started()
        problems = await self._link.call("readiness")
        return PlainTextResponse("\n".join(problems or ["ready"]) + "\n", 503 if problems else 200)

    async def metrics(self, request: Request) -> Response:
        await self._require_started()
        if self._scrape is None or self._scrape.done():  # concurrent scrapes share the broker's work
            self._scrape = asyncio.create_task(self._link.call("metrics"))
        return Response(await asyncio.shield(self._scrape), media_type=METRICS_TYPE)

    async def console(self, scope: Scope, receive: Receive, send: Send) -> None:
        await self._require_started()
        if isinstance(target := self._target.result(), str):
            refusal = PlainTextResponse(f"{target}\n/metrics, /healthz and /readyz are available.\n", 403)
            await refusal(scope, receive, send)
            return
        if self._relay is None or self._relay.has_ended:  # started by a visit: many brokers are only scraped
            self._relay = Relay(self._link)
        await self._relay(scope, receive, send)

    async def _require_started(self) -> None:
        await asyncio.wait([self._target], timeout=STARTUP_WAIT_SECONDS)
        if not self._target.done():
            raise BrokerUnavailable("the broker is starting")


async def _unavailable(request: Request, error: Exception) -> Response:
    return PlainTextResponse(f"{error}\n", 503)


async def _serve(listener: socket.socket, link: BrokerLink) -> None:
    endpoints = _Endpoints(link)
    routes = [
        Route("/metrics", endpoints.metrics),
        Route("/healthz", endpoints.healthz),
        Route("/readyz", endpoints.readyz),
        Mount("", endpoints.console),
    ]
    app = Starlette(routes=routes, exception_handlers={BrokerUnavailable: _unavailable})
    await serve_http(app, listener, await fetch_tls_context(link))


def main(*arguments: str) -> None:
    run_worker(_serve, arguments)
