"""Mistakes and failures that appear when a cluster is spread over several hosts."""

import asyncio
import socket
import time
from contextlib import ExitStack
from types import SimpleNamespace
from unittest.mock import patch
from uuid import UUID

import pytest

from ottla._version import __version__
from ottla.client.errors import ConnectionLost
from ottla.common.health.health import ProblemKind
from ottla.common.security.tls.certificates import issue_certificate
from ottla.server.cluster.control.fitness import Check
from ottla.server.cluster.control.reports import can_another_lead
from ottla.server.cluster.errors import DatabaseError
from ottla.server.cluster.tools.health import read_health
from ottla.server.cluster.tools.removal import remove_broker
from ottla.server.dialects.rejections import MIN_HANG_UPS
from tests.common.security.support import CA, TLS_CLIENT, key_store, principal
from tests.server.cluster.control.harness import clustered, until_reported
from tests.support.polling import until

pytestmark = pytest.mark.usefixtures("database_store", "frequent_checks")


def kinds(node):
    return {problem.kind for problem in node.broker.health.problems()}


@pytest.fixture
def balancer():
    """An address at which something listens. Otherwise the brokers would also report a wrong port."""
    with socket.create_server(("127.0.0.1", 0)) as listener:
        yield f"127.0.0.1:{listener.getsockname()[1]}"


@clustered
async def test_a_shared_address_is_a_problem_until_a_broker_gets_its_own(nodes, balancer):
    shared = {"advertised.listeners": f"PLAINTEXT://{balancer}"}
    first, second, third = await nodes.start(1, shared), await nodes.start(2, shared), await nodes.start(3)
    (problem,) = (await nodes.tool(read_health)).problems
    assert problem.startswith(f"brokers 1 and 2 advertise the same address, {balancer},")
    assert kinds(third) == {ProblemKind.ADDRESS}
    assert not first.server.readiness_problems()

    await nodes.stop(second)
    assert not (await nodes.tool(read_health)).problems
    await nodes.start(2)
    await until(lambda: not kinds(first))


@clustered
async def test_health_shows_the_version_of_each_broker_that_reports_one(nodes):
    _, second = await nodes.start_all(2)
    await nodes.stop(second)
    assert [broker.version for broker in (await nodes.tool(read_health)).brokers] == [__version__, None]


@clustered
async def test_a_replaced_broker_exits_when_it_returns(nodes):
    nodes.limits["absences_seconds"] = (600,)
    _, old = await nodes.start_all(2)
    old.proxy.cut()
    await nodes.expire(old)
    new = await nodes.start(2)
    old.proxy.restore()

    await until(old.control.failure.done)
    assert "has been replaced" in old.control.failure.result()
    with patch("ottla.server.cluster.control.monitor.withdraw_report") as withdraw_report:
        await nodes.stop(old)
    withdraw_report.assert_not_called()  # the report of this node id is the successor's
    assert not (await nodes.tool(read_health)).problems
    assert new.control.is_member


@pytest.mark.parametrize("write_recovers", [True, False], ids=["fit", "as the last resort"])
@clustered
async def test_a_broker_joins_again_if_its_successor_has_died(nodes, write_recovers):
    nodes.limits["absences_seconds"] = (0,)
    if write_recovers:
        nodes.limits["tolerated_seconds"] = 600  # so that the broker does not return as the last resort
    old = await nodes.start(1)
    first_membership = old.lease.incarnation_id
    old.proxy.cut()
    await nodes.expire(old)
    await nodes.crash(await nodes.start(1))

    with ExitStack() as failing_write:
        note_failure = failing_write.enter_context(old.control._services.database.retrying("a commit"))
        note_failure(DatabaseError("cut off"))
        await until(lambda: old.control._monitor.fitness.is_failing(Check.COMMITS))
        # The broker must not learn that no peer can lead before it sees its successor.
        with patch(
            "ottla.server.cluster.control.monitor.can_another_lead", side_effect=DatabaseError("cut off")
        ) as ask:
            old.proxy.restore()
            successor = await until(lambda: old.control.successor)
            ask.reset_mock()
            await until(lambda: ask.call_count >= 2)  # the first call may belong to an earlier report
        if write_recovers:
            failing_write.close()
        await nodes.sql(f"update ottla.lease set timeout_ms = 500 where id = '{UUID(bytes=successor.incarnation_id)}'")
        await until(lambda: old.lease.incarnation_id not in (None, first_membership))
    assert not old.control.failure.done()


@clustered
async def test_a_dead_brokers_report_does_not_count_after_the_databases_clock_is_set_back(nodes):
    async def can_a_peer_of_the_first_lead(services):
        async with services.database.session().use() as connection:
            return await can_another_lead(connection, 1)

    _, dead = await nodes.start_all(2)
    await nodes.crash(dead)
    await nodes.expire(dead)
    await nodes.sql("update ottla.report set expires_at = now() + interval '10 minutes'")

    assert not await nodes.tool(can_a_peer_of_the_first_lead)
    health = await asyncio.wait_for(nodes.tool(read_health), 30)
    assert [broker.version for broker in health.brokers] == [__version__, None]
    assert await nodes.tool(remove_broker, 2) == [1]


@clustered
async def test_a_certificate_that_lacks_the_advertised_name_fails_health_once_clients_reject_it(nodes):
    async def is_warned_of():
        health = await nodes.tool(read_health)
        assert not health.problems
        return health.warnings

    listeners = {"listeners": "PLAINTEXT://127.0.0.1:0,SSL://127.0.0.1:0"}
    node = await nodes.start(1, listeners | key_store(issue_certificate(CA, "broker", ["other.example.com"])))
    await until(is_warned_of)
    secured = SimpleNamespace(address=f"127.0.0.1:{node.server.listeners[1].port}")
    for _ in range(MIN_HANG_UPS):
        with pytest.raises(ConnectionLost):
            await principal(secured, TLS_CLIENT)
    await until_reported(nodes, "broker 1: clients are rejecting the certificate of listener SSL")


@clustered
async def test_a_renewal_after_an_outage_restarts_the_members_sessions(nodes):
    node = await nodes.start(1)
    node.lease.expires_at = time.monotonic() - 600
    outage_ended_after = time.monotonic()
    await until(node.lease.is_valid)
    assert node.lease.seconds_since_lapse(600) <= time.monotonic() - outage_ended_after
