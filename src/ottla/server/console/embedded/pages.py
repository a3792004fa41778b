"""The console's process, which gets its requests from `relay`. It exits when the HTTP process does."""

import asyncio
import gc
import logging
from functools import partial

from starlette.types import Scope

from ottla.server.console.app import Console
from ottla.server.console.embedded.target import console_settings
from ottla.server.web.link import BrokerLink
from ottla.server.web.worker import run_worker

_log = logging.getLogger("ottla.server.console")


async def _serve(link: BrokerLink) -> None:
    gc.set_threshold(20_000)  # pages allocate several objects per partition, and almost no cycles
    _log.setLevel(logging.INFO)  # the broker applies its own level
    call = partial(link.call, timeout=None)
    settings = console_settings(await call("target"), link)
    console = Console(settings)

    async def respond(number: int, scope: Scope) -> None:
        try:
            if settings.registry is not None and settings.registry.ssl is not None:  # it may have been renewed
                settings.registry.ssl.load_verify_locations(cadata=await call("registry_certificate"))
            await console(scope, partial(call, "receive", number), partial(call, "send", number))
        except Exception:
            _log.exception("a request to the console failed")
        finally:
            link.notify("finish", number)

    async with asyncio.TaskGroup() as tasks:
        while True:
            tasks.create_task(respond(*await call("accept")))


def main(*arguments: str) -> None:
    run_worker(_serve, arguments, socket_count=0)
