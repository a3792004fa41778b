"""The engine conformance suite on the cluster engine. The one difference: a committed log cannot be truncated."""

import asyncio

import pytest

from tests.server.cluster.data.harness import OTHER, TP
from tests.server.engines.conformance import Engine, EngineConformance
from tests.support.polling import until


@pytest.fixture(params=[pytest.param("bucket", marks=pytest.mark.seaweedfs), "database"])
def store_url(request):
    return "database" if request.param == "database" else request.getfixturevalue("seaweedfs").create_store()


@pytest.fixture
def engine(cluster):
    log = cluster.run(cluster.start(TP, OTHER)).log
    leadership = log.leadership

    async def run():
        await until(lambda: not leadership.committer.uncommitted_bytes)
        await until(lambda: not any(led.start_change for led in leadership.serving.values()))
        await asyncio.sleep(0)

    return Engine(log, lambda: cluster.run(run()), is_durable_at_once=False)


class TestClusterEngine(EngineConformance):
    pass
