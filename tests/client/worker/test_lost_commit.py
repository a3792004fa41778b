"""A read with `until_end` repeats its work and finishes, if the broker refuses its commit or its acceptance."""

import asyncio

import pytest

from ottla.client import DeadLetters, GroupSettings, NewRecord, ProducerSettings, ShareConsumer, sync
from ottla.client.consumer.poller import LAST_COMMIT_ATTEMPTS
from ottla.errors import UnknownMemberId
from tests.support.pages import ROOT, blocks

pytestmark = pytest.mark.ottla(disturb="lost-commit")
BOTH_PROTOCOLS = pytest.mark.parametrize("protocol", ["classic", "consumer"])


def member(broker, protocol="classic", **settings):
    """Return a subscribed consumer, for which two records are waiting."""
    for value in ("a", "b"):
        broker.produce("t", value)
    if protocol == "classic":
        settings["heartbeat_interval_ms"] = 50
    consumer = sync.Consumer(broker.address, group=GroupSettings(group_id="g", group_protocol=protocol, **settings))
    consumer.subscribe("t")
    return consumer


def lag(broker):
    return sum(broker.lag("g").values())


@BOTH_PROTOCOLS
def test_process_repeats_the_records_and_commits_them(ottla_broker, protocol):
    handled = []
    with member(ottla_broker, protocol) as consumer:
        consumer.process(lambda record: handled.append(record.value), until_end=True)
        assert (handled, lag(ottla_broker)) == ([b"a", b"b", b"a", b"b"], 0)


def test_a_loop_with_auto_commit_does_the_same(ottla_broker):
    with member(ottla_broker, enable_auto_commit=True) as consumer:
        values = [record.value for record in consumer.records(until_end=True)]
        assert (values, lag(ottla_broker)) == ([b"a", b"b", b"a", b"b"], 0)


@BOTH_PROTOCOLS
def test_transform_writes_each_output_once(ottla_broker, protocol):
    ottla_broker.create_topic("out")
    producer = sync.Producer(ottla_broker.address, settings=ProducerSettings(transactional_id="s"))
    with producer, member(ottla_broker, protocol) as consumer:
        consumer.transform(lambda record: NewRecord("out", record.value), producer, until_end=True)
    assert "lost-commit in group 'g'" in ottla_broker.report()
    assert ([record.value for record in ottla_broker.wait_for_records("out", 2)], lag(ottla_broker)) == (
        [b"a", b"b"],
        0,
    )


@pytest.mark.ottla({"group.consumer.heartbeat.interval.ms": 10}, disturb="none")
def test_a_group_that_refuses_every_commit_ends_the_read_with_its_error(ottla_broker):
    ottla_broker.faults.error("OffsetCommit", "UNKNOWN_MEMBER_ID")
    handled = []
    with member(ottla_broker, "consumer") as consumer, pytest.raises(UnknownMemberId):
        consumer.process(handled.append, until_end=True)
    assert 2 < len(handled) <= 2 * LAST_COMMIT_ATTEMPTS


@pytest.mark.parametrize("nodes", [1, pytest.param(3, marks=pytest.mark.ottla(brokers=3))])
def test_a_queues_worker_runs_a_job_again_whose_acceptance_is_refused(ottla_broker, nodes):
    ottla_broker.create_topic("t", nodes)
    for partition in range(nodes):
        ottla_broker.produce("t", "job", partition=partition)
    deliveries = []
    with sync.ShareConsumer(ottla_broker.address, group="g") as consumer:
        consumer.subscribe("t")
        consumer.process(lambda job: deliveries.append(job.delivery_count), until_end=True)
    assert (sorted(deliveries), lag(ottla_broker)) == ([1] * nodes + [2], 0)


def test_a_bad_job_whose_acceptance_is_refused_gets_only_one_letter(ottla_broker):
    async def refuse(job):
        raise LookupError

    async def work():
        async with ShareConsumer(ottla_broker.address, group="g") as consumer:
            await consumer.subscribe("t")
            await consumer.process(refuse, on_error=DeadLetters("dead", bad=LookupError), until_end=True)

    ottla_broker.produce("t", "job")
    asyncio.run(work())
    assert "lost-commit in group 'g'" in ottla_broker.report()
    assert (len(ottla_broker.records("dead")), lag(ottla_broker)) == (1, 0)


@pytest.mark.slow
def test_the_manuals_own_loop_repeats_the_batch_and_commits_it(ottla_broker, capsys):
    ottla_broker.produce("orders", "tea")
    (loop,) = [block.text for block in blocks(ROOT / "docs/client/commits.md") if block.language == "python"]
    exec(loop.replace("localhost:9092", ottla_broker.address), {})
    assert capsys.readouterr().out == "storing tea\n" * 2
    assert sum(ottla_broker.lag("billing").values()) == 0
