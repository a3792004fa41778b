"""Opening a cluster: creation, and one clear line without secrets for every wrong setting."""

import asyncio
from contextlib import closing
from dataclasses import replace
from types import SimpleNamespace

import pytest

from ottla.server.cluster.database.sessions import Database
from ottla.server.cluster.errors import ClusterError, CorruptData, DatabaseError, MissingObject, StoreError
from ottla.server.cluster.limits import COMMAND_LIMITS
from ottla.server.cluster.services import MARKER_KEY, open_services
from ottla.server.cluster.store.interface import PART_BYTES
from ottla.server.cluster.store.object_store import ObjectStore
from tests.server.cluster.services import SECRET_KEY
from tests.support.polling import until
from tests.support.ports import free_ports

pytestmark = pytest.mark.usefixtures("seaweedfs")


def refusal(database_url, store_url, **options):
    with pytest.raises(ClusterError) as raised:
        asyncio.run(open_services(database_url, store_url, **options))
    message = str(raised.value)
    assert not any(secret in message for secret in ("\n", "hunter", SECRET_KEY))
    return message


async def keys(store_url):
    return [found.key async for page in ObjectStore(store_url).list("") for found in page]


def has_schema(postgres, database_url):
    return bool(postgres.sql("select 1 from pg_namespace where nspname = 'ottla'", database_url))


@pytest.mark.parametrize("is_in_database", [False, True])
def test_brokers_that_start_together_create_one_cluster(database_url, store_url, is_in_database):
    async def start():
        url = "database" if is_in_database else store_url
        return await asyncio.gather(*(open_services(database_url, url) for _ in range(5)))

    assert len({(one.cluster_id, one.store_id, one.state) for one in asyncio.run(start())}) == 1
    assert asyncio.run(keys(store_url)) == ([] if is_in_database else [MARKER_KEY])


def test_an_interrupted_creation_is_finished(postgres, database_url, store_url):
    first = asyncio.run(open_services(database_url, store_url))
    postgres.sql("update ottla.cluster set state = 'creating'", database_url)
    asyncio.run(first.store.delete([MARKER_KEY]))
    second = asyncio.run(open_services(database_url, store_url))
    assert (second.cluster_id, second.state) == (first.cluster_id, "active")


@pytest.mark.parametrize(
    ("url", "expected"),
    [
        ("mysql://ottla:hunter2@127.0.0.1:{port}/x", "not a valid URL"),
        ("postgresql://ottla:hunter/2@127.0.0.1:{port}/x", "percent-encoded"),
        ("postgresql://ottla@127.0.0.1:{port}/x?hunter2", "not a valid URL"),
        ("postgresql://ottla:hunter2@127.0.0.1:{closed}/x", "connection refused"),
        ("postgresql://ottla@127.0.0.1:{port}/x?password=hunter2", 'database "x" does not exist'),
        ("postgresql://eve:hunter2@127.0.0.1:{port}/postgres", 'role "eve" does not exist'),
    ],
)
def test_a_wrong_database_changes_nothing(postgres, store_url, url, expected):
    assert expected in refusal(url.format(port=postgres.port, closed=free_ports(1)[0]), store_url)
    assert asyncio.run(keys(store_url)) == []


def test_a_wrong_store_changes_nothing(postgres, seaweedfs, database_url, store_url, monkeypatch, tmp_path):
    assert "bucket does not exist" in refusal(database_url, store_url.replace("//ottla/", "//absent/"))
    assert "not a valid URL" in refusal(database_url, store_url.replace("s3://", "s3://key:hunter2@"))
    assert "unknown parameter" in refusal(database_url, store_url + "&secret=hunter2")
    assert "endpoint" in refusal(database_url, store_url.replace("http://", ""))
    assert "refused" in refusal(database_url, store_url.replace(f":{seaweedfs.port}", f":{free_ports(1)[0]}"))
    assert "does not exist" in refusal(database_url, (tmp_path / "unmounted").as_uri())
    for name, value in [("SECRET_ACCESS_KEY", "hunter2"), ("ACCESS_KEY_ID", "hunter2"), ("ACCESS_KEY_ID", "hunter\n")]:
        monkeypatch.setenv(f"AWS_{name}", value)
        assert name in refusal(database_url, store_url)
    assert not has_schema(postgres, database_url)


