"""A broker and its clients on Windows."""

import asyncio
import gc
import socket
import warnings
from contextlib import ExitStack, suppress

import pytest

from ottla import client
from ottla.client.admin import NewTopic
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.network.dialer import open_connection
from ottla.client.sync import Admin, Producer
from ottla.common.schemas.model import InvalidSchema
from ottla.common.schemas.protobuf.protoc import Protoc
from ottla.errors import InvalidTopicException
from ottla.server.broker.metadata.controller import MANY_PARTITIONS
from ottla.testing import EmbeddedBroker
from ottla.testing.cluster import broker_in_thread, running_broker
from tests.support.polling import wait_until

AWKWARD_TOPICS = ["CON", "nul.events", "aux.", "COM1.x", "..a", "t" * 249]


def test_topics_may_have_reserved_and_long_names():
    with EmbeddedBroker() as broker:
        for topic in AWKWARD_TOPICS:
            broker.create_topic(topic)
            broker.produce(topic, topic.encode())
        broker.restart(crash=True)
        broker.restore(broker.snapshot())
        assert [broker.records(topic)[0].value.decode() for topic in AWKWARD_TOPICS] == AWKWARD_TOPICS
        directory = broker.directory
    assert not directory.exists()


def test_a_topic_that_differs_only_in_case_is_refused(ottla_broker):
    ottla_broker.create_topic("orders")
    with pytest.raises(InvalidTopicException, match="collides with existing topic: orders"):
        ottla_broker.create_topic("Orders")


@pytest.mark.parametrize("others", [0, MANY_PARTITIONS], ids=["one batch", "several batches"])
def test_names_of_one_request_must_differ_in_more_than_case(ottla_broker, others):
    names = ["orders", *(f"other-{number}" for number in range(others)), "Orders", "__CONSUMER_OFFSETS", "a.b", "a_b"]
    with Admin(ottla_broker.address) as admin:
        results = admin.create_topics([NewTopic(name) for name in names], validate_only=True, return_errors=True)
    refused = [name for name, result in results.items() if isinstance(result, InvalidTopicException)]
    assert refused == ["Orders", "__CONSUMER_OFFSETS"]


def test_a_topic_cannot_share_the_directory_of_the_metadata(ottla_broker):
    with pytest.raises(InvalidTopicException, match="only in case from __cluster_metadata"):
        ottla_broker.create_topic("__Cluster_Metadata")


def test_a_topic_with_open_segments_is_deleted_and_created_again(tmp_path):
    settings = {"log.dirs": str(tmp_path), "log.segment.delete.delay.ms": 0}
    with broker_in_thread(settings) as broker, Admin(broker.address) as admin:
        for _ in range(2):
            admin.create_topic("t")
            with Producer(broker.address) as producer:
                assert producer.send("t", b"value").offset == 0
            admin.delete_topic("t")
        wait_until(lambda: not list(tmp_path.glob("t-0*")))


def test_a_closed_broker_does_not_hold_the_working_directory(tmp_path, monkeypatch):
    (tmp_path / "work").mkdir()
    monkeypatch.chdir(tmp_path / "work")
    with EmbeddedBroker():
        monkeypatch.chdir(tmp_path)
    (tmp_path / "work").rmdir()


def test_a_slow_protobuf_compilation_is_ended():
    schema = 'syntax = "proto3";' + "".join(f"message M{number} {{}}" for number in range(50_000))
    with pytest.raises(InvalidSchema, match="too complex"):
        Protoc(max_cpu_seconds=0.001).compile(schema, {})


def test_more_connections_than_select_supports(ottla_broker):
    host, port = ottla_broker.address.split(":")
    with ExitStack() as stack:
        for _ in range(600):
            stack.enter_context(socket.create_connection((host, int(port))))
        with Producer(ottla_broker.address) as producer:
            assert producer.send("t", b"value").offset == 0


def test_a_broker_runs_on_the_default_loop():
    async def round_trip():
        async with running_broker() as broker, client.Producer(broker.address) as producer:
            return await producer.send("t", bytes(900_000))

    assert asyncio.run(round_trip()).offset == 0


def test_the_asyncio_client_and_waits_work_on_the_default_loop(ottla_broker):
    value = bytes(900_000)
    address = ottla_broker.address.replace("127.0.0.1", "localhost")

    async def round_trip():
        assert isinstance(asyncio.get_running_loop(), asyncio.ProactorEventLoop)
        async with client.Producer(address) as producer, client.Consumer(address) as consumer:
            waiting = asyncio.create_task(ottla_broker.wait_for_records_async("t", 1))
            await producer.enqueue("t", value)
            await waiting
            await consumer.assign_topics("t")
            consumer.seek_to_beginning()
            return await consumer.next_record(30_000)

    ottla_broker.create_topic("t")
    assert asyncio.run(round_trip()).value == value


@pytest.mark.parametrize("new_loop", [asyncio.ProactorEventLoop, asyncio.SelectorEventLoop])
def test_a_cancelled_connection_attempt_closes_its_socket(ottla_broker, new_loop):
    port = int(ottla_broker.address.rpartition(":")[2])

    async def cancel_at_each_step():
        for iterations in range(30):
            attempt = asyncio.create_task(open_connection("127.0.0.1", port, ConnectionSettings()))
            for _ in range(iterations):
                await asyncio.sleep(0)
            attempt.cancel()
            with suppress(asyncio.CancelledError):
                await (await attempt).close()

    with warnings.catch_warnings(record=True, action="always") as caught:
        with asyncio.Runner(loop_factory=new_loop) as runner:
            runner.run(cancel_at_each_step())
        gc.collect()
    assert [str(warning.message) for warning in caught] == []
