"""The broker reports a share partition that has stopped behind one job."""

import pytest

from ottla.server.broker.share.blockage import REPORT_AFTER_SECONDS
from tests.support.polling import until
from tests.support.share import ACCEPT, RELEASE, Queue, on_manual_clock

LIMITS = {"share.partition.max.record.locks": 100, "share.record.lock.duration.ms": 60_000}


def problems(broker):
    return [(one.kind, one.is_outage) for one in broker.running.broker.health.problems()]


def warnings(caplog):
    return [one.getMessage() for one in caplog.records if one.name.endswith("blockage") and one.levelname == "WARNING"]


async def with_full_window(broker, *, waiting=(5,), is_rest_finished=True):
    """Return a worker that holds job 0, and whose last fetch got nothing."""
    queue = await Queue.create(broker, LIMITS)
    await queue.add(100, *waiting)
    worker = await queue.worker()
    assert await worker.fetch() == [(0, 99, 1)]
    if is_rest_finished:
        await worker.ack((1, 99, ACCEPT))
    assert await worker.fetch() == []
    return worker


@on_manual_clock()
async def test_the_job_is_named_although_it_has_moved_to_another_member(broker, caplog):
    first = await with_full_window(broker)
    broker.running.advance(REPORT_AFTER_SECONDS - 1)
    await first.ack((0, 0, RELEASE))
    second = await first.queue.worker("b")
    assert await second.fetch() == [(0, 0, 2)]
    assert await second.fetch() == problems(broker) == []
    broker.running.advance(2)
    assert problems(broker) == [("queue-blocked", False)]
    (line,) = warnings(caplog)
    assert line.startswith(
        "share group 'q' has stopped behind the job q-0@0, which member 'b' holds in delivery 2; "
        "99 later record(s) are finished"
    )


@pytest.mark.parametrize("way", ["accepted", "higher limit", "workers leave"])
@on_manual_clock()
async def test_the_problem_ends(broker, way):
    worker = await with_full_window(broker)
    broker.running.advance(REPORT_AFTER_SECONDS + 1)
    assert problems(broker)
    if way == "accepted":
        await worker.ack((0, 0, ACCEPT))
    elif way == "higher limit":
        await worker.queue.configure({"share.partition.max.record.locks": 200})
        assert await worker.fetch() == [(100, 104, 1)]
    else:
        await worker.close()
    await until(lambda: not problems(broker))


@pytest.mark.parametrize("case", [{"waiting": ()}, {"is_rest_finished": False}], ids=str)
@on_manual_clock()
async def test_a_slow_job_that_delays_nothing_and_a_slow_batch_are_not_reported(broker, caplog, case):
    await with_full_window(broker, **case)
    broker.running.advance(REPORT_AFTER_SECONDS + 1)
    assert problems(broker) == warnings(caplog) == []
