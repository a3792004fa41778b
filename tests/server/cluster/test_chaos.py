"""Brokers, PostgreSQL and the store fail under load. Nothing acknowledged is lost, duplicated, reordered or partial.

librdkafka writes numbered records and follows them, while the transaction history checker runs its own producers.
When the faults stop, every broker must lead and serve again without a restart.
At the end all brokers and caches are destroyed, and brokers with other ids must serve the same data.
"""

import asyncio
import time
from contextlib import ExitStack
from random import Random

import pytest

from ottla.cli.commands.ready import why_not_ready
from ottla.cli.common.cluster_services import DATABASE, STORE, existing_cluster
from ottla.client import sync
from ottla.server.cluster.tools.health import read_health
from tests.server.broker.transactions.harness import PARTITIONS
from tests.server.broker.transactions.history import COMMITTED, History
from tests.server.cluster.brokers import LEASE_SECONDS, Cluster
from tests.server.cluster.numbers import NUMBERED_PARTITIONS, TOPIC, WAIT_SECONDS, Numbers, spawn
from tests.server.cluster.proxy import EXPIRED_TOKEN, Proxy
from tests.server.cluster.routing import RoutedConnection
from tests.server.cluster.services import Postgres
from tests.support.polling import wait_until
from tests.support.process import command, refused

SETTINGS = (
    "offsets.topic.num.partitions=6",
    "transaction.state.log.num.partitions=6",
    "ottla.cluster.inline.bytes.per.second=3000000",
)
QUICK_FAULTS = (
    "kill",
    "pause",
    "terminate",
    "restart_database",
    "promote_standby",
    "break_store",
    "silence_database_host",
    "refuse_connections",
    "expire_credentials",
    "break_cache",
)
ALL_FAULTS = (
    *QUICK_FAULTS,
    "silence_connections",
    "delete_cached_files",
    "empty_object",
    "cut_wal_row",
    "restore_drill",
)
DATABASE_FAULTS = ("kill", "restart_database", "promote_standby")
"""The quick selection for a cluster whose objects are in the database."""
ALL_DATABASE_FAULTS = tuple(
    one for one in ALL_FAULTS if one not in ("break_store", "expire_credentials", "restore_drill")
)
LONG = [pytest.mark.soak, pytest.mark.timeout(3600)]


