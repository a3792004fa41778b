"""The conversations recorded with Kafka 4.4, on a cluster of one broker."""

import asyncio
from contextlib import asynccontextmanager, contextmanager

import pytest

from ottla.server.cluster.database.sessions import DatabaseSession
from ottla.server.cluster.store.object_store import ObjectStore
from tests.behaviour.moved_time import MovedTimeLoop, Threads
from tests.behaviour.recordings import listed, recorded_server
from tests.behaviour.replayer import replay_all
from tests.behaviour.scenario import areas, load_area


@pytest.fixture(autouse=True)
def stop_time_during_requests(monkeypatch):
    use, request = DatabaseSession.use, ObjectStore._request

    @contextmanager
    def busy():
        Threads._count(1)
        try:
            yield
        finally:
            Threads._count(-1)

    @asynccontextmanager
    async def counted_use(*arguments, **options):
        with busy():
            async with use(*arguments, **options) as connection:
                yield connection

    @asynccontextmanager
    async def counted_request(*arguments, **options):
        with busy():
            async with request(*arguments, **options) as wait:
                yield wait

    monkeypatch.setattr(DatabaseSession, "use", counted_use)
    monkeypatch.setattr(ObjectStore, "_request", counted_request)


@pytest.mark.soak
@pytest.mark.parametrize("auto_create", [True, False])
def test_conversations_hold_as_on_a_single_broker(cluster_settings, auto_create):
    scenarios = [one for area in areas() for one in load_area(area) if one.auto_create_topics is auto_create]
    # The lease expires in real time but is renewed in simulated time.
    settings = {"auto.create.topics.enable": str(auto_create), "ottla.cluster.lease.ms": "3600000"}

    async def replay():
        asyncio.get_running_loop().set_default_executor(Threads())
        async with recorded_server(cluster_settings | settings) as server:
            return await replay_all(scenarios, "127.0.0.1", server.listeners[0].port)

    with asyncio.Runner(loop_factory=MovedTimeLoop) as runner:
        outcomes = runner.run(replay())
    shared = {line.split(": ")[0] for line in listed("deliberate.txt")}
    results = {one.scenario.name: one.difference for one in outcomes if one.scenario.name not in shared}
    assert results
    assert {name: difference for name, difference in results.items() if difference} == {}
