"""Child processes that hang, and the HTTP process's replacement. tests/server/storage/test_worker.py has more."""

import asyncio
import logging
import socket
import threading
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress

import pytest

from ottla import launcher
from ottla.common.health.health import Health
from ottla.common.system import child_watchdog
from ottla.server.web import supervisor
from tests.support.polling import until


def is_dropped(client):
    with suppress(BlockingIOError):
        return client.recv(1) == b""


def test_only_a_silent_child_is_killed():
    kills = []
    watchdog = child_watchdog.Watchdog(lambda: kills.append(True))
    for _ in range(3):
        watchdog.reset()
        for _ in range(child_watchdog.SILENT_CHECKS):
            watchdog.check()
    assert not kills
    watchdog.check()
    assert kills


def test_a_frozen_application_is_not_started_as_an_interpreter(monkeypatch):
    monkeypatch.setattr(launcher, "HAS_INTERPRETER", False)
    with pytest.raises(OSError, match="frozen"):
        launcher.start(launcher.program("ottla.server.storage.worker"))


def test_an_http_process_that_hangs_is_reported_and_replaced(monkeypatch):
    async def run(listener, client):
        health, calls = Health(), {"target": lambda: asyncio.sleep(0, "no console")}
        task = asyncio.create_task(
            supervisor.supervise("ottla.server.console.embedded.worker", listener, calls, logging.getLogger(), health)
        )
        try:
            (problem,) = await until(health.problems)
            assert "did not respond" in problem.message
            await until(lambda: is_dropped(client), "the end of a connection that nothing serves")
            await until(lambda: not health.problems())
        finally:
            task.cancel()
            await asyncio.wait([task])

    def program(module):
        if hanging:
            return hanging.pop()
        monkeypatch.undo()
        return launcher.program(module)

    hanging = [["-c", "import time; time.sleep(600)"]] * 2
    monkeypatch.setattr(child_watchdog, "CHECK_SECONDS", 0.001)
    monkeypatch.setattr(launcher, "program", program)
    monkeypatch.setattr(supervisor, "RESTART_SECONDS", 0.01)
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as client:
        client.setblocking(False)
        asyncio.run(run(listener, client))


@pytest.mark.slow
def test_an_http_process_that_crashes_before_it_serves_stays_a_problem(caplog):
    """The registry's process connects to the broker first, and then fails on an invalid key store."""

    async def run(listener, client):
        key_store = {"ssl.keystore.location": "missing.pem"}
        task = asyncio.create_task(
            supervisor.supervise("ottla.server.registry.worker", listener, {}, logging.getLogger(), Health(), key_store)
        )
        try:
            await until(lambda: is_dropped(client) or "resolved" in caplog.text)
        finally:
            task.cancel()
            await asyncio.wait([task])

    caplog.set_level("INFO")
    with socket.create_server(("127.0.0.1", 0)) as listener, socket.create_connection(listener.getsockname()) as client:
        client.setblocking(False)
        asyncio.run(run(listener, client))
    assert [message.partition(";")[0] for message in caplog.messages] == ["the HTTP process exited with status 1"]


def test_a_silent_child_that_computes_is_killed_only_as_an_endless_loop(monkeypatch):
    readings = []

    def cpu_seconds(_):
        readings.append(len(readings) + 1.0)
        return readings[-1]

    monkeypatch.setattr(child_watchdog, "CHECK_SECONDS", 0.001)
    monkeypatch.setattr(child_watchdog, "cpu_seconds", cpu_seconds)
    monkeypatch.setattr(launcher, "program", lambda _: ["-c", "import time; time.sleep(600)"])
    assert "did not respond" in asyncio.run(supervisor.run_child("slow", [], {}))
    assert max(readings, default=0) > 300


def test_a_killed_child_is_collected_even_if_its_task_is_cancelled_while_no_thread_is_free(monkeypatch):
    async def serve_and_cancel(*_):
        asyncio.get_running_loop().run_in_executor(None, is_thread_free.wait, 90)
        asyncio.get_running_loop().call_soon(asyncio.current_task().cancel)

    def start_and_note(*arguments, **options):
        children.append(start(*arguments, **options))
        return children[-1]

    async def run():
        asyncio.get_running_loop().set_default_executor(ThreadPoolExecutor(max_workers=1))
        with pytest.raises(asyncio.CancelledError):
            await asyncio.create_task(supervisor.run_child("slow", [], {}))
        is_thread_free.set()

    children, start, is_thread_free = [], launcher.start, threading.Event()
    monkeypatch.setattr(launcher, "program", lambda _: ["-c", "import time; time.sleep(600)"])
    monkeypatch.setattr(launcher, "start", start_and_note)
    monkeypatch.setattr(supervisor, "serve_calls", serve_and_cancel)
    asyncio.run(run())
    assert children[0].returncode is not None
