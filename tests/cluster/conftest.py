"""One PostgreSQL and one SeaweedFS per test process; a new database and store prefix per test.

Tests that stop or promote a server start their own.
"""

from __future__ import annotations

import os

import pytest

from tests.cluster.services import Postgres, SeaweedFS


@pytest.fixture(scope="session")
def postgres():
    with Postgres() as server:
        yield server


@pytest.fixture(scope="session")
def seaweedfs():
    """Also replaces the AWS variables, so that neither this process nor its children contact a cloud."""
    with SeaweedFS() as server, pytest.MonkeyPatch.context() as patch:
        for name in [name for name in os.environ if name.startswith("AWS_")]:
            patch.delenv(name)
        for name, value in server.environment.items():
            patch.setenv(name, value)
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
