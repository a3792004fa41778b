"""One PostgreSQL and one SeaweedFS per test process; a new database and store prefix per test.

Tests that stop or promote a server start their own. A test that uses the fixture `database_store` always has its
objects in the database, and one that uses `seaweedfs` in a bucket. The others can run on either: by default on the kind
that `ON_DATABASE` selects, and with OTTLA_TEST_STORE=database or s3 on that.
"""

from __future__ import annotations

import os
import socket
import threading
from types import SimpleNamespace

import pytest

from tests.cluster.services import Postgres, isolated_seaweedfs

ON_DATABASE = ("control/test_membership.py", "control/test_share_groups.py", "test_mirror.py", "test_registry.py")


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
def database_store():
    return "database"


@pytest.fixture
def store_url(request):
    default = "database" if request.path.as_posix().endswith(ON_DATABASE) else "s3"
    is_wanted = os.environ.get("OTTLA_TEST_STORE", default) == "database" and "seaweedfs" not in request.fixturenames
    if is_wanted or "database_store" in request.fixturenames:
        return "database"
    return request.getfixturevalue("seaweedfs").create_store()


@pytest.fixture
def cluster_settings(database_url, store_url):
    return {"ottla.cluster.database": database_url, "ottla.cluster.store": store_url}


@pytest.fixture
def slow_lookups(monkeypatch):
    """The first lookup of `name` takes `seconds`, as with a silent name server. It is the name of 127.0.0.1."""
    lookups, is_over, look_up = SimpleNamespace(name="slow.test", seconds=60), threading.Event(), socket.getaddrinfo

    def look_up_slowly(host, *arguments, **options):
        if host == lookups.name:
            host = "127.0.0.1"
            is_over.wait(lookups.seconds)
            is_over.set()
        return look_up(host, *arguments, **options)

    monkeypatch.setattr(socket, "getaddrinfo", look_up_slowly)
    yield lookups
    is_over.set()
