"""Large probes are rare while nothing is wrong."""

from contextlib import suppress
from unittest.mock import AsyncMock

import pytest

from ottla.server.cluster.control.probe_schedule import ProbeSchedule
from ottla.server.cluster.control.reports import publish_report, read_reports
from ottla.server.cluster.errors import DatabaseError
from ottla.server.cluster.limits import Limits
from tests.server.cluster.control.harness import clustered
from tests.support.polling import until


def test_a_probe_is_due_at_the_start_after_a_minute_and_whenever_there_is_trouble():
    schedule = ProbeSchedule(Limits.for_lease(10_000))
    due = [now for now in range(0, 150, 5) if schedule.begin_round(now, is_suspect=70 <= now <= 75)]
    assert due == [0, 60, 70, 75, 135]


@pytest.mark.parametrize("trouble", ["a slow statement", "a failed statement", "a peer that cannot lead"])
@clustered
async def test_an_idle_broker_sends_no_large_probe_until_there_is_trouble(
    nodes, database_store, frequent_checks, trouble
):
    nodes.limits["quiet_probe_seconds"] = 600
    control = (await nodes.start(1)).control
    control._monitor.probes.database = probe = AsyncMock(return_value=None)
    control.network.probe = probe_peers = AsyncMock(return_value=[])

    async def passes_quiet_rounds():
        probe.reset_mock()
        probe_peers.reset_mock()
        await until(lambda: probe_peers.await_count >= 4)
        return not probe.await_count and not any(call.kwargs["is_large"] for call in probe_peers.await_args_list)

    await until(passes_quiet_rounds)
    with suppress(DatabaseError):
        async with control._services.database.session().use(1) as connection:
            if trouble == "a peer that cannot lead":
                report = (await read_reports(connection, even_if_expired=[1]))[1]
                await publish_report(connection, 2, report._replace(can_lead=False), 600)
            else:
                await connection.execute("select pg_sleep(0.5)" if trouble == "a slow statement" else "select 1 / 0")
    await until(lambda: probe.await_count)
