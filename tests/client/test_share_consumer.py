"""`ShareConsumer` and the commands. The interop suite runs `TestOnAnyBroker` on Kafka too."""

import asyncio
import json
import pickle
import threading
import time
from concurrent.futures import ThreadPoolExecutor

import pytest

from ottla.client import ProducerSettings, ShareConsumer, sync
from ottla.client.admin.configs import ConfigResource
from ottla.client.errors import ClientClosed, LockLost, NotAssigned
from ottla.config.resource_type import ResourceType
from ottla.errors import GroupAuthorizationFailed, TopicAuthorizationFailed
from ottla.testing import EmbeddedBroker
from tests.cli.commands.test_commands import Ottla
from tests.support.share import SETTINGS

WAIT_MS = 30_000


class Jobs:
    """A topic and a share group with the same name."""

    def __init__(self, address, name, values=(), settings=None, **topic):
        self.address, self.name = address, name
        settings = {"share.auto.offset.reset": "earliest", **(settings or {})}
        with sync.Admin(address) as admin:
            assert not any(admin.alter_configs({ConfigResource(ResourceType.GROUP, name): settings}).values())
            admin.create_topic(name, **topic)
        self.add(values)

    def add(self, values):
        with sync.Producer(self.address) as producer:
            producer.send_many(self.name, map(str, values))

    def consumer(self, **options):
        consumer = sync.ShareConsumer(self.address, group=self.name, **options)
        consumer.subscribe(self.name)
        return consumer

    def lag(self):
        with sync.Admin(self.address) as admin:
            return [row.lag for row in admin.call(lambda it: it.groups.lag(self.name))]


def take(consumer, count):
    records = []
    while len(records) < count:
        records += consumer.next_batch(WAIT_MS, max_records=count - len(records)) or pytest.fail(f"only {records}")
    return records


@pytest.fixture(scope="module")
def embedded():
    with EmbeddedBroker(SETTINGS) as broker:
        yield broker


@pytest.fixture
def address(embedded):
    return embedded.address


class TestOnAnyBroker:
    def test_acknowledgements(self, address):
        jobs = Jobs(address, "verbs", range(4))
        with jobs.consumer(value_deserializer=int) as consumer:
            released, accepted, rejected, kept = take(consumer, 4)
            consumer.accept(accepted)
            consumer.reject(rejected)
            consumer.renew(kept)
            with pytest.raises(ZeroDivisionError), consumer.processing(released):
                print(1 / released.value)
            assert jobs.lag() == [2]
            (again,) = take(consumer, 1)
            assert (again.value, again.delivery_count) == (0, 2)
            with pytest.raises(LockLost, match="offset 1 of verbs-0 and 1 more") as lost:
                consumer.accept(accepted, again, released)
            assert pickle.loads(pickle.dumps(lost.value)).records == [accepted, released]
        with jobs.consumer() as successor:
            assert [(one.value, one.delivery_count) for one in take(successor, 1)] == [(b"3", 2)]

    def test_a_long_job_keeps_its_lock(self, address):
        jobs = Jobs(address, "long", range(2), {"share.record.lock.duration.ms": "2000"})
        with jobs.consumer() as consumer:
            renewed, neglected = take(consumer, 2)
            with consumer.processing(renewed), jobs.consumer() as other:
                assert [one.offset for one in other.next_batch(WAIT_MS)] == [neglected.offset]
                with pytest.raises(LockLost):
                    consumer.accept(neglected)
        assert jobs.lag() == [1]

    def test_markers_and_aborted_records_are_skipped(self, address):
        jobs = Jobs(address, "txn", settings={"share.isolation.level": "read_committed"})
        with sync.Producer(address, settings=ProducerSettings(transactional_id="share")) as producer:
            for value in ("a", "aborted", "b"):
                producer.begin_transaction()
                producer.send("txn", value)
                (producer.abort_transaction if value == "aborted" else producer.commit_transaction)()
        with jobs.consumer() as consumer:
            records = take(consumer, 2)
            consumer.accept(*records)
            assert consumer.next_record(300) is None
        assert ([one.value for one in records], jobs.lag()) == ([b"a", b"b"], [0])

    def test_tasks_share_a_consumer_and_cancel_polls(self, address):
        jobs, seen = Jobs(address, "tasks", range(100), partitions=3), []

        async def work(consumer):
            async for record in consumer:
                poll = asyncio.create_task(consumer.next_batch(max_records=3))
                await asyncio.sleep(0)
                records = [record, *([] if poll.cancel() else poll.result())]
                await consumer.accept(*records)
                seen.extend((one.value, one.delivery_count) for one in records)
                if len(seen) == 100:
                    await consumer.close()

        async def run():
            async with ShareConsumer(address, group="tasks", value_deserializer=int) as consumer:
                await consumer.subscribe("tasks")
                await asyncio.gather(*(work(consumer) for _ in range(8)))

        asyncio.run(run())
        assert sorted(seen) == [(number, 1) for number in range(100)]
        assert not any(jobs.lag())

    def test_commands(self, address, capsys, monkeypatch):
        monkeypatch.setenv("OTTLA_BOOTSTRAP", address)
        jobs, ottla = Jobs(address, "cli", "abc"), Ottla(capsys, monkeypatch)
        consume = "consume", "cli", "--share-group", "cli"
        assert ottla(*consume, "-n", "2")[:2] == (0, "a\nb\n")
        (group,) = json.loads(ottla("groups", "describe", "cli", "--json").out)
        assert (group["type"], group["state"], group["lag"]) == ("share", "Empty", 1)
        assert ottla("groups", "reset", "cli", "--to", "1").code == 0
        with jobs.consumer() as consumer:
            assert take(consumer, 1)[0].value == b"b"
            (member,) = json.loads(ottla("groups", "members", "cli", "--json").out)["members"]
            assert (member["protocol"], member["assignment"]) == ("share", [{"topic": "cli", "partition": 0}])
            assert ottla("groups", "forget", "cli").code == 1
        assert (ottla("groups", "forget", "cli").code, jobs.lag()) == (0, [])
        assert ottla("groups", "delete", "cli").code == 0
        assert ottla(*consume, "--from", "start").code == ottla(*consume, "-g", "g").code == 2
        assert ottla("consume", "missing", "--share-group", "cli").code == 1


