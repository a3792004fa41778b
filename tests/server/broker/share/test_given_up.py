"""Records that reach the delivery limit are counted and logged."""

import pytest

from ottla.server.broker.recent_losses import recent_losses
from ottla.server.broker.share.given_up import INTERVAL_SECONDS, KEPT_SECONDS
from tests.support.polling import until
from tests.support.share import ACCEPT, REJECT, RELEASE, Queue, on_manual_clock

LIMITS = {"share.delivery.count.limit": 2, "share.record.lock.duration.ms": 1000}
LETTERS = {"errors.deadletterqueue.topic.name": "dlq.q"}


def counts(broker):
    return {key: (one.exhausted, one.discarded) for key, one in broker.running.broker.shares.given_up.tallies.items()}


def lines(caplog):
    return [record.getMessage() for record in caplog.records if record.name == "ottla.server.broker.share.given_up"]


async def on_last_attempt(queue, offset=0):
    """Add a job, and return a worker that holds it for the last time."""
    await queue.add(1)
    worker = await queue.worker()
    assert await worker.fetch() == [(offset, offset, 1)]
    await worker.ack((offset, offset, RELEASE))
    assert await worker.fetch() == [(offset, offset, 2)]
    return worker


async def give_up(queue, offset=0):
    worker = await on_last_attempt(queue, offset)
    await worker.ack((offset, offset, RELEASE))
    await queue.finished()


@pytest.mark.parametrize("way", ["release", "lock timeout", "closed session", "lost connection"])
@on_manual_clock()
async def test_each_way_to_the_delivery_limit_is_counted_and_logged(broker, caplog, way):
    queue = await Queue.create(broker, LIMITS)
    worker = await on_last_attempt(queue)
    assert not counts(broker)
    if way == "release":
        await worker.ack((0, 0, RELEASE))
    elif way == "lock timeout":
        broker.running.advance(1.1)
    elif way == "closed session":
        await worker.close()
    else:
        await worker.peer.close()
    await queue.finished()
    assert counts(broker) == {("q", "q"): (1, 1)}
    assert lines(caplog) == [
        "share group 'q' has given up 1 record(s) of q at the delivery limit, starting with q-0@0; the broker has "
        "saved no copy of 1 of them, because the group has no errors.deadletterqueue.topic.name. Workers with Ottla's "
        "client save their own dead letters, which you can replay"
    ]


@on_manual_clock()
async def test_a_job_that_was_given_up_is_a_loss_for_a_day_but_no_health_problem(broker):
    await give_up(await Queue.create(broker, LIMITS))
    (loss,) = recent_losses(broker.running.broker)
    assert (loss.group, loss.topic, "given up 1 job(s)" in loss.message) == ("q", "q", True)
    assert not broker.running.broker.health.problems()
    broker.running.advance(INTERVAL_SECONDS)
    broker.running.advance(KEPT_SECONDS)
    assert not recent_losses(broker.running.broker)


@pytest.mark.parametrize("decision", [ACCEPT, REJECT])
@on_manual_clock()
async def test_a_workers_own_decision_on_the_last_attempt_does_not_count(broker, caplog, decision):
    worker = await on_last_attempt(await Queue.create(broker, LIMITS))
    await worker.ack((0, 0, decision))
    assert (counts(broker), lines(caplog)) == ({}, [])


@on_manual_clock()
async def test_a_record_with_a_dead_letter_does_not_count_as_discarded(broker, caplog):
    await broker.create("dlq.q", configs={"errors.deadletterqueue.group.enable": "true"})
    await give_up(await Queue.create(broker, LIMITS | LETTERS))
    assert counts(broker) == {("q", "q"): (1, 0)}
    assert len(lines(caplog)) == 1


@on_manual_clock()
async def test_each_group_and_topic_gets_one_line_a_minute_and_the_lines_omit_no_record(broker, caplog):
    queue, other = await Queue.create(broker, LIMITS), await Queue.create(broker, LIMITS, name="other")
    for offset in range(3):
        await give_up(queue, offset)
    await give_up(other)
    assert [line.split()[2] for line in lines(caplog)] == ["'q'", "'other'"]
    broker.running.advance(INTERVAL_SECONDS)
    await until(lambda: len(lines(caplog)) == 3)
    assert "2 record(s) of q at the delivery limit, starting with q-0@1;" in lines(caplog)[2]
    assert "no copy of 2 of them" in lines(caplog)[2]

    broker.running.advance(INTERVAL_SECONDS)
    for offset in (3, 4):
        await give_up(queue, offset)
    assert len(lines(caplog)) == 4
    broker.running.broker.shares.close()
    assert "starting with q-0@4" in lines(caplog)[4]
    assert counts(broker) == {("q", "q"): (5, 5), ("other", "other"): (1, 1)}


@on_manual_clock()
async def test_a_count_is_forgotten_a_day_after_its_last_record(broker):
    await give_up(await Queue.create(broker, LIMITS))
    broker.running.advance(INTERVAL_SECONDS)
    assert counts(broker)
    broker.running.advance(KEPT_SECONDS)
    await until(lambda: not counts(broker))
