"""A disk that hangs shows in readiness for as long as it does, and holds up only its own logs."""

import asyncio
import gc

import pytest

from ottla.common.health.health import ProblemKind
from ottla.common.health.waits import BACKGROUND_SECONDS
from ottla.server.storage.flush import flusher
from tests.simulation.audit import Auditor
from tests.simulation.hangs import NOTICED_SECONDS, hang_disk
from tests.simulation.loop import MINUTE
from tests.simulation.model import Violation
from tests.simulation.scripted import simulated

pytestmark = pytest.mark.slow

TWO_DISKS = {"log.dirs": "/data,/more"}


@pytest.fixture(autouse=True)
def few_concurrent_flushes(monkeypatch):
    monkeypatch.setattr(flusher, "MAX_CONCURRENT_FLUSHES", 3)


async def create_on_both_disks(world, client, count):
    """Return the partitions in /data and those in /more."""
    await client.create("t", 2 * count, {})
    partitions = world.model.partitions()
    for _ in range(3):  # enough for a small journal to be created
        await client.check_writes(partitions)
    has_log = world.machine.disk.exists
    return ([one for one in partitions if has_log(f"{path}/t-{one.index}")] for path in ("/data", "/more"))


def append_to_each(world, partitions):
    clients = {one: Auditor(world, f"writer{one.index}") for one in partitions}
    return asyncio.gather(*(client.must(client.append, one) for one, client in clients.items()))


async def check_hang_is_an_outage(world, client, count):
    healthy, hung = await create_on_both_disks(world, client, count)
    hang_disk(world, "/more", 3 * MINUTE)
    appends = append_to_each(world, hung)
    await asyncio.sleep(25)
    await client.check_ready()
    async with asyncio.timeout(1):
        await append_to_each(world, healthy)
    await asyncio.sleep(NOTICED_SECONDS - 25)
    assert world.machine.readiness_problems() == ["an fsync in /more has not finished in 30 s"]
    assert not appends.done()
    await appends
    await client.check_ready()
    await client.check_records()


@simulated(TWO_DISKS | {"ottla.journal.bytes": 0})
async def test_more_hung_flushes_than_the_limit_do_not_hold_up_another_disk(world, client):
    await check_hang_is_an_outage(world, client, 6)


@simulated(TWO_DISKS | {"ottla.journal.bytes": 32_768})
async def test_a_hung_journal_is_an_outage(world, client):
    await check_hang_is_an_outage(world, client, 2)
    assert world.device.journal_writes


@simulated(TWO_DISKS | {"ottla.flush.policy": "os", "log.flush.interval.messages": 1})
async def test_a_hung_flush_that_no_client_waits_for_is_a_warning(world, client):
    _, hung = await create_on_both_disks(world, client, 1)
    await asyncio.sleep(1)
    hang_disk(world, "/more", 6 * MINUTE)
    await client.check_writes(hung)
    await asyncio.sleep(BACKGROUND_SECONDS + 2)
    health = world.machine.process.server.broker.health
    assert [(one.kind, one.is_outage) for one in health.problems()] == [(ProblemKind.HANG, False)]
    await asyncio.sleep(MINUTE)
    assert not health.problems()


@simulated(TWO_DISKS)
async def test_a_trim_does_not_wait_for_another_disk(world, client):
    (healthy,), (hung,) = await create_on_both_disks(world, client, 1)
    hang_disk(world, "/more", 20)
    waiting = asyncio.ensure_future(Auditor(world, "other").trim(hung, 1))
    await asyncio.sleep(1)
    async with asyncio.timeout(1):
        await client.trim(healthy, 1)
    assert not waiting.done()
    await waiting


@simulated()
async def test_a_slow_disk_and_a_paused_machine_raise_no_alarm(world, client):
    await client.create("t", 1, {})
    for _ in range(6):
        hang_disk(world, "/data", 20)
        appends = append_to_each(world, world.model.partitions())
        await asyncio.sleep(19)
        await client.check_ready()
        await appends
    hang_disk(world, "/data", 5 * MINUTE)
    appends = append_to_each(world, world.model.partitions())
    await asyncio.sleep(1)
    await world.loop.leap(4.8 * MINUTE)
    await client.check_ready()
    assert not appends.done()
    await appends


@pytest.mark.filterwarnings("ignore:coroutine .* was never awaited", "ignore::pytest.PytestUnraisableExceptionWarning")
def test_the_simulation_notices_a_broker_that_stays_ready():
    @simulated()
    async def run(world, client):
        await client.create("t", 1, {})
        await client.check_writes(world.model.partitions())
        world.machine.process.server.broker.health.check_waits = lambda: None
        hang_disk(world, "/data", 3 * MINUTE)
        await client.check_writes(world.model.partitions())

    with pytest.raises(Violation, match="false readiness"):
        run()
    gc.collect()  # what the aborted run has left, while the filters apply
