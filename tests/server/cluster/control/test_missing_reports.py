"""`ottla cluster health` fails for a broker that keeps its lease but cannot report, and for no other."""

import asyncio
import logging
import math

import asyncpg
import pytest

from ottla.common.health.health import Problem, ProblemKind
from ottla.server.cluster.tools.health import read_health
from ottla.server.cluster.tools.missing_reports import Finding, Look, ReportWatch
from tests.server.cluster.control.harness import clustered, until_reported
from tests.support.polling import until

DATABASE = "ottla.cluster.database"
MISSING = "broker 1 renews its lease but does not report"


@pytest.mark.parametrize(
    ("renewal_seconds", "expires_at", "reports_at", "expected"),
    [
        pytest.param(2, 10, 3, (Finding.REPORTS, 3), id="healthy"),
        pytest.param(2, None, 3, (Finding.REPORTS, 3), id="just joined"),
        pytest.param(8, 0, 30, (Finding.REPORTS, 30), id="slow commits"),
        pytest.param(2, 30, 29, (Finding.REPORTS, 29), id="a report that lasts longer"),
        pytest.param(1, 0, 9, (Finding.REPORTS, 9), id="frequent renewals"),
        pytest.param(2, 10, math.inf, (Finding.ONLY_RENEWS, 10), id="stops reporting"),
        pytest.param(2, None, math.inf, (Finding.ONLY_RENEWS, 10), id="never reported"),
        pytest.param(math.inf, 10, math.inf, (Finding.SILENT, 10), id="crashed"),
    ],
)
@pytest.mark.parametrize("lease_ms", [3000, 10_000])
def test_a_report_is_awaited_for_ten_seconds_and_five_renewals(
    renewal_seconds, expires_at, reports_at, expected, lease_ms
):
    def look(now):
        expiry = expires_at if now < reports_at else reports_at + 10
        return Look(now // renewal_seconds, lease_ms, expiry, expiry is not None and now < expiry)

    watch = ReportWatch(look(0), 0, min_seconds=10)
    assert next((found, now) for now in range(1, 100) if (found := watch.judge(look(now), now))) == expected


@pytest.fixture
def short_wait(nodes, database_store, frequent_checks):
    nodes.limits["report_seconds"] = 0.4


async def until_healthy(nodes):
    async def is_healthy():
        return not (await nodes.tool(read_health)).problems

    await until(is_healthy)


def refusing(error):
    fault = f"""create function refuse() returns trigger language plpgsql as 'begin raise {error}; end';
        create trigger refuse before insert on ottla.report execute function refuse()"""
    return pytest.param(fault, "drop function refuse cascade", error, id=error)


@pytest.mark.parametrize(
    ("fault", "repair", "logged"),
    [
        pytest.param(
            "revoke insert on all tables in schema ottla from {role}",
            "grant insert on all tables in schema ottla to {role}",
            "permission denied",
            id="privilege",
        ),
        pytest.param("begin; lock table ottla.report in share mode", "rollback", None, id="table lock"),
        pytest.param("begin; select from ottla.report for update", "rollback", None, id="row lock"),
        refusing("disk_full"),
        refusing("read_only_sql_transaction"),
    ],
)
@clustered
async def test_health_fails_while_the_database_takes_renewals_but_no_reports(
    nodes, short_wait, caplog, fault, repair, logged
):
    operator = await asyncpg.connect(nodes.services[DATABASE])
    nodes.cleanup.callback(operator.terminate)
    role = await operator.fetchval("select current_database()")
    await operator.execute(f"create role {role} login; grant create on database {role} to {role}")
    nodes.services[DATABASE] = nodes.services[DATABASE].replace("ottla@", f"{role}@")
    await nodes.start(1)
    await operator.execute(fault.format(role=role))
    await until_reported(nodes, MISSING)
    if logged:
        await until(lambda: any("cannot report" in line and logged in line for line in caplog.messages))
    await operator.execute(repair.format(role=role))
    await until_healthy(nodes)


@clustered
async def test_health_fails_if_a_lost_packet_breaks_the_connection_for_reports(nodes, short_wait):
    """With TLS, a link that loses large packets also lets no new connection open."""
    node = await nodes.start(1)
    node.proxy.lose_large_packets(node.proxy.requests)
    node.proxy.is_down = True
    node.broker.health.report(Problem(ProblemKind.COMPACTION, "broker", "x" * 20_000), logging.getLogger(__name__))
    await until_reported(nodes, MISSING)


@clustered
async def test_a_starting_broker_owes_no_report_before_it_has_joined(nodes, short_wait, monkeypatch):
    await nodes.start(1)
    has_lease, may_join = asyncio.Event(), asyncio.Event()

    async def wait(*_, **__):
        has_lease.set()
        await may_join.wait()

    monkeypatch.setattr("ottla.server.cluster.control.plane.ControlPlane._wait_for_predecessor", wait)
    starting = asyncio.create_task(nodes.start(2))
    await has_lease.wait()
    await until_healthy(nodes)
    may_join.set()
    await starting


@clustered
async def test_a_report_counts_although_it_expired_during_its_commit(nodes, short_wait):
    nodes.limits["report_seconds"] = -600
    node = await nodes.start(1)
    node.broker.health.report(Problem(ProblemKind.COMPACTION, "broker", "it fails"), logging.getLogger(__name__))
    await until_reported(nodes, "broker 1: it fails")
