"""A failed wait shows what each consumer has done."""

import re

import pytest

from ottla.client import ProducerSettings, sync
from ottla.testing import WaitTimeout
from ottla.testing.backend.consumer_log import MAX_CONSUMERS
from tests.support.polling import wait_until
from tests.support.wire import fetch_request


def consumers(report):
    """Return the lines of that section, without the ages and names of the last requests."""
    section = report.partition("Consumers:\n")[2].partition("\nFaults:")[0]
    return [re.sub(r"last request \d+\.\d s ago \(\w+\)", "...", line.strip()) for line in section.splitlines()]


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_consumer_that_has_started_at_the_end(ottla_broker, new_consumer, protocol):
    ottla_broker.produce("t", "missed")
    consumer = new_consumer({"group.protocol": protocol, "auto.offset.reset": "latest", "fetch.wait.max.ms": 2000})
    wait_until(lambda: consumer.poll(0.01) or ottla_broker.requests("Fetch"))
    with pytest.raises(WaitTimeout) as raised:
        ottla_broker.wait_for_records("out", timeout=0)
    assert consumers(str(raised.value.__cause__)) == [
        "client 'rdkafka' in group 'g': ...",
        "t-0, offsets 0..1: started at 1, fetched up to 1, no commit",
    ]


def test_a_consumer_that_is_stuck_behind_an_open_transaction_and_then_leaves(ottla_broker):
    ottla_broker.produce("t", "first")
    with sync.Producer(ottla_broker.address, settings=ProducerSettings(transactional_id="s")) as producer:
        producer.begin_transaction()
        producer.send("t", b"undecided")
        with sync.Consumer(ottla_broker.address, group="g", enable_auto_commit=True) as consumer:
            consumer.subscribe("t")
            consumer.next_record()
            consumer.commit()
        wait_until(lambda: "no longer a member, disconnected" in ottla_broker.report())
        expected = "t-0, offsets 0..2 (open transaction from 1): started at 0, fetched up to 1, last commit 1"
        assert consumers(ottla_broker.report())[1:] == [expected]
        producer.abort_transaction()


def test_a_consumer_that_joins_again_with_a_new_id_is_still_the_same(ottla_broker, new_consumer):
    ottla_broker.produce("t", "x")
    consumer = new_consumer({"heartbeat.interval.ms": 50})
    consumer.commit(consumer.poll(30), asynchronous=False)
    ottla_broker.produce("t", "y")
    assert consumer.poll(30).offset() == 1
    ottla_broker.faults.expel_member("g")
    assert consumer.poll(30).offset() == 1
    assert consumers(ottla_broker.report())[1:] == ["t-0, offsets 0..2: started at 0, fetched up to 2, last commit 1"]


def test_two_groups_with_one_client_id_keep_their_own_positions(ottla_broker, new_consumer):
    ottla_broker.produce("t", "x")
    assert new_consumer({"group.id": "early"}).poll(30).offset() == 0
    late = new_consumer({"group.id": "late", "auto.offset.reset": "latest"})
    wait_until(lambda: late.poll(0.01) or ottla_broker.report().count("started at") == 2)
    lines = consumers(ottla_broker.report())
    assert dict(zip(lines[::2], lines[1::2], strict=True)) == {
        "client 'rdkafka' in group 'early': ...": "t-0, offsets 0..1: started at 0, fetched up to 1, no commit",
        "client 'rdkafka' in group 'late': ...": "t-0, offsets 0..1: started at 1, fetched up to 1, no commit",
    }


def test_a_consumer_that_assigns_itself_partitions(ottla_broker):
    ottla_broker.produce("other", "x")
    with sync.Consumer(ottla_broker.address, group="own", enable_auto_commit=False) as own:
        own.assign_topics("other")
        own.next_record()
        own.commit()
        assert "other-0, offsets 0..1: started at 0, fetched up to 1, last commit 1" in consumers(ottla_broker.report())


def test_the_records_of_the_last_response_count_as_fetched(ottla_broker, connect):
    for value in "abc":
        ottla_broker.produce("t", value)
    connect().request(fetch_request({"t": {0: 1}}, max_bytes=1), 12)
    assert consumers(ottla_broker.report())[1] == "t-0, offsets 0..3: started at 1, fetched up to 2, no commit"


def test_a_member_of_a_share_group(ottla_broker):
    ottla_broker.produce("t", "x")
    with sync.ShareConsumer(ottla_broker.address, group="g") as consumer:
        consumer.subscribe("t")
        consumer.process(lambda _: None, until_end=True)
    assert "t-0, offsets 0..1: started at 0, fetched up to 1, acknowledged up to 1" in consumers(ottla_broker.report())


def test_only_the_latest_consumers_are_kept_and_their_names_stay_text(ottla_broker, connect):
    ottla_broker.create_topic("t")
    for number in range(MAX_CONSUMERS + 5):
        connect().request(fetch_request({"t": {0: 0}}, max_wait_ms=0), 12, f"\x1b[2J\n{number}")
    lines = consumers(ottla_broker.report())
    assert lines[0] == rf"client '\x1b[2J\n{MAX_CONSUMERS + 4}': ..."
    assert lines[-1] == f"and {MAX_CONSUMERS - 30} more"


CLOSES_ITS_CONSUMER = """
import asyncio
from ottla.client import sync

def test_it(ottla_broker):
    async def wait():
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(ottla_broker.wait_for_records_async("out", timeout=0))

    ottla_broker.produce("t", "x")
    with sync.Consumer(ottla_broker.address, group="g", enable_auto_commit=False) as consumer:
        consumer.subscribe("t")
        consumer.next_record()
        asyncio.run(wait())
"""


@pytest.mark.slow
def test_pytest_shows_only_the_report_from_the_moment_of_the_failure(run_pytest):
    output = run_pytest(CLOSES_ITS_CONSUMER)
    assert output.count("Groups:") == 1, output
    assert "'g': Stable" in output.partition("Ottla broker")[2], output
