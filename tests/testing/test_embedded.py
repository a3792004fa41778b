"""The embedded broker's life cycle and helpers."""

import asyncio
import json
import os
import socket
import tempfile
import threading
import time
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

import pytest

from ottla.client import Consumer, Producer, sync
from ottla.client.registry import InvalidValue, RegistryClient, RegistryDeserializer, RegistrySerializer, Schema
from ottla.common.config.values import ConfigError
from ottla.common.system.system import CAN_SHARE_BOUND_PORTS
from ottla.errors import KafkaError
from ottla.testing import EmbeddedBroker, ManualClock, WaitTimeout, broker_in_thread, running_broker


def test_records_are_serialized_and_deserialized_but_none_is_not(ottla_broker):
    stored = ottla_broker.produce("t", {"a": 1}, key=7, key_serializer=str, value_serializer=json.dumps)
    assert (stored.key, stored.value) == (b"7", b'{"a": 1}')
    ottla_broker.produce("t", None, key_serializer=str, value_serializer=json.dumps)
    functions = {"key_deserializer": int, "value_deserializer": json.loads}
    records = ottla_broker.records("t", **functions)
    assert [(record.key, record.value) for record in records] == [(7, {"a": 1}), (None, None)]
    assert ottla_broker.wait_for_records("t", 2, **functions) == records
    bad = ottla_broker.produce("t", "not JSON")
    with pytest.raises(json.JSONDecodeError, match="offset 2 of t-0") as caught:
        ottla_broker.wait_for_records("t", **functions)
    assert caught.value.consumer_record == bad


def test_the_registrys_serializers_also_work_in_an_asyncio_test(ottla_broker):
    async def main():
        async with RegistryClient(ottla_broker.registry_url) as registry:
            await registry.subjects()
            serializer, deserializer = RegistrySerializer(registry, Schema('"int"')), RegistryDeserializer(registry)
            with pytest.raises(InvalidValue):
                ottla_broker.produce("t", "text", value_serializer=serializer)
            ottla_broker.produce("t", 2, key=1, key_serializer=serializer, value_serializer=serializer)
            assert sorted(await registry.subjects()) == ["t-key", "t-value"]
            (record,) = await ottla_broker.wait_for_records_async(
                "t", key_deserializer=deserializer, value_deserializer=deserializer
            )
            assert (record.key, record.value) == (1, 2)

    asyncio.run(main())


def test_records_round_trip(ottla_broker):
    ottla_broker.create_topic("t", partitions=7)
    record = ottla_broker.produce("t", "café", key="ann", headers={"a": b"1", "b": None}, timestamp_ms=5)
    assert ottla_broker.records("t") == [record]
    assert record[2:] == (0, 5, b"ann", "café".encode(), (("a", b"1"), ("b", None)))
    with sync.Producer(ottla_broker.address) as producer:
        assert producer.send("t", b"", key=b"ann").partition == record.partition
    large = [ottla_broker.produce("large", bytes(700_000)) for _ in range(3)]
    assert ottla_broker.records("large") == large


@pytest.mark.parametrize("crash", [False, True])
def test_a_restart_keeps_the_address_and_data(ottla_broker, crash):
    address, record = ottla_broker.address, ottla_broker.produce("t", "x")
    ottla_broker.create_topic("empty", 20)
    ottla_broker.stop(crash=crash)
    assert (ottla_broker.directory / ".kafka_cleanshutdown").exists() != crash
    with pytest.raises(RuntimeError, match="not running"):
        ottla_broker.topics()
    ottla_broker.start()
    assert (ottla_broker.address, ottla_broker.records("t"), ottla_broker.records("empty")) == (address, [record], [])


@pytest.mark.skipif(not CAN_SHARE_BOUND_PORTS, reason="a port is free while its broker starts or shuts down")
@pytest.mark.ottla(brokers=3)
def test_no_other_socket_can_take_a_port_during_a_restart(ottla_broker):
    def restart():
        ottla_broker.stop_node(3)
        ottla_broker.restore(ottla_broker.snapshot())

    ports, taken = [int(address.rpartition(":")[2]) for address in ottla_broker.nodes.values()], set()
    with ThreadPoolExecutor(1) as pool:
        restarted = pool.submit(restart)
        while not restarted.done():
            for port in ports:
                with socket.socket() as other, suppress(OSError):
                    other.bind(("127.0.0.1", port))
                    taken.add(port)
    assert (taken, restarted.exception()) == (set(), None)


@pytest.mark.parametrize("restarts", [False, True])
def test_a_short_jump_applies_retention_and_compaction(ottla_broker, restarts):
    ottla_broker.create_topic("t", configs={"retention.ms": 20_000})
    ottla_broker.create_topic("table", configs={"cleanup.policy": ["compact"], "segment.ms": 60e3})
    ottla_broker.produce("table", "old", key="a")
    ottla_broker.produce("table", "new", key="a")
    ottla_broker.advance(61)
    ottla_broker.produce("table", "rolls", key="b")
    ottla_broker.produce("t", "x")
    if restarts:
        ottla_broker.restart()
    ottla_broker.advance(21)
    assert ottla_broker.records("t") == []
    assert [record.value for record in ottla_broker.records("table")] == [b"new", b"rolls"]


