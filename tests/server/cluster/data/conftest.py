import asyncio

import pytest

from tests.server.cluster.data.harness import Cluster


@pytest.fixture
def cluster(tmp_path, database_url, store_url):
    with asyncio.Runner() as runner:
        cluster = Cluster(runner, tmp_path, database_url, store_url)
        yield cluster
        runner.run(cluster.close())
