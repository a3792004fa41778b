"""Runs each scenario with the asyncio and the blocking consumer and, if it takes `protocol`, with both protocols.

Scenarios are coroutines. With `OTTLA_REFERENCE_BOOTSTRAP`, they use that cluster instead of a broker of their own.
"""

import asyncio
import inspect
import os

import pytest

from ottla.testing.backend.settings import DEFAULT_SETTINGS
from ottla.testing.cluster import broker_in_thread
from tests.client.reference.scene import Scene


@pytest.fixture(scope="module")
def address():
    if given := os.environ.get("OTTLA_REFERENCE_BOOTSTRAP"):
        yield given
        return
    heartbeats = {f"group.{kind}.heartbeat.interval.ms": 20 for kind in ("consumer", "share")}
    with broker_in_thread({**DEFAULT_SETTINGS, **heartbeats}) as running:
        yield running.address


@pytest.fixture(params=["classic", "consumer"])
def protocol(request):
    return request.param


@pytest.fixture(params=["asyncio", "blocking"])
def scene(request, address):
    protocol = request.getfixturevalue("protocol") if "protocol" in request.fixturenames else "classic"
    return Scene(address, protocol, is_blocking=request.param == "blocking")


def pytest_pyfunc_call(pyfuncitem):
    if not inspect.iscoroutinefunction(pyfuncitem.obj):
        return None
    arguments = {name: pyfuncitem.funcargs[name] for name in inspect.signature(pyfuncitem.obj).parameters}

    async def run():
        async with arguments["scene"]:
            await pyfuncitem.obj(**arguments)

    asyncio.run(run())
    return True
