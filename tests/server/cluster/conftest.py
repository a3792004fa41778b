"""One PostgreSQL and one SeaweedFS per test process; a new database and store prefix per test.

Tests that stop or promote a server start their own. A test that uses the fixture `database_store` always has its
objects in the database, and one that uses `seaweedfs` in a bucket. The others can run on either: by default on the kind
that `ON_DATABASE` selects, with OTTLA_TEST_STORE=database or s3 on that, and with `other` on the kind that is not their
default.
"""

import os
import socket
import threading
from types import SimpleNamespace

import pytest

from tests.server.cluster.services import Postgres, isolated_seaweedfs
from tests.support.needs import add_needs

ON_DATABASE = ("control/test_membership.py", "control/test_share_groups.py", "test_mirror.py", "test_registry.py")


def has_bucket(item):
    """Tell whether the fixture `store_url` gives this test a bucket, rather than the database."""
    if "database_store" in item.fixturenames:
        return False
    by_default = not item.path.as_posix().endswith(ON_DATABASE)
    choices = {"": by_default, "other": not by_default, "s3": True, "database": False}
    return "seaweedfs" in item.fixturenames or choices[os.environ.get("OTTLA_TEST_STORE", "")]


def pytest_itemcollected(item):
    if "store_url" in item.fixturenames and has_bucket(item):
        add_needs(item, "seaweedfs")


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
    return request.getfixturevalue("seaweedfs").create_store() if has_bucket(request.node) else "database"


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
