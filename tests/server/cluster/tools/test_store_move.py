"""`ottla cluster move-store`."""

import asyncio
from contextlib import closing
from unittest.mock import patch

import pytest

from ottla.server.broker.metadata.lost_ids import EPOCH_MARGIN
from ottla.server.cluster.errors import DatabaseError, StoreError
from ottla.server.cluster.services import open_services
from ottla.server.cluster.store.object_store import ObjectStore
from ottla.server.cluster.tools import store_move
from ottla.server.server import StartError
from tests.server.cluster.tools.harness import contents, fill, serve
from tests.support.ports import find_free_port

STORE = "ottla.cluster.store"
pytestmark = pytest.mark.usefixtures("database_store")


@pytest.fixture
def expected(tmp_path, tool, cluster_settings):
    """The contents of a cluster with sealed segments, and inline and uploaded tails."""

    async def extend(broker):
        await broker.append("orders", b"inline")
        await broker.append("orders", bytes(500_000), partition=1)
        return await contents(broker)

    serve(tmp_path / "source", fill)
    tool("import", tmp_path / "source")
    return serve(tmp_path / "cache", extend, cluster_settings)


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "store").mkdir()
    return tmp_path / "store"


def test_objects_move_out_and_back(expected, tmp_path, tool, sql, cluster_settings, seaweedfs, monkeypatch):
    monkeypatch.setattr(store_move, "PART_BYTES", 100_000)
    monkeypatch.setattr(store_move, "BLOCK_BYTES", 200_000)
    bucket = seaweedfs.create_store()
    for target, version in [(bucket, "1"), ("database", "2"), (bucket, "1")]:
        objects = int(sql("select count(*) from (select object_key from segment union select object_key from wal) k"))
        assert tool("move-store", target)["objects"] == objects - 1  # inline rows have no key
        assert sql("select format_version from cluster") == version
        assert (sql("select count(*) from chunk") == "0") is (target == bucket)
        with pytest.raises(StartError, match="keeps its objects in"):
            serve(tmp_path / "cache", contents, cluster_settings)
        cluster_settings[STORE] = target
        assert not tool("check", "--deep")["findings"]
        assert serve(tmp_path / "cache", contents, cluster_settings) == expected
        serve(tmp_path / "cache", lambda broker: broker.append("orders", bytes(400_000)), cluster_settings)
        expected = serve(tmp_path / "cache", contents, cluster_settings)


def test_a_move_resumes_and_trusts_no_copy_unread(expected, tmp_path, tool, cluster_settings, folder, monkeypatch):
    monkeypatch.setattr(store_move, "BLOCK_BYTES", 200_000)
    put = ObjectStore.put

    async def corrupting(store, key, data):
        await put(store, key, data[::-1])

    with patch.object(ObjectStore, "put", corrupting):
        assert "differs from what was written" in tool("move-store", folder.as_uri(), code=1)
    with patch.object(store_move, "_switch", side_effect=StoreError("interrupted")):
        tool("move-store", folder.as_uri(), code=3)
    assert serve(tmp_path / "cache", contents, cluster_settings) == expected
    damaged = max(folder.glob("*/*/*"), key=lambda path: path.stat().st_size)
    damaged.write_bytes(b"damaged" + damaged.read_bytes()[7:])  # only in its first block

    moved = tool("move-store", folder.as_uri())
    assert moved["total_bytes"] - moved["reused_bytes"] == damaged.stat().st_size
    assert serve(tmp_path / "cache", contents, cluster_settings | {STORE: folder.as_uri()}) == expected


def test_a_broker_stops_the_move_or_is_stopped_by_it(expected, tmp_path, tool, cluster_settings, database_url, folder):
    switch = store_move._switch

    async def after_a_broker(*arguments):
        await asyncio.to_thread(serve, tmp_path / "cache", contents, cluster_settings)
        await switch(*arguments)

    async def paused_through_the_move():
        with closing((await open_services(database_url, "database")).database) as database:
            await asyncio.to_thread(asyncio.run, move())
            async with database.session().use() as connection:
                await connection.execute("insert into lease (id, node_id) values (gen_random_uuid(), 1)")

    async def move():
        services = await open_services(database_url, "database")
        with closing(services.database):
            await store_move.move_store(services, folder.as_uri(), lambda _: lambda _: None)

    with patch.object(store_move, "_switch", after_a_broker):
        assert "ran during the move" in tool("move-store", folder.as_uri(), code=1)
    with pytest.raises(DatabaseError, match="objects have moved"):
        asyncio.run(paused_through_the_move())


@pytest.mark.parametrize(
    "change",
    ["update cluster set state = 'halted'", "update lease set fenced = false"],
    ids=["halted", "joining"],
)
def test_a_move_stops_while_others_may_write_objects(expected, tool, sql, folder, change):
    switch = store_move._switch

    async def after_the_change(*arguments):
        sql(change)
        await switch(*arguments)

    with patch.object(store_move, "_switch", after_the_change):
        assert "ran during the move" in tool("move-store", folder.as_uri(), code=1)
    assert sql("select count(*) from chunk") != "0"


def test_a_backup_that_is_moved_at_once_still_skips_ids(expected, tool, postgres, database_url, folder):
    copy = postgres.copy_database(database_url)
    epoch = "select min(leader_epoch) from ottla.partition"
    tool("move-store", folder.as_uri(), "-o", f"ottla.cluster.database={copy}")
    assert int(postgres.sql(epoch, copy)) == int(postgres.sql(epoch, database_url)) + EPOCH_MARGIN


def test_an_unsuitable_target_or_missing_data_changes_nothing(expected, tool, sql, postgres, database_url, folder):
    assert "already" in tool("move-store", "database", code=1)
    assert "not a valid URL" in tool("move-store", "elsewhere", code=1)
    other, copy = folder.with_name("other"), postgres.copy_database(database_url)
    other.mkdir()
    asyncio.run(open_services(postgres.create_database(), other.as_uri()))
    assert "belongs to another cluster" in tool("move-store", other.as_uri(), code=1)
    tool("move-store", folder.as_uri(), "-o", f"ottla.cluster.database={copy}")
    assert "another copy" in tool("move-store", folder.as_uri(), code=1)
    sql("delete from chunk where object_key = (select object_key from segment where number = 2)")
    assert "orders-2" in tool("move-store", folder.as_uri(), code=1)
    assert sql("select format_version from cluster") == "2"
    assert [one["partition"] for one in tool("accept-loss", "--yes")["losses"]] == ["orders-2"]


def test_objects_do_not_move_to_an_endpoint_that_the_url_does_not_name(expected, tool, sql, seaweedfs, monkeypatch):
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", seaweedfs.endpoint)
    target = seaweedfs.create_store().replace(f":{seaweedfs.port}", f":{find_free_port()}")
    assert "AWS_ENDPOINT_URL_S3 overrides" in tool("move-store", target, code=1)
    assert sql("select format_version from cluster") == "2"


def test_held_objects_move_too(expected, tool, sql, folder):
    """They may be the only copy of some records."""
    key = sql("select regexp_replace(min(object_key), '[0-9]+$', '1000') from segment")
    sql(f"insert into chunk values ('{key}', 0, 'held'); insert into garbage values ('{key}', now() + '7 days')")
    tool("move-store", folder.as_uri())
    assert (folder / key).read_bytes() == b"held"
