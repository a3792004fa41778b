"""A released cluster's data opens intact, and its brokers can be replaced one at a time under load."""

import asyncio
import subprocess
from contextlib import ExitStack, closing, nullcontext, suppress

import pytest

from ottla.client import sync
from ottla.client.admin.configs import ConfigResource
from ottla.cluster.database.migrations import MIGRATIONS
from ottla.cluster.services import open_services
from ottla.cluster.tools.check import check_cluster
from ottla.cluster.tools.store_move import move_store
from tests.cluster.brokers import Cluster
from tests.cluster.numbers import NUMBERED_PARTITIONS, TOPIC, Numbers, spawn
from tests.released.history import LATEST, RELEASES, MissingHistory, extract, facts_of, oldest_and_latest
from tests.released.snapshot import SETTINGS, contents, unpack, without_new_fields
from tests.support.polling import wait_until
from tests.support.process import command, refused
from tests.support.web import serve_with_http

CLUSTER_RELEASES = [release for release in RELEASES if "cluster" in facts_of(release)["stored"]]
UPGRADES = [
    pytest.param(release.name, store, marks=() if (release.name, store) == (LATEST, "s3") else pytest.mark.soak)
    for release in CLUSTER_RELEASES
    for store in ("s3", "database")
    if store == "s3" or "database" in facts_of(release)["stored"]
]
HANGING_RELEASES = ("0.2.0", "0.3.0")
"""On Python 3.11, these sometimes hang on SIGTERM, because `asyncio.wait_for` swallows a cancellation."""
COLLECT_AT_ONCE = {"ottla.cluster.delete.delay.ms": "0", "log.initial.task.delay.ms": "1000"}


def findings(database_url, store_url):
    async def check():
        services = await open_services(database_url, store_url, create_as=None)
        try:
            return await check_cluster(services, lambda _: lambda _: None, is_deep=True)
        finally:
            services.database.close()

    return asyncio.run(check()).findings


def move_objects(database_url, store_url, target):
    async def move():
        services = await open_services(database_url, store_url)
        with closing(services.database):
            await move_store(services, target, lambda _: lambda _: None)

    asyncio.run(move())


def restore(dump, database_url):
    subprocess.run(["psql", "-Xq", "-v", "ON_ERROR_STOP=1", "-f", dump, database_url], check=True)


def applied_migrations(postgres, database_url):
    return set(postgres.sql("select name from ottla.migration", database_url).split())


@oldest_and_latest(CLUSTER_RELEASES)
def test_a_released_cluster_opens_intact(release, postgres, database_url, tmp_path):
    unpack(release / "data.tar.gz", tmp_path)
    restore(tmp_path / "cluster.sql", database_url)
    recorded, store_url = facts_of(release)["stored"]["cluster"], (tmp_path / "store").as_uri()
    services = {"ottla.cluster.database": database_url, "ottla.cluster.store": store_url}
    with serve_with_http(tmp_path / "cache", settings=SETTINGS | COLLECT_AT_ONCE | services) as broker:
        assert without_new_fields(contents(broker, recorded), recorded) == recorded
    assert applied_migrations(postgres, database_url) == set(MIGRATIONS)
    assert findings(database_url, store_url) == []

    move_objects(database_url, store_url, "database")
    services["ottla.cluster.store"] = "database"
    with serve_with_http(tmp_path / "cache", settings=SETTINGS | COLLECT_AT_ONCE | services) as broker:
        assert without_new_fields(contents(broker, recorded), recorded) == recorded


@oldest_and_latest([one for one in RELEASES if "database" in facts_of(one)["stored"]])
def test_a_released_cluster_with_its_objects_in_the_database_opens_intact(release, database_url, tmp_path):
    unpack(release / "data.tar.gz", tmp_path)
    restore(tmp_path / "database.sql", database_url)
    recorded = facts_of(release)["stored"]["database"]
    services = {"ottla.cluster.database": database_url, "ottla.cluster.store": "database"}
    with serve_with_http(tmp_path / "cache", settings=SETTINGS | COLLECT_AT_ONCE | services) as broker:
        assert without_new_fields(contents(broker, recorded), recorded) == recorded
    assert findings(database_url, "database") == []


@pytest.fixture
def previous_source(tmp_path, version):
    try:
        extract(version, tmp_path, "src")
    except MissingHistory as error:
        pytest.skip(str(error))
    return tmp_path / "src"


@pytest.mark.parametrize("version", ["0.3.0", pytest.param("0.2.0", marks=pytest.mark.soak)])
def test_a_release_without_the_database_store_refuses_a_cluster_whose_objects_have_moved(
    database_url, previous_source, tmp_path
):
    (store := tmp_path / "store").mkdir()
    move_objects(database_url, store.as_uri(), "database")
    serve = command(
        tmp_path / "cache", f"ottla.cluster.database={database_url}", f"ottla.cluster.store={store.as_uri()}"
    )
    status, message = refused(["env", f"PYTHONPATH={previous_source}", *serve])
    assert status == 1 and "has schema version 2" in message


