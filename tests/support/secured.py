"""A broker with logins and ACLs, its registry and its console, all on the test's event loop and one manual clock."""

import asyncio
import re
from contextlib import AsyncExitStack, aclosing, asynccontextmanager, closing, suppress
from dataclasses import replace
from typing import NamedTuple

import httpx
import jwt

from ottla.client.admin.admin import Admin
from ottla.server.console.app import Console
from ottla.server.console.settings import ConsoleSettings
from ottla.server.registry.app import Registry
from ottla.server.registry.storage.kafka_topic import KafkaTopic
from ottla.server.web.listening import listen, url_of
from ottla.server.web.logins import LoginListener, log_in
from ottla.testing.clock import ManualClock
from ottla.testing.cluster import RunningBroker, running_broker
from tests.common.security.support import UNSIGNED_JAAS
from tests.server.console.support import PATIENT, with_registry
from tests.support.acls import AUTHORIZER
from tests.support.registry import FREE, basic

ANN, PASSWORD, SCRAM, OAUTH = "User:ann", "secret", "SCRAM-SHA-256", "OAUTHBEARER"
SETTINGS = AUTHORIZER | {
    "listeners": f"SASL_PLAINTEXT://{FREE}",
    "sasl.enabled.mechanisms": f"{SCRAM},{OAUTH}",
    "listener.name.sasl_plaintext.oauthbearer.sasl.jaas.config": UNSIGNED_JAAS,
    "ottla.scram.initial.users": ",".join(f"{SCRAM}=[name={name},password={PASSWORD}]" for name in ("root", "ann")),
    "super.users": "User:root",
    "connection.failed.authentication.delay.ms": "0",
    "offsets.topic.num.partitions": "1",
    "transaction.state.log.num.partitions": "1",
}


class Secured(NamedTuple):
    """`admin` is a client of root, the super user. The user ann starts without permissions."""

    running: RunningBroker
    clock: ManualClock
    listener: LoginListener
    admin: Admin
    stack: AsyncExitStack

    @property
    def broker(self):
        return self.running.broker

    def token(self, seconds):
        """Return a bearer token of ann's. It expires after `seconds`, or up to a second earlier."""
        return jwt.encode({"sub": "ann", "exp": self.clock.wall_ms() // 1000 + seconds}, None, "none")

    def registry(self):
        registry = Registry(KafkaTopic(self.admin), [self.listener], clock=self.clock)
        self.stack.push_async_callback(registry.aclose)
        return registry

    def serve(self, registry):
        """Serve a registry on loopback, and return its URL."""
        socket = self.stack.enter_context(closing(listen("the registry", FREE)))
        self.stack.push_async_callback(_cancel, asyncio.create_task(registry.serve(socket)))
        return url_of(socket)

    async def console(self, registry_url=None, **settings):
        target = registry_url and replace(with_registry(registry_url), passes_login=True)
        settings = ConsoleSettings(self.running.address, PATIENT, [SCRAM, OAUTH], registry=target, **settings)
        return await self.stack.enter_async_context(aclosing(Console(settings, self.clock)))

    def client(self, application, authorization=""):
        """Return an HTTP client that calls a console or a registry without a socket."""
        transport, headers = httpx.ASGITransport(application), {"Authorization": authorization}
        client = httpx.AsyncClient(transport=transport, base_url="http://localhost:80", headers=headers)
        self.stack.push_async_callback(client.aclose)
        return client

    def caller(self, registry, user):
        return self.client(registry, basic(user, PASSWORD))

    async def visitor(self, console, user, secret=PASSWORD, mechanism=SCRAM):
        """Return an HTTP client that has logged in to a console. Its `csrf` is the token for forms."""
        client = self.client(console)
        form = {"csrf": await _csrf_token(client), "user": user, "password": secret, "mechanism": mechanism}
        assert (await client.post("/login", data=form)).status_code == 303
        client.csrf = await _csrf_token(client)
        return client


async def _csrf_token(client):
    """Any page has one: in the form that logs in, or in the one that logs out."""
    page = await client.get("/missing", follow_redirects=True)
    return re.search(r'name="csrf" value="(.*?)"', page.text)[1]


async def _cancel(task):
    task.cancel()
    with suppress(asyncio.CancelledError):
        await task


@asynccontextmanager
async def secured():
    clock = ManualClock()
    async with running_broker(SETTINGS, clock=clock) as running, AsyncExitStack() as stack:
        listener = LoginListener(running.address, PATIENT, [SCRAM, OAUTH])
        _, admin = await log_in([listener], SCRAM, "root", PASSWORD)
        stack.push_async_callback(admin.close)
        yield Secured(running, clock, listener, admin, stack)