class Chaos:
    """The system under test, with the interface that `History` expects of a broker."""

    def __init__(self, cleanup, folder, seaweedfs, faults, seed):
        """Without `seaweedfs` the objects are in the database."""
        self._faults = faults
        self.rng = Random(seed)
        self.on_request = lambda: None
        self._enter, self._folder = cleanup.enter_context, folder
        self._primary = self._enter(Postgres())
        database_url = self._primary.create_database()
        self._add_standby()
        self._hosts = [self._enter(Proxy(self._primary.port)) for _ in range(2)]
        self._stores = [self._enter(Proxy(seaweedfs.port)) for _ in range(3 if seaweedfs else 0)]
        hosts = ",".join(f"127.0.0.1:{host.port}" for host in self._hosts)
        self._services = {
            DATABASE: database_url.replace(f"127.0.0.1:{self._primary.port}", hosts),
            STORE: seaweedfs.create_store() if seaweedfs else "database",
        }
        self.cluster = Cluster(folder, self._services, *SETTINGS, settings_of=self._own_store)
        for node in self.cluster.nodes:
            node.has_quick_checks = True  # or a broker with several faults would stay out for minutes
        self._enter(self.cluster)
        self._schedule, self.connections = [], []
        self.wire = self.connect()

    def _own_store(self, node_id):
        return [f"{STORE}={self._stores[node_id - 1].route(self._services[STORE])}"] if self._stores else []

    def connect(self, on_lost=lambda: None):
        self.connections.append(RoutedConnection(self._addresses, on_lost))
        return self.connections[-1]

    def _addresses(self):
        self.on_request()
        return self.cluster.addresses.split(",")

    async def fail(self):
        self._schedule = self._schedule or self.rng.sample(self._faults, len(self._faults))
        fault = self._schedule.pop()
        print(time.strftime("%X"), fault)
        await asyncio.to_thread(getattr(self, fault))
        await asyncio.sleep(self.rng.uniform(0, 1))  # the next fault may hit the recovery

    def kill(self):
        self.cluster.kill()
        self.cluster.start()

    def pause(self):
        node = self.rng.choice(self.cluster.nodes)
        node.pause()
        time.sleep(LEASE_SECONDS * 1.5)
        node.resume()

    def terminate(self):
        self.rng.choice(self.cluster.nodes).restart()

    def restart_database(self):
        self._primary.stop()
        time.sleep(self.rng.uniform(0, LEASE_SECONDS * 1.5))
        self._primary.start()
        self._primary.require_standby()

    def promote_standby(self):
        self._primary.stop()
        self._primary = self._standby
        self._primary.promote()
        self._add_standby()
        for host in self._hosts:
            host.target_port = self._primary.port

    def break_store(self):
        for store in self._stores:
            store.responses.clear()  # uploads succeed without the brokers knowing
        time.sleep(0.5)
        for store in self._stores:
            store.cut()
        time.sleep(1)
        for store in self._stores:
            store.restore()

    def silence_database_host(self):
        silent = max(self._hosts, key=lambda host: host.connection_count)
        silent.requests.clear()
        self._wait_for(lambda health: any(one.state == "live" for one in health.brokers), "the other host in use")
        silent.restore()  # delivers the held statements late

    def silence_connections(self):
        for host in self._hosts:
            host.silence_connections()

    def refuse_connections(self):
        """Brokers keep some of their connections and cannot replace the others."""
        for host in self._hosts:
            host.is_down = True
        brokers = "from pg_stat_activity where application_name = 'ottla'"
        self._primary.sql(f"select pg_terminate_backend(pid) {brokers} and pid % 2 = 0")
        time.sleep(self.rng.uniform(0, LEASE_SECONDS))
        for host in self._hosts:
            host.restore()

    def expire_credentials(self):
        index = self.rng.randrange(3)
        self._stores[index].cut(EXPIRED_TOKEN)
        self._wait_until_given_up(index)
        self._stores[index].restore()

    def break_cache(self):
        index = self.rng.randrange(3)
        cache = self.cluster.nodes[index].data / "cache"

        def replace_with_file():  # repeated, because the broker may create the directory again
            cache.rename(cache.with_name(f"lost-{time.monotonic_ns()}"))
            cache.touch()
            return cache.is_file()

        wait_until(replace_with_file)
        self._wait_until_given_up(index)
        cache.unlink()

    def delete_cached_files(self):
        for path in self.rng.choice(self.cluster.nodes).data.rglob("*.log"):
            path.unlink(missing_ok=True)

    def empty_object(self):
        """The newest WAL object is empty while its partitions move, and is then put back."""
        newest = """select node_id, object_key from ottla.wal join ottla.lease on id = wal.lease
                    where object_key is not null order by fenced, wal.seq desc limit 1"""
        node_id, key = wait_until(lambda: self._primary.sql(newest, self._services[DATABASE])).split("|")

        async def swap(content):
            async with existing_cluster(self._services) as services:
                previous = await services.store.get(key)
                await services.store.replace(key, content)
                return previous

        content = asyncio.run(swap(b""))
        self.cluster.nodes[int(node_id) - 1].restart()
        asyncio.run(swap(content))

    def cut_wal_row(self):
        """The row's partitions are offline after their broker's restart, and return with the row's last byte."""
        cut = """with newest as (
                     select lease, wal.seq, node_id, directory from ottla.wal join ottla.lease on id = lease
                     where not fenced order by wal.seq desc limit 1),
                 cut as (
                     update ottla.wal set directory = substr(newest.directory, 1, length(newest.directory) - 1)
                     from newest where (wal.lease, wal.seq) = (newest.lease, newest.seq) returning newest.*)
                 select node_id, lease, seq, encode(substr(directory, length(directory)), 'hex') from cut"""
        node_id, lease, seq, last = wait_until(lambda: self._primary.sql(cut, self._services[DATABASE])).split("|")
        self.cluster.nodes[int(node_id) - 1].restart()
        self._wait_for(lambda health: f"WAL row {seq} of lease {lease}" in str(health.problems), "the row's name")
        mend = f"update ottla.wal set directory = directory || decode('{last}', 'hex')"
        self._primary.sql(f"{mend} where lease = '{lease}' and seq = {seq}", self._services[DATABASE])

    def restore_drill(self):
        self._wait_for(lambda health: any(one.state == "live" for one in health.brokers), "a running production")
        drill = self._services | {DATABASE: self._primary.copy_database(self._services[DATABASE])}
        arguments = command(self._folder / "drill", *map("=".join, drill.items()))
        status, message = refused(arguments, seconds=WAIT_SECONDS)  # it may wait 20 s for the next claim alone
        assert status == 1 and "outdated copy" in message

    def check_liveness(self):
        self._wait_for(lambda health: not health.problems and all(one.partitions for one in health.brokers), "recovery")
        wait_until(lambda: asyncio.run(why_not_ready(self.cluster.addresses, WAIT_SECONDS)) is None, "readiness")

    def _wait_until_given_up(self, index):
        def has_given_up(health):
            is_reported = any(problem.startswith(f"broker {index + 1}: not a member") for problem in health.problems)
            return is_reported and not health.brokers[index].partitions

        self._wait_for(has_given_up, f"broker {index + 1} giving up its partitions")

    def _wait_for(self, condition, what):
        async def read():
            for node in self.cluster.nodes:
                node.server.check_running()
            async with existing_cluster(self._services) as services:
                return await read_health(services)

        wait_until(
            lambda: condition(asyncio.run(read())), lambda: f"{what}: {asyncio.run(read())}", seconds=2 * WAIT_SECONDS
        )

    def replace_all_brokers(self):
        self.cluster.destroy()
        self.cluster = self._enter(Cluster(self._folder, self._services, *SETTINGS, node_ids=(4, 5, 6)))

    def _add_standby(self):
        self._standby = self._enter(Postgres(primary=self._primary))
        self._primary.require_standby()