def test_the_database_and_the_store_must_belong_together(postgres, seaweedfs, database_url, store_url):
    asyncio.run(open_services(database_url, store_url, cluster_id="same"))
    other_database, other_store = postgres.create_database(), seaweedfs.create_store()
    assert "another cluster" in refusal(other_database, store_url)
    assert "is not the store of cluster same" in refusal(database_url, other_store)
    assert "contains no Ottla cluster" in refusal(other_database, other_store, create_as=None)
    assert not has_schema(postgres, other_database) and asyncio.run(keys(other_store)) == []
    asyncio.run(open_services(other_database, other_store, cluster_id="same"))
    assert "another cluster" in refusal(database_url, other_store)
    assert "belongs to cluster same" in refusal(database_url, store_url, cluster_id="other")


def test_a_proxys_page_is_not_taken_for_another_cluster(database_url, store_url):
    services = asyncio.run(open_services(database_url, store_url))
    asyncio.run(services.store.replace(MARKER_KEY, b"<html>Down for maintenance</html>"))
    assert "is not JSON; does a proxy respond" in refusal(database_url, store_url)


def test_an_ambiguous_database_creates_no_cluster_and_keeps_an_existing_one(postgres, database_url, store_url, caplog):
    ambiguous = f"{database_url}?dbname=postgres"
    assert "psql prefers the parameter dbname" in refusal(ambiguous, store_url)
    assert not has_schema(postgres, database_url)
    created = asyncio.run(open_services(database_url, store_url))
    assert asyncio.run(open_services(ambiguous, store_url)).store_id == created.store_id
    assert f"the database {database_url.rpartition('/')[2]!r}" in caplog.text


def test_a_failed_login_names_a_plus_sign_in_the_password(database_url, store_url):
    assert "%2B" in refusal(database_url.replace("ottla@", "eve@") + "?password=hunter+2", store_url)


def test_an_overridden_endpoint_creates_no_cluster_and_keeps_an_existing_one(
    postgres, seaweedfs, database_url, store_url, monkeypatch, caplog
):
    monkeypatch.setenv("AWS_ENDPOINT_URL_S3", seaweedfs.endpoint)
    ambiguous = store_url.replace(f":{seaweedfs.port}", f":{free_ports(1)[0]}")
    assert "AWS_ENDPOINT_URL_S3 overrides" in refusal(database_url, ambiguous)
    assert not has_schema(postgres, database_url) and asyncio.run(keys(store_url)) == []
    created = asyncio.run(open_services(database_url, store_url))
    assert not caplog.text
    assert asyncio.run(open_services(database_url, ambiguous)).store_id == created.store_id
    assert caplog.text.rstrip().endswith(f"at {seaweedfs.endpoint}")


def test_a_newer_schema_is_refused(postgres, database_url, store_url):
    asyncio.run(open_services(database_url, store_url))
    postgres.sql("update ottla.cluster set format_version = 99", database_url)
    assert "schema version 99" in refusal(database_url, store_url)


@pytest.mark.parametrize(
    ("statement", "timeout", "expected"),
    [
        ("select pg_sleep(60)", 0.05, "no response"),
        ("do $$ begin raise warning 'unsure'; end $$", 10, "unsure"),
        (
            "begin; create temp table t (n int unique initially deferred); insert into t values (1), (1); commit",
            10,
            "duplicate key",
        ),
        ("begin; select pg_terminate_backend(pg_backend_pid()); commit", 10, "closed|terminat"),
    ],
    ids=["timeout", "warning", "failed commit", "lost connection"],
)
def test_a_session_fails_on_timeouts_and_warnings_and_reconnects(database_url, statement, timeout, expected):
    async def scenario():
        session = Database(database_url, limits=replace(COMMAND_LIMITS, work_seconds=0.2)).session()
        with pytest.raises(DatabaseError, match=expected):
            async with session.use(timeout) as connection:
                await connection.execute(statement)
        async with session.use() as connection:
            assert await connection.fetchval("select 1") == 1
        session.close()

    asyncio.run(scenario())