def test_a_failing_deserializer_leaves_its_record_to_the_caller(address):
    threads = set()

    def parse(data):
        threads.add(threading.current_thread())
        return int(data)

    with Jobs(address, "parse", "1x3").consumer(value_deserializer=parse) as consumer:
        assert [one.value for one in consumer.next_batch(WAIT_MS)] == [1]
        with pytest.raises(ValueError, match="offset 1 of parse-0") as failure:
            consumer.next_batch(WAIT_MS)
        consumer.reject(failure.value.consumer_record)
        assert [(one.value, one.delivery_count) for one in consumer.next_batch(WAIT_MS)] == [(3, 1)]
    assert threads == {threading.current_thread()}


def test_polling_without_a_wait_makes_progress(address):
    with Jobs(address, "nowait", "a").consumer() as consumer:
        deadline = time.monotonic() + 30
        while consumer.next_record(0) is None:
            assert time.monotonic() < deadline
            time.sleep(0.02)


def test_a_restart_loses_locks_and_the_consumer_continues(embedded):
    with Jobs(embedded.address, "restart", "ab").consumer() as consumer:
        first, second = take(consumer, 2)
        consumer.accept(second)
        embedded.restart(crash=True)
        assert embedded.lag("restart") == {("restart", 0): 1}
        with pytest.raises(LockLost):
            consumer.accept(first)
        assert [one.value for one in consumer.next_batch(WAIT_MS)] == [b"a"]


def test_compacted_offsets_are_skipped(embedded):
    jobs = Jobs(embedded.address, "compact", configs={"cleanup.policy": "compact", "segment.ms": "1000"})
    for key in "aabccca":
        embedded.produce("compact", "x", key=key)
    embedded.advance(60)
    embedded.produce("compact", "x", key="d")
    embedded.advance(60)
    with jobs.consumer() as consumer:
        records = take(consumer, 2) + take(consumer, 2)
        consumer.accept(*records)
    assert ([one.offset for one in records], jobs.lag()) == ([2, 5, 6, 7], [0])


def test_errors_reach_the_caller_and_close_ends_other_threads(embedded):
    jobs = Jobs(embedded.address, "errors")
    with ThreadPoolExecutor() as pool, sync.ShareConsumer(embedded.address, group="errors") as consumer:
        with pytest.raises(NotAssigned):
            consumer.next_record()
        consumer.subscribe("errors")
        embedded.faults.error("ShareFetch", "TOPIC_AUTHORIZATION_FAILED", times=1)
        with pytest.raises(TopicAuthorizationFailed):
            consumer.next_record(WAIT_MS)
        iteration, poll = pool.submit(list, consumer), pool.submit(consumer.next_record)
        assert consumer.next_record(50) is None
    assert iteration.result() == []
    assert isinstance(poll.exception(), ClientClosed)

    embedded.faults.error("ShareGroupHeartbeat", "GROUP_AUTHORIZATION_FAILED", times=1)
    with jobs.consumer() as consumer, pytest.raises(GroupAuthorizationFailed):
        consumer.next_record(WAIT_MS)
