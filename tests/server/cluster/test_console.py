"""A console shows the problems of all brokers of a cluster, and the brokers that say nothing."""

import logging
import re
from dataclasses import replace
from functools import partial

import pytest

from ottla.common.health.health import Problem, ProblemKind
from tests.common.security.support import PASSWORD, SASL, asynchronous
from tests.server.cluster.brokers import Cluster
from tests.server.cluster.services import Postgres
from tests.server.console.support import PATIENT, text_of, visiting
from tests.server.metrics.harness import monitored
from tests.support.polling import wait_until
from tests.support.web import request, standalone_console


@asynchronous
async def test_the_problem_of_another_broker_is_shown(tmp_path, cluster_settings, database_store, monkeypatch):
    monkeypatch.setattr("ottla.server.console.queries.health.MAX_SECONDS", 60)
    async with (
        monitored(tmp_path / "1", cluster_settings) as first,
        monitored(tmp_path / "2", {**cluster_settings, "node.id": "2"}) as second,
        visiting(second.address) as client,
    ):
        assert "The brokers report no problems." in (await client.get("/")).text
        first.broker.health.report(Problem(ProblemKind.DELETION, "test", "a file stays"), logging.getLogger())
        assert "Broker 1 a file stays" in text_of((await client.get("/topics")).text)


def test_a_frozen_broker_never_looks_healthy(tmp_path, cluster_settings, database_store):
    def overview():
        return request(console, "/").text

    with (
        Cluster(tmp_path, cluster_settings, node_ids=(1, 2)) as cluster,
        standalone_console(cluster.address) as console,
    ):
        wait_until(lambda: "The brokers report no problems." in overview(), "both brokers answer")
        cluster.nodes[1].pause()
        page = overview()
        assert "Broker 2: no response" in page or "Broker 2 has stopped" in page
        assert "no problems" not in page
        wait_until(lambda: "Broker 2 has stopped or lost its lease" in overview(), "the broker is fenced")


@pytest.mark.postgres
def test_a_console_that_starts_during_an_outage_of_the_database_names_the_outage(tmp_path, database_store):
    with Postgres() as postgres:
        services = {"ottla.cluster.database": postgres.create_database(), "ottla.cluster.store": database_store}
        with Cluster(tmp_path, services, node_ids=(1,)) as cluster, standalone_console(cluster.address) as console:
            postgres.stop()
            wait_until(lambda: "cannot exchange" in cluster.printed, "the broker notices")
            wait_until(lambda: "The database fails" in request(console, "/").text, "the console says so")


@asynchronous
async def test_a_console_with_logins_names_an_outage_of_the_database(
    tmp_path, cluster_settings, database_store, monkeypatch
):
    async def log_in(client):
        csrf = re.search(r'name="csrf" value="([^"]+)"', (await client.get("/login")).text)[1]
        form = {"user": "alice", "password": PASSWORD, "mechanism": "PLAIN", "csrf": csrf}
        return await client.post("/login", data=form, follow_redirects=True)

    monkeypatch.setattr("tests.server.console.support.PATIENT", replace(PATIENT, api_timeout_ms=0))  # no retries
    monkeypatch.setattr("ottla.server.console.queries.health.MAX_SECONDS", 60)
    async with monitored(tmp_path, cluster_settings | SASL) as running:
        console = partial(visiting, running.address, mechanisms=["PLAIN"])
        async with console() as earlier, console() as later:
            assert "no problems" in (await log_in(earlier)).text
            running.control.on_renewed = lambda _: None
            running.control.leadership.lease.expires_at = 0
            running.control.leadership.has_lapsed = True
            for page in (await earlier.get("/"), await log_in(later)):
                assert "cannot renew the lease: postgresql://" in page.text
                assert "advertised address" not in page.text