def test_an_unmounted_folder_is_an_outage_and_not_an_empty_store(database_url, tmp_path):
    mount_point = tmp_path / "store"
    mount_point.mkdir()

    async def scenario():
        store = (await open_services(database_url, mount_point.as_uri())).store
        await store.put("a/1", b"kept")
        share = mount_point.rename(tmp_path / "share")
        mount_point.mkdir()
        for request in (store.put("a/2", b""), store.get("a/1"), store.delete(["a/1"]), anext(store.list("a"))):
            with pytest.raises(StoreError, match="is the share mounted"):
                await request
        share.rename(mount_point)  # fails unless the mount point is still empty
        assert await store.get("a/1") == b"kept"

    asyncio.run(scenario())


@pytest.mark.parametrize("kind", ["bucket", "folder", "database"])
def test_all_stores_behave_alike(database_url, store_url, tmp_path, kind):
    url = {"bucket": store_url, "folder": tmp_path.as_uri(), "database": "database"}[kind]

    async def parts():
        for _ in range(3):
            yield b"ab" * (2 << 20)

    async def scenario():
        database, store, *_ = await open_services(database_url, url)
        await store.put("a/large", parts())
        await store.put("a/small", b"first")
        await store.put_if_absent("a/small", b"second")
        assert await store.get("a/small") == b"first"
        assert await store.get_range("a/large", (12 << 20) - 3, 3) == b"bab"
        await store.put("a/empty", b"")
        await store.put("ab/other", b"")
        assert (await store.get("a/large"), await store.get("a/empty")) == (b"ab" * (6 << 20), b"")
        assert await listed(store) == {"a/large": 12 << 20, "a/small": 5, "a/empty": 0}
        for key, position in [("a/small", 0), ("a/small", 2), ("a/small", 5), ("a/small", 99), ("a/empty", 0)]:
            with pytest.raises(CorruptData):
                await store.get_range(key, position, 10)
        await store.delete(["a/absent", "a/large", "a/empty"])
        with pytest.raises(MissingObject):
            await store.get_range("a/large", 0, 1)
        with pytest.raises(MissingObject):
            await store.get("a/empty")
        assert await listed(store) == {"a/small": 5}
        database.close()

    async def listed(store):
        return {key: size async for page in store.list("a") for key, size in page}

    asyncio.run(scenario())


def test_a_port_is_not_offered_again_before_its_server_binds_it():
    assert not set(free_ports(500)) & set(free_ports(500))


def test_a_half_written_object_in_a_folder_is_neither_read_nor_listed(tmp_path):
    url = f"file://{tmp_path}"
    store = ObjectStore(url)

    async def parts():
        yield bytes(PART_BYTES)
        yield bytes(PART_BYTES)
        await until(lambda: any(path.stat().st_size for path in tmp_path.iterdir()))
        assert [path.name for path in tmp_path.iterdir()] == ["key#1"]
        assert await keys(url) == []
        with pytest.raises(MissingObject):
            await store.get("key")

    asyncio.run(store.put("key", parts()))

    assert asyncio.run(keys(url)) == ["key"]


def test_an_object_in_a_folder_is_synced_with_its_directories(database_url, tmp_path, monkeypatch):
    async def scenario():
        database, store, *_ = await open_services(database_url, tmp_path.as_uri())
        with closing(database):
            monkeypatch.setattr("ottla.server.cluster.store.folder.LocalFileSystem", lambda: filesystem)
            await store.put("a/b/1", b"records")

    synced = []
    filesystem = SimpleNamespace(sync_file=synced.append, sync_directory=synced.append)
    asyncio.run(scenario())
    assert synced == [str(tmp_path / name) for name in ("a/b/1", "a/b", "a", "")]
