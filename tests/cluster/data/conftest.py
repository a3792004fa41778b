from __future__ import annotations

import asyncio

import pytest

from ottla.cluster.data import uploader
from tests.cluster.data.harness import Cluster


@pytest.fixture
def cluster(tmp_path, database_url, store_url, monkeypatch):
    monkeypatch.setattr(uploader, "MAX_HEDGES", 0)  # tests hold and count uploads
    with asyncio.Runner() as runner:
        cluster = Cluster(runner, tmp_path, database_url, store_url)
        yield cluster
        runner.run(cluster.close())
