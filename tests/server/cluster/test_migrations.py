"""Schema migrations run once and atomically, and do not hold up running brokers."""

import asyncio
from dataclasses import replace

import pytest

from ottla.server.cluster.database import migrations
from ottla.server.cluster.errors import ClusterError, DatabaseError
from ottla.server.cluster.limits import COMMAND_LIMITS
from ottla.server.cluster.services import open_services

ADD_COLUMN = "alter table lease add column note text"


@pytest.fixture
def urls(database_url, tmp_path):
    asyncio.run(open_services(database_url, tmp_path.as_uri()))
    return database_url, tmp_path.as_uri()


def test_brokers_that_start_together_apply_a_migration_once(postgres, urls, monkeypatch):
    async def start():
        await asyncio.gather(*(open_services(*urls) for _ in range(4)))

    with monkeypatch.context() as next_release:
        next_release.setitem(migrations.MIGRATIONS, "next", ADD_COLUMN)
        asyncio.run(start())
    assert postgres.sql("select count(note) from ottla.lease", urls[0]) == "0"
    assert asyncio.run(open_services(*urls)).state == "active", "the previous release still starts"


def test_a_failed_migration_leaves_nothing_behind(postgres, urls, monkeypatch):
    monkeypatch.setitem(migrations.MIGRATIONS, "next", f"{ADD_COLUMN}; select 1 / 0")
    with pytest.raises(DatabaseError, match="division by zero"):
        asyncio.run(open_services(*urls))
    monkeypatch.setitem(migrations.MIGRATIONS, "next", ADD_COLUMN)
    asyncio.run(open_services(*urls))
    assert postgres.sql("select count(note) from ottla.lease", urls[0]) == "0"


def test_a_migration_gives_way_to_a_backup(urls, monkeypatch):
    async def scenario():
        database = (await open_services(*urls)).database
        monkeypatch.setitem(migrations.MIGRATIONS, "next", ADD_COLUMN)
        async with database.session().transaction(60) as backup:
            await backup.execute("set idle_in_transaction_session_timeout = 0; lock lease in access share mode")
            with pytest.raises(DatabaseError, match="such as a backup"):
                await open_services(*urls, limits=replace(COMMAND_LIMITS, retry_seconds=0))
        await open_services(*urls)
        database.close()

    asyncio.run(scenario())


@pytest.mark.parametrize(
    "undo", ["alter table ottla.segment drop constraint segment_pkey", "drop trigger catch_up_seq on ottla.lease"]
)
def test_an_unfinished_restore_is_refused(postgres, urls, undo):
    postgres.sql(undo, urls[0])
    with pytest.raises(ClusterError, match="only partly restored"):
        asyncio.run(open_services(*urls))
