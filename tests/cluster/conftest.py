"""One PostgreSQL and one SeaweedFS per test process; a new database and store prefix per test.

Tests that stop or promote a server start their own.
"""

from __future__ import annotations

import pytest

from tests.cluster.services import Postgres, isolated_seaweedfs


@pytest.fixture(scope="session")
def postgres():
    with Postgres() as server:
        yield server


@pytest.fixture(scope="session")
def seaweedfs():
    with isolated_seaweedfs() as server:
        yield server


@pytest.fixture
def database_url(postgres):
    url = postgres.create_database()
    yield url
    postgres.drop_database(url)


@pytest.fixture
def store_url(seaweedfs):
    return seaweedfs.create_store()


@pytest.fixture
def cluster_settings(database_url, store_url):
    return {"ottla.cluster.database": database_url, "ottla.cluster.store": store_url}


@pytest.fixture(autouse=True)
def safeguard(request, monkeypatch):
    """Applies the parameter of `safeguards.control`."""
    if remove := getattr(request, "param", None):
        remove(monkeypatch)
