"""Chromium, and the consoles that it visits."""

import asyncio
import os
import threading
from contextlib import aclosing, closing, suppress
from types import SimpleNamespace

import pytest

from ottla.client import ProducerSettings
from ottla.client.sync import Admin, Producer
from ottla.common.clock import SystemClock
from ottla.server.console.app import Console
from ottla.server.console.settings import ConsoleSettings
from ottla.server.web.http_server import serve_http
from ottla.server.web.listening import listen, url_of
from tests.server.console.support import PATIENT, TIME_LIMITS
from tests.support.browser import chromium
from tests.support.web import FREE, serve_with_http, standalone_console


@pytest.fixture(scope="module")
def browser():
    with chromium() as started:
        yield started


@pytest.fixture
def page(browser):
    """A page that fails the test on a script error, a policy violation or an internal server error."""
    faults = []
    with browser.new_context() as context:
        page = context.new_page()
        page.on("pageerror", lambda error: faults.append(error.message))
        page.on("console", lambda line: "Content Security Policy" in line.text and faults.append(line.text))
        page.on("response", lambda response: response.status == 500 and faults.append(response.url))
        yield page
    assert faults == []


@pytest.fixture(scope="module")
def console(request, tmp_path_factory):
    """Ottla's own console, or `ottla console` for the suite's broker if that is another."""
    if os.environ.get("OTTLA_INTEROP_BROKER", "ottla") == "ottla":
        with serve_with_http(tmp_path_factory.mktemp("data")) as server:
            yield server
    else:
        address = request.getfixturevalue("broker").address
        with standalone_console(address, "-X", "default.api.timeout.ms=20000") as server:
            server.address = address
            yield server


class ShiftedClock(SystemClock):
    ahead_ms = 0

    def wall_ms(self):
        return super().wall_ms() + self.ahead_ms


@pytest.fixture
def local_console(console, monkeypatch):
    """A console in this process, so that a test can move its `clock` and patch its time limits."""
    for name in TIME_LIMITS:
        monkeypatch.setattr(f"ottla.{name}", 60)
    clock, loop = ShiftedClock(), asyncio.new_event_loop()

    async def serve(listener):
        async with aclosing(Console(ConsoleSettings(console.address, PATIENT), clock)) as application:
            with suppress(asyncio.CancelledError):
                await serve_http(application, listener, None)

    with closing(loop), closing(listen("the console", FREE)) as listener:
        task = loop.create_task(serve(listener))
        thread = threading.Thread(target=loop.run_until_complete, args=[task])
        thread.start()
        yield SimpleNamespace(url=url_of(listener), clock=clock)
        loop.call_soon_threadsafe(task.cancel)
        thread.join()


@pytest.fixture
def admin(console):
    with Admin(console.address) as admin:
        yield admin


@pytest.fixture
def producer(console, admin, topic):
    admin.create_topic(topic, partitions=1, configs={"max.message.bytes": "11000000"})
    with Producer(console.address, settings=ProducerSettings(max_request_size=11_000_000)) as producer:
        yield producer