@pytest.mark.ottla(secure=True)
def test_a_snapshot_seeds_another_broker_repeatedly(ottla_broker):
    with EmbeddedBroker(secure=True) as source:
        source.advance(1000)
        record = source.produce("t", "seed")
        snapshot = source.snapshot()
    for _ in range(2):
        ottla_broker.faults.disconnect()
        ottla_broker.restore(snapshot)
        assert ottla_broker.records("t") == [record]
        with sync.Producer(**ottla_broker.client_config("ottla")) as producer:
            assert producer.send("t", b"more").offset == 1
        assert ottla_broker.records("t")[1].timestamp_ms >= record.timestamp_ms
    ottla_broker.reset()
    assert (ottla_broker.topics(), ottla_broker.now_ms < record.timestamp_ms) == ([], True)


def test_a_given_directory_is_never_deleted(tmp_path):
    for count in (1, 2):
        with EmbeddedBroker({"log.dirs": tmp_path}) as broker:
            broker.produce("t", "x")
            with pytest.raises(RuntimeError, match="temporary directory"):
                broker.reset()
            assert len(broker.records("t")) == count


def test_nothing_leaks(tmp_path, monkeypatch):
    def use():
        with EmbeddedBroker() as broker:
            broker.produce("t", "x")
            broker.restart(crash=True)
            broker.advance(1e6)
            broker.reset()
        with pytest.raises(ConfigError, match=r"did you mean 'num\.partitions'"):
            EmbeddedBroker({"num.partition": 3}).start()
        return [*threading.enumerate(), *os.listdir("/dev/fd"), *Path(f"/proc/{broker._process.pid}").glob("fd/*")]

    monkeypatch.setattr(tempfile, "tempdir", str(tmp_path))
    assert len(use()) >= len(use())
    assert list(tmp_path.iterdir()) == []


def test_timeouts_and_mistakes_say_what_is_there(ottla_broker):
    broker = ottla_broker
    broker.produce("orders", "x")
    broker.create_topic("table", configs={"cleanup.policy": "compact"})
    for message, mistake in {
        r"expected 2 record.* but saw 1: \[b'x'\]": lambda: broker.wait_for_records("orders", 2, timeout=0.01),
        "saw unknown topic 'order'; did you mean 'orders'": lambda: broker.wait_for_records("order", timeout=0),
        "saw unknown group 'g'": lambda: broker.wait_for_zero_lag("g", timeout=0),
        "no partition 1": lambda: broker.produce("orders", "x", partition=1),
        "value has type dict": lambda: broker.produce("orders", {}),
        "did you mean 'retention.ms'": lambda: broker.create_topic("t", configs={"retention_ms": 1}),
        "(?i)key|rejected": lambda: broker.produce("table", "x"),
        "exists": lambda: broker.create_topic("orders"),
        "did you mean 'confluent-kafka'": lambda: broker.client_config("confluent"),
        "seconds is -1": lambda: broker.advance(-1),
    }.items():
        with pytest.raises((WaitTimeout, KafkaError, ValueError, TypeError), match=message):
            mistake()


def test_an_async_wait_lets_other_tasks_run():
    async def scenario():
        async with EmbeddedBroker() as broker:
            asyncio.get_running_loop().call_soon(broker.produce, "t", "x")
            with pytest.raises(WaitTimeout, match="_async variant"):
                broker.wait_for_records("t", timeout=0)
            return await broker.wait_for_records_async("t")

    assert len(asyncio.run(scenario())) == 1


def test_the_bare_broker_takes_python_values_and_rejects_typos(tmp_path):
    settings = {"num.partitions": 3, "auto.create.topics.enable": False, "log.dirs": tmp_path, "vendor.option": "x"}
    with pytest.warns(UserWarning, match="vendor.option"), broker_in_thread(settings) as running:
        config = running.server.config
        assert (config.num_partitions, config.auto_create_topics_enable, running.directory) == (3, False, str(tmp_path))
    with pytest.raises(RuntimeError, match="did you mean"), broker_in_thread({"num.partition": 3}):
        pass


def test_a_manual_clock_accepts_current_timestamps():
    async def scenario():
        async with running_broker(clock=ManualClock()) as running, Producer(running.address) as producer:
            return await producer.send("t", b"x")

    assert asyncio.run(scenario()).offset == 0


def test_a_manual_clock_starts_at_the_present():
    assert ManualClock().wall_ms() / 1000 == pytest.approx(time.time(), abs=60)


def test_a_group_forms_on_a_bare_broker_without_time_passing():
    async def scenario():
        async with running_broker(clock=ManualClock()) as running, Producer(running.address) as producer:
            await producer.send_and_wait("t", b"x")
            async with Consumer(
                running.address, group="g", enable_auto_commit=True, auto_offset_reset="earliest"
            ) as consumer:
                await consumer.subscribe("t")
                return await consumer.next_record(30_000)

    assert asyncio.run(scenario()).value == b"x"


def test_a_bare_broker_rejects_a_truncated_setting_name():
    with pytest.raises(RuntimeError, match="did you mean"), broker_in_thread({"auto.create.topics": False}):
        pass
