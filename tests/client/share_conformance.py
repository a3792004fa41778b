"""`ShareConsumer` tests that hold on Ottla and on Kafka."""

import asyncio
import json
import pickle

import pytest

from ottla.client import ProducerSettings, ShareConsumer, sync
from ottla.client.admin.configs import ConfigResource
from ottla.client.errors import LockLost
from ottla.common.config.resource_type import ResourceType
from tests.cli.harness import Ottla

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


class ShareConsumerConformance:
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
        jobs = Jobs(address, "long", range(2), {"share.record.lock.duration.ms": "6000"})
        with jobs.consumer() as consumer:
            neglected, renewed = take(consumer, 1) + take(consumer, 1)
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
        assert ottla("groups", "reset", "cli", "--to", "1", "--no-strict").code == 0
        with jobs.consumer() as consumer:
            assert take(consumer, 1)[0].value == b"b"
            (member,) = json.loads(ottla("groups", "members", "cli", "--json").out)["members"]
            assert (member["protocol"], member["assignment"]) == ("share", [{"topic": "cli", "partition": 0}])
            assert ottla("groups", "forget", "cli", "--force").code == 1
        assert (ottla("groups", "forget", "cli", "--force").code, jobs.lag()) == (0, [])
        assert ottla("groups", "delete", "cli").code == 0
        assert ottla(*consume, "--from", "start").code == ottla(*consume, "-g", "g").code == 2
        assert ottla("consume", "missing", "--share-group", "cli").code == 1