async def disconnecting(chaos, work):
    try:
        return await work
    finally:
        for connection in chaos.connections:
            await connection.close()


@pytest.mark.postgres
@pytest.mark.seaweedfs
@pytest.mark.parametrize(
    ("has_bucket", "faults", "rounds", "at_least"),
    [
        pytest.param(True, QUICK_FAULTS, 1, 10_000, id="quick", marks=pytest.mark.timeout(900)),
        pytest.param(False, DATABASE_FAULTS, 1, 10_000, id="quick-database", marks=pytest.mark.timeout(900)),
        pytest.param(True, ALL_FAULTS, 4, 1_000_000, id="long", marks=LONG),
        pytest.param(False, ALL_DATABASE_FAULTS, 4, 1_000_000, id="long-database", marks=LONG),
    ],
)
def test_acknowledged_data_survives(tmp_path, request, has_bucket, faults, rounds, at_least):
    seaweedfs = request.getfixturevalue("seaweedfs") if has_bucket else None
    with ExitStack() as cleanup:
        chaos, numbers = Chaos(cleanup, tmp_path, seaweedfs, faults, seed=rounds), Numbers()
        with sync.Admin(chaos.cluster.address) as admin:
            configs = {"min.insync.replicas": "2", "segment.bytes": str(4 << 20)}
            admin.create_topic(TOPIC, partitions=NUMBERED_PARTITIONS, replication_factor=3, configs=configs)
            admin.create_topic("t", partitions=PARTITIONS)
        clients = [spawn(cleanup, work, chaos.cluster.addresses) for work in (numbers.write, numbers.verify)]

        history = asyncio.run(disconnecting(chaos, History(chaos).run(rounds * len(faults))))

        chaos.check_liveness()
        numbers.should_stop.set()
        for client in clients:
            client.join()
            assert client.exitcode == 0
        assert history.violations == []

        chaos.replace_all_brokers()

        numbers.verify(chaos.cluster.addresses)
        asyncio.run(disconnecting(chaos, history._check()))
        assert history.violations == []
    records, commits = numbers.sent * NUMBERED_PARTITIONS, sum(one.outcome == COMMITTED for one in history.attempts)
    print(f"verified {records} records and {len(history.attempts)} transactions, {commits} of them committed")
    assert records >= at_least
    assert commits >= rounds * len(faults)
