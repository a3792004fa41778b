"""Each release's cluster data opens intact, and the previous release's brokers can be replaced under load."""

import asyncio
import subprocess
from contextlib import ExitStack, closing

import pytest

from ottla.client import sync
from ottla.server.cluster.database.migrations import MIGRATIONS
from ottla.server.cluster.services import open_services
from ottla.server.cluster.tools.check import check_cluster
from ottla.server.cluster.tools.store_move import move_store
from tests.released.history import LATEST, RELEASES, MissingHistory, extract, facts_of, oldest_and_latest
from tests.released.snapshot import SETTINGS, contents, unpack, without_new_fields
from tests.server.cluster.brokers import LONG_LEASE, Cluster
from tests.server.cluster.numbers import NUMBERED_PARTITIONS, TOPIC, Numbers, spawn
from tests.support.polling import wait_until
from tests.support.web import serve_with_http

CLUSTER_RELEASES = [release for release in RELEASES if "cluster" in facts_of(release)["stored"]]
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
    with serve_with_http(tmp_path / "cache", settings=SETTINGS | LONG_LEASE | COLLECT_AT_ONCE | services) as broker:
        assert without_new_fields(contents(broker, recorded), recorded) == recorded
    assert applied_migrations(postgres, database_url) >= set(MIGRATIONS)
    assert findings(database_url, store_url) == []

    move_objects(database_url, store_url, "database")
    services["ottla.cluster.store"] = "database"
    with serve_with_http(tmp_path / "cache", settings=SETTINGS | LONG_LEASE | COLLECT_AT_ONCE | services) as broker:
        assert without_new_fields(contents(broker, recorded), recorded) == recorded


@oldest_and_latest([one for one in RELEASES if "database" in facts_of(one)["stored"]])
def test_a_released_cluster_with_its_objects_in_the_database_opens_intact(release, database_url, tmp_path):
    unpack(release / "data.tar.gz", tmp_path)
    restore(tmp_path / "database.sql", database_url)
    recorded = facts_of(release)["stored"]["database"]
    services = {"ottla.cluster.database": database_url, "ottla.cluster.store": "database"}
    with serve_with_http(tmp_path / "cache", settings=SETTINGS | LONG_LEASE | COLLECT_AT_ONCE | services) as broker:
        assert without_new_fields(contents(broker, recorded), recorded) == recorded
    assert findings(database_url, "database") == []


@pytest.fixture
def previous_source(tmp_path):
    try:
        extract(LATEST, tmp_path, "src")
    except MissingHistory as error:
        pytest.skip(str(error))
    return tmp_path / "src"


@pytest.mark.seaweedfs
@pytest.mark.timeout(600)
@pytest.mark.parametrize("store", ["s3", pytest.param("database", marks=pytest.mark.soak)])
def test_a_rolling_upgrade_under_load_loses_nothing(request, postgres, database_url, store, previous_source, tmp_path):
    def wait_for_writes():
        """Wait until all brokers lead partitions, and have sealed a segment of each."""
        sealed = """select count(distinct lease), count(distinct number)
                    from ottla.partition join ottla.segment using (topic_id, number)
                    where object_key like '%/' || replace(lease::text, '-', '') || '/%'"""
        wait_until(lambda: postgres.sql(sealed, database_url) == f"3|{NUMBERED_PARTITIONS}", "writes on every broker")

    def replace(node, stop, source):
        stop()
        node.source = source
        node.start()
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

        replace(first, first.stop, None)
        assert applied_migrations(postgres, database_url) >= set(MIGRATIONS)
        replace(first, first.kill, previous_source)  # old brokers fence a new one, and one starts on the new tables
        for node in cluster.nodes:
            replace(node, node.stop, None)

        numbers.should_stop.set()
        for client in clients:
            client.join()
            assert client.exitcode == 0
        numbers.verify(cluster.addresses)
    assert findings(database_url, store_url) == []
