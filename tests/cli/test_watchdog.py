"""What `ottla serve` does about a blocked event loop, a shutdown that hangs and a log that nobody reads."""

import asyncio
import re
import socket
import subprocess
import sys
import textwrap
import threading
import time
from contextlib import suppress
from types import SimpleNamespace

import pytest

from ottla.cli.serve import watchdog
from ottla.cli.serve.watchdog import LoopWatchdog, WatchedExecutor
from ottla.common.health.waits import AWAITED_SECONDS, Waits
from tests.support.polling import wait_until
from tests.support.process import READY, TERM, command, launched, serving


def hurried(preparation):
    """Return a command for `ottla` whose limits pass a hundred times sooner, after `preparation` has run."""
    code = f"""
import asyncio, os, threading
from ottla.server import server
from ottla.cli import main
from ottla.cli.serve import watchdog
from ottla.cli.common import queued_output
watchdog.TICK_SECONDS, watchdog.SHUTDOWN_SECONDS = 0.01, 0.3
start = server.Server.start
async def start_and_prepare(self):
    await start(self)
{textwrap.indent(textwrap.dedent(preparation), "    ")}
server.Server.start = start_and_prepare
main.main()
"""
    return (sys.executable, "-c", code)


def test_a_blocked_event_loop_is_logged_while_it_lasts(tmp_path):
    program = hurried("asyncio.get_running_loop().call_later(0, lambda: os.read(0, 1))")
    with launched(command(tmp_path, program=program), stdin=subprocess.PIPE) as broker, broker.process.stdin:
        broker.wait_for_output(r"ERROR .* the event loop has not finished in 30 s\n.* check the disks in=<string>:\d+")
        before = broker.output.count("resolved: ")
        broker.process.stdin.close()
        broker.wait_until(lambda: broker.output.count("resolved: ") > before)


def test_a_shutdown_that_waits_for_a_hung_thread_ends_with_1_and_says_why(tmp_path):
    program = hurried("self.broker.offload.submit(threading.Event().wait, print)")
    with serving(command(tmp_path, program=program)) as broker:
        assert broker.stop() == 1
        assert re.search(r"ottla: the shutdown is incomplete, because .* does not finish", broker.output)


def test_a_long_step_of_a_shutdown_is_not_abandoned_where_threads_have_no_cpu_clock(monkeypatch):
    reasons, ticks = [], []
    monkeypatch.setattr(watchdog, "TICK_SECONDS", 0.001)
    monkeypatch.setattr(watchdog, "SHUTDOWN_SECONDS", 0)
    waits = Waits()
    without_clock = SimpleNamespace(begin_on_thread=waits.begin, tick=waits.tick, overdue=waits.overdue)
    monkeypatch.setattr(watchdog, "Health", lambda: SimpleNamespace(waits=without_clock, check_waits=lambda: None))
    monkeypatch.setattr(time, "process_time", lambda: len(ticks))

    async def stop_slowly():
        LoopWatchdog(Waits(), lambda: not ticks.append(None), reasons.append)
        wait_until(lambda: len(ticks) > 2 * AWAITED_SECONDS)

    asyncio.run(stop_slowly())
    assert not reasons


def test_the_watchdog_ends_with_its_loop(monkeypatch):
    """Otherwise it would take the closed loop for a blocked one, and end a program that has called `main`."""
    monkeypatch.setattr(watchdog, "TICK_SECONDS", 0.001)

    async def start():
        before = set(threading.enumerate())
        LoopWatchdog(Waits(), lambda: False, print)
        return [thread for thread in set(threading.enumerate()) - before if thread.name == "ottla-watchdog"]

    (thread,) = asyncio.run(start())
    wait_until(lambda: not thread.is_alive())


def test_work_of_the_default_executor_is_tracked():
    waits, released = Waits(), threading.Event()
    with WatchedExecutor(waits) as executor:
        result = executor.submit(released.wait, timeout=60)
        wait_until(lambda: [waits.tick() for _ in range(400)] and waits.overdue())
        released.set()
    assert result.result()
    assert not waits.overdue()


def flood_log(address, count):
    """Each invalid frame is logged."""
    host, port = address.rsplit(":", 1)
    for _ in range(count):
        with socket.create_connection((host, int(port)), timeout=30) as connection, suppress(ConnectionResetError):
            connection.sendall(b"\xff" * 8)
            assert not connection.recv(1)


@pytest.mark.slow
def test_a_broker_whose_log_nobody_reads_serves_and_stops(tmp_path):
    arguments = command(tmp_path, program=hurried("queued_output.EXIT_SECONDS, watchdog.TICK_SECONDS = 0.1, 1"))
    with (
        launched(arguments, stdout=subprocess.PIPE, stderr=subprocess.PIPE, text=True) as broker,
        broker.process.stdout as out,
        broker.process.stderr as errors,
    ):
        flood_log(out.readline().removeprefix(READY), 700)
        assert broker.stop(TERM) == 0
        assert 30 < len(errors.readlines()) < 700
    assert (tmp_path / ".kafka_cleanshutdown").exists()
