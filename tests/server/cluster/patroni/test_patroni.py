"""The manual's set-up of Patroni, with brokers under load."""

import asyncio
import re
import time
from contextlib import ExitStack

import pytest

from ottla.cli.common.cluster_services import existing_cluster
from ottla.client import sync
from ottla.server.cluster.tools.health import read_health
from tests.install.shell import environment, shell
from tests.server.cluster.brokers import Cluster
from tests.server.cluster.numbers import NUMBERED_PARTITIONS, TOPIC, Numbers, spawn
from tests.server.cluster.patroni.site import PROGRAMS, SECONDS, Site
from tests.support.pages import ROOT, left_to
from tests.support.polling import wait_until

COUNT_CONNECTIONS = """psql 'postgresql://postgres@db1:5432,db2:5432,db3:5432/?target_session_attrs=primary' -At \\
    -c "select count(*) from pg_stat_activity where usename = 'ottla'" """


def allowed_connections():
    """Return the manual's number for three brokers whose store is the database."""
    return int(re.search(r"\d+ or (\d+) for three brokers", (ROOT / "docs/cluster/README.md").read_text())[1])


@pytest.mark.postgres
@pytest.mark.soak
@pytest.mark.timeout(1800)
def test_no_record_is_lost_in_a_switchover_or_a_crash(tmp_path, request):
    blocks = left_to(ROOT / "docs/cluster/patroni.md", request.node.nodeid)
    configuration, create_database, properties, switch_over = (block.text for block in blocks)

    def run(script):
        variables = {"PGPASSWORD": "PASSWORD2", "no_proxy": "*"}
        return shell(site.here(script), site.hosts["db1"].directory, environment(PROGRAMS) | variables)

    def problems():
        async def read():
            async with existing_cluster(services) as opened:
                return (await read_health(opened)).problems

        return asyncio.run(read())

    def expect_writes(what):
        """The producer queues ten rounds at most, so it cannot send twelve more without commits."""
        started_at, goal = time.monotonic(), numbers.sent + 12_000
        wait_until(lambda: numbers.sent >= goal or not writer.is_alive(), f"writes {what}", seconds=SECONDS)
        assert writer.is_alive()
        print(f"{what}: {numbers.sent} records in each partition after {time.monotonic() - started_at:.0f} s")

    with ExitStack() as cleanup:
        site = Site(cleanup, configuration)
        primary, _ = site.wait_for_primary()
        run(f"{create_database} -c 'alter user ottla connection limit {allowed_connections()}'")
        services = dict(line.split("=", 1) for line in site.here(properties).splitlines())
        cluster = cleanup.enter_context(Cluster(tmp_path, services))
        with sync.Admin(cluster.addresses) as admin:
            admin.create_topic(TOPIC, partitions=NUMBERED_PARTITIONS)
        numbers = Numbers()
        writer = spawn(cleanup, numbers.write, cluster.addresses)
        expect_writes("at first")

        run(switch_over)
        crashed, _ = site.wait_for_primary(other_than=primary)
        expect_writes("after the switchover")

        crashed.stop()
        _, standby = site.wait_for_primary(other_than=crashed)
        expect_writes("after the crash")

        standby.stop()  # as if there were only two hosts
        time.sleep(45)  # until abandoned commits have taken all the connections that they ever will
        assert "synchronous standby is missing" in problems()[0]
        print("connections:", run(COUNT_CONNECTIONS))
        crashed.start()
        site.wait_for_primary()
        expect_writes("after the former primary has returned")

        numbers.should_stop.set()
        writer.join(SECONDS)
        assert writer.exitcode == 0
        numbers.verify(cluster.addresses)  # each record exactly once and in order
        wait_until(lambda: not problems(), "a healthy cluster", seconds=SECONDS)