@pytest.mark.parametrize("version", ["0.3.0"])
def test_a_release_without_the_database_store_serves_the_objects_once_they_are_moved_out(
    database_url, previous_source, tmp_path, monkeypatch
):
    pytest.importorskip("lz4", reason="0.3.0 needs it to read the records, and it has no wheel for Python 3.15")
    (release,) = (one for one in RELEASES if one.name == "0.4.0")
    unpack(release / "data.tar.gz", tmp_path)
    restore(tmp_path / "database.sql", database_url)
    (store := tmp_path / "moved").mkdir()
    move_objects(database_url, "database", store.as_uri())
    settings = SETTINGS | {"ottla.cluster.database": database_url, "ottla.cluster.store": store.as_uri()}
    recorded = {key: value for key, value in facts_of(release)["stored"]["database"].items() if key != "metrics"}
    monkeypatch.setenv("PYTHONPATH", str(previous_source))
    with serve_with_http(tmp_path / "cache", settings=settings) as broker:
        assert without_new_fields(contents(broker, recorded), recorded) == recorded


def hold_reserve(postgres, database_url, *, is_released):
    """Make brokers of 0.5.0 fill their reserve, or release it as on a full disk."""
    if is_released:
        refuse = "create function refuse() returns trigger language plpgsql as 'begin raise disk_full; end'"
        postgres.sql(
            f"{refuse}; create trigger refuse before insert on ottla.reserve execute function refuse()", database_url
        )
    change = f"size_bytes = {16 << 20}, is_released = {is_released}"
    postgres.sql(f"update ottla.reserve_state set {change}", database_url)
    if is_released:
        reported = "select count(*) from ottla.report where content like '%has filled up%'"
        wait_until(lambda: postgres.sql(reported, database_url) == "3", "the limit on records")
    else:
        wait_until(lambda: postgres.sql("select pg_relation_size('ottla.reserve')", database_url) != "0", "the reserve")


@pytest.mark.seaweedfs
@pytest.mark.timeout(600)
@pytest.mark.parametrize(("version", "store"), UPGRADES)
def test_a_rolling_upgrade_under_load_loses_nothing(
    request, postgres, database_url, version, store, previous_source, tmp_path
):
    def wait_for_writes():
        """Wait until all brokers lead partitions, and have sealed a segment of each."""
        sealed = """select count(distinct lease), count(distinct number)
                    from ottla.partition join ottla.segment using (topic_id, number)
                    where object_key like '%/' || replace(lease::text, '-', '') || '/%'"""
        wait_until(lambda: postgres.sql(sealed, database_url) == f"3|{NUMBERED_PARTITIONS}", "writes on every broker")

    def restart(node, stop, source):
        may_hang = node.source is not None and version in HANGING_RELEASES
        with suppress(AssertionError) if may_hang else nullcontext():  # `stop` has then killed it
            stop()
        node.source = source
        node.start()

    def replace(node, stop, source):
        restart(node, stop, source)
        wait_for_writes()

    store_url = request.getfixturevalue("seaweedfs").create_store() if store == "s3" else store
    cluster_settings = {"ottla.cluster.database": database_url, "ottla.cluster.store": store_url}
    cluster = Cluster(tmp_path, cluster_settings | COLLECT_AT_ONCE, "offsets.topic.num.partitions=3")
    for node in cluster.nodes:
        node.source = previous_source
    first, numbers = cluster.nodes[0], Numbers(200 if store == "s3" else 1000)  # enough to be sealed directly
    with cluster, ExitStack() as cleanup:
        with sync.Admin(cluster.address) as admin:
            admin.create_topic(TOPIC, partitions=NUMBERED_PARTITIONS, configs={"segment.bytes": str(1 << 20)})
        clients = [spawn(cleanup, work, cluster.addresses) for work in (numbers.write, numbers.verify)]
        wait_for_writes()

        if version == "0.5.0":
            hold_reserve(postgres, database_url, is_released=store == "database")
        restart(first, first.stop, None)
        assert applied_migrations(postgres, database_url) == set(MIGRATIONS)
        postgres.sql("drop function if exists refuse cascade", database_url)  # space is added
        wait_until(lambda: postgres.sql("select count(*) from ottla.reserve_state", database_url) == "0", "no limit")
        wait_for_writes()
        with sync.Admin(first.address) as admin:  # earlier releases must tolerate the setting
            cap = {"ottla.cluster.max.total.bytes": str(1 << 40)}
            assert not any(admin.alter_configs({ConfigResource.broker(None): cap}).values())
        replace(first, first.kill, previous_source)  # old brokers fence a new one, and one starts on the new tables
        for node in cluster.nodes:
            replace(node, node.stop, None)

        numbers.should_stop.set()
        for client in clients:
            client.join()
            assert client.exitcode == 0
        numbers.verify(cluster.addresses)
    assert postgres.sql("select pg_relation_size('ottla.reserve')", database_url) == "0"
    assert findings(database_url, store_url) == []
