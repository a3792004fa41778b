"""The schema registry of a test broker. It is imported and started on first use."""

import asyncio
import socket
from collections.abc import Callable
from contextlib import aclosing, closing
from dataclasses import replace
from functools import partial
from http import HTTPStatus
from typing import Final

from starlette.responses import JSONResponse
from starlette.types import Receive, Scope, Send

from ottla.errors import BrokerNotAvailable
from ottla.server.broker.broker import Broker
from ottla.server.broker.runtime.time_slices import Steps
from ottla.server.engines.base import StartError
from ottla.server.registry.app import CLIENT_DEFAULTS, Registry
from ottla.server.registry.storage.broker_topic import BrokerTopic
from ottla.server.web.http_server import serve_http
from ottla.server.web.listening import CannotListen, listen, url_of
from ottla.server.web.logins import LoginListener
from ottla.server.web.own_broker import login_listener
from ottla.testing.backend.config import REGISTRY_HOSTS
from ottla.testing.backend.host import BrokerHost
from ottla.testing.backend.loop_thread import BrokerThread
from ottla.testing.backend.ports import check_free
from ottla.testing.options import REGISTRY_CLIENT_ID

ALLOWED_HOSTS: Final = ("host.docker.internal", "host.containers.internal")

_OUTAGE: Final = {"error_code": 503, "message": "The registry is down, because the test has called registry_down()"}
_CLIENT: Final = replace(CLIENT_DEFAULTS, connection=replace(CLIENT_DEFAULTS.connection, client_id=REGISTRY_CLIENT_ID))


class RegistryHost:
    """Serves on a thread and a port of its own, which outlive the broker's restarts. The broker must be running."""

    def __init__(self, host: BrokerHost, fixed_port: int | None = None) -> None:
        """Raises `StartError` if the fixed port cannot be used."""
        self._host = host
        self._listeners = _login_listeners(host)
        self._allowed_hosts = (*ALLOWED_HOSTS, *host.server.config.items(REGISTRY_HOSTS))
        self._socket = _listen(fixed_port)
        self.url = url_of(self._socket)
        self._thread = BrokerThread()
        self._generation = 0
        self._thread.run(self._start())
        host.note_registry()

    def reset(self) -> None:
        """Forget what was read, because the broker's data has been replaced. Call it with the host's lock."""
        self._generation += 1
        self._thread.run(self._replace_registry())

    def close(self) -> None:
        """Call it without the host's lock, for which a request may be waiting."""
        with closing(self._socket):
            self._thread.close()

    async def _start(self) -> None:
        self._following = self._follow_new_registry()
        self._serving = asyncio.create_task(serve_http(self._respond, self._socket))

    async def _replace_registry(self) -> None:
        self._following.cancel()
        self._following = self._follow_new_registry()

    def _follow_new_registry(self) -> asyncio.Task[None]:
        async def follow(registry: Registry) -> None:
            async with aclosing(registry):
                await registry.follow()

        topic = BrokerTopic(partial(self._run, self._generation))
        self._registry = Registry(topic, self._listeners, self._allowed_hosts)
        return asyncio.create_task(follow(self._registry))

    async def _respond(self, scope: Scope, receive: Receive, send: Send) -> None:
        fault = next((fault for fault in self._host.registry_faults.copy() if fault.is_active), None)
        if fault is None:
            await self._registry(scope, receive, send)
        else:
            fault.hits += 1
            await JSONResponse(_OUTAGE, HTTPStatus.SERVICE_UNAVAILABLE)(scope, receive, send)

    async def _run[T](self, generation: int, steps: Callable[[Broker], Steps[T]]) -> T:
        def run() -> T:
            with self._host.lock:
                if not self._host.is_running or generation != self._generation:
                    raise BrokerNotAvailable("the test broker is stopped")
                return self._host.run(steps)

        return await asyncio.to_thread(run)


def _listen(fixed_port: int | None) -> socket.socket:
    """Clients get the URL of a free port from us, but they know a fixed port as one of `localhost`."""
    if fixed_port is None:
        return listen("the registry", "127.0.0.1:0")
    check_free([fixed_port], usual_owner="a schema registry's container")
    try:
        return listen("the registry", f"localhost:{fixed_port}")
    except CannotListen as error:  # for example, a port below 1024 needs a privilege
        raise StartError(str(error)) from None


def _login_listeners(host: BrokerHost) -> list[LoginListener]:
    """Callers log in and have permissions as with `ottla serve --registry`."""
    server = host.server
    if server.broker.authorizer is None and not any(listener.uses_sasl for listener in server.config.listeners):
        return []
    own = server.own_listeners()
    targets = own.choose("registry", "its address", is_local=True, allows_anonymous=False)
    listeners = [login_listener(target, _CLIENT, own.certificate) for target in targets]
    nodes = ",".join(host.addresses.values())  # any of them may be stopped
    return [one._replace(bootstrap=nodes) if one.bootstrap in host.addresses.values() else one for one in listeners]
