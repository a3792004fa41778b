"""Both views in outages, with a registry, and when they must load again or cannot go on."""

import asyncio
import json
import os
import re
import subprocess
import threading
import warnings
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest
from pydantic import BaseModel

from ottla import client
from ottla.acls import Acl
from ottla.client import ClusterSettings, FetchSettings, TopicPartition, sync
from ottla.client.admin import ConfigResource
from ottla.client.errors import BlockedByTransaction, ClientClosed, ClusterUnreachable, UnreadableRecord
from ottla.client.registry import (
    RegistryClient,
    RegistryDeserializer,
    RegistryError,
    RegistrySerializer,
    RegistrySettings,
    Schema,
)
from ottla.client.serializers import PreparedDeserializer
from ottla.client.view import follower
from ottla.errors import (
    CorruptMessage,
    InvalidConfig,
    NetworkException,
    RequestTimedOut,
    TopicAuthorizationFailed,
    UnknownTopicOrPartition,
)
from ottla.testing.clock import ManualClock
from tests.client.worker.queues import with_acls
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged
from tests.support.polling import wait_until
from tests.support.process import OTTLA

pytestmark = pytest.mark.slow

TEXT = {"key_deserializer": bytes.decode, "value_deserializer": json.loads}
QUICK = {"retry_backoff_max_ms": 50, "reconnect_backoff_max_ms": 50, "metadata_max_age_ms": 100}
COMPACTED = {"cleanup.policy": "compact"}
IMPATIENT = ClusterSettings(api_timeout_ms=300, **QUICK)


class Depot(BaseModel):
    city: str


class Views(ExitStack):
    """Opens views of the topic `t`. The asyncio ones run on the blocking clients' loop."""

    def __init__(self, broker, is_blocking):
        super().__init__()
        self._broker, self._is_blocking = broker, is_blocking

    def open(self, **options):
        options = (
            TEXT | {"settings": FetchSettings(fetch_max_wait_ms=20), "cluster": ClusterSettings(**QUICK)} | options
        )
        if self._is_blocking:
            return self.enter_context(sync.TableView(self._broker.address, "t", **options))
        view = client.TableView(self._broker.address, "t", **options)
        self.wait(view.start())
        self.callback(lambda: self.wait(view.close()))
        return view

    def wait(self, result):
        return result if self._is_blocking else sync.shared_loop().run(result)

    def refresh(self, view):
        self.wait(view.refresh())


@pytest.fixture(params=["asyncio", "blocking"])
def views(request, ottla_broker, monkeypatch):
    monkeypatch.setattr(follower, "RETRY_SECONDS", 0.05)
    ottla_broker.create_topic("t", 2, configs={"cleanup.policy": "compact,delete"})
    with Views(ottla_broker, request.param == "blocking") as opened:
        yield opened


@pytest.fixture
def background():
    with ThreadPoolExecutor() as pool:
        yield pool.submit


def put(broker, key, value, partition=0):
    return broker.produce("t", value, key=key, partition=partition)


def configure(broker, settings):
    with sync.Admin(broker.address) as admin:
        assert not any(admin.alter_configs({ConfigResource.topic("t"): settings}).values())


def raises(error, read):
    try:
        read()
    except error:
        return True
    return False


def cut_off(broker, caplog):
    """Fail all fetches, and return the fault once the view has noticed it."""
    fault = broker.faults.error("Fetch", "NOT_LEADER_OR_FOLLOWER")
    wait_until(lambda: "serves old values" in caplog.text)
    return fault


class GatedJson(PreparedDeserializer):
    """A deserializer that is not ready for the value 0 until `open` is set, and so holds a load up."""

    def __init__(self):
        self.is_reached, self.open = threading.Event(), threading.Event()

    def prepared(self, data, headers, *, is_key):
        return json.loads if data != b"0" or self.open.is_set() else None

    async def prepare(self, data, headers, *, is_key):
        self.is_reached.set()
        await asyncio.sleep(0.01)


# ---- outages


def test_in_an_outage_the_view_serves_what_it_has_and_a_refresh_raises(ottla_broker, views, caplog):
    put(ottla_broker, "a", "1")
    view = views.open(cluster=IMPATIENT)
    ottla_broker.stop()
    with pytest.raises(NetworkException):
        views.refresh(view)
    wait_until(lambda: "serves old values" in caplog.text)
    assert view == {"a": 1}
    ottla_broker.start()
    put(ottla_broker, "b", "2")
    wait_until(lambda: view == {"a": 1, "b": 2})
    assert "loads its topic again" not in caplog.text


def test_a_refresh_outlasts_an_outage_that_is_shorter_than_its_limit(ottla_broker, views, background):
    view = views.open()
    ottla_broker.faults.error("Fetch", "NOT_LEADER_OR_FOLLOWER")
    put(ottla_broker, "a", "1")
    ottla_broker.stop()
    refreshing = background(views.refresh, view)
    assert raises(TimeoutError, lambda: refreshing.result(0.3))
    ottla_broker.start()
    ottla_broker.faults.clear()
    refreshing.result()
    assert view == {"a": 1}


def test_a_busy_partition_does_not_extend_the_wait_for_a_blocked_one(ottla_broker, views, background):
    view = views.open(cluster=ClusterSettings(api_timeout_ms=1000, min_call_timeout_ms=0, **QUICK))
    with sync.Producer(ottla_broker.address, settings=client.ProducerSettings(transactional_id="x")) as producer:
        producer.begin_transaction()
        producer.send("t", "1", key="a", partition=0)
        refreshing = background(views.refresh, view)
        wait_until(lambda: put(ottla_broker, "b", "2", 1) and refreshing.done())
        assert isinstance(refreshing.exception(), BlockedByTransaction)
        producer.abort_transaction()


def test_opening_raises_if_no_broker_responds(ottla_broker, views):
    ottla_broker.stop()
    with pytest.raises(ClusterUnreachable):
        views.open()


def test_closing_ends_a_waiting_refresh(ottla_broker, views, background):
    gate = GatedJson()
    view = views.open(value_deserializer=gate)
    put(ottla_broker, "a", "0")
    refreshing = background(views.refresh, view)
    gate.is_reached.wait()
    views.wait(view.close())
    assert isinstance(refreshing.exception(), ClientClosed)


# ---- records that go without a tombstone


def test_keys_expire_with_their_records(ottla_broker, views, caplog):
    put(ottla_broker, "expired", "1")
    view = views.open()
    ottla_broker.advance(8 * 86_400)
    wait_until(lambda: view == {})
    assert caplog.text == ""


def test_a_refresh_sees_a_trim_that_no_fetch_has_shown_yet(ottla_broker, views):
    put(ottla_broker, "trimmed", "1")
    view = views.open()
    ottla_broker.faults.delay("Fetch", 20)
    with sync.Admin(ottla_broker.address) as admin:
        admin.delete_records({TopicPartition("t", 0): 1})
    views.refresh(view)
    assert view == {}


@pytest.mark.parametrize("way", ["follows", "refreshes"])
def test_a_trim_past_the_views_position_needs_no_new_load(ottla_broker, views, caplog, way):
    put(ottla_broker, "deleted", "1")
    put(ottla_broker, "trimmed", "1", 1)
    view = views.open(cluster=IMPATIENT)
    fault = cut_off(ottla_broker, caplog)
    put(ottla_broker, "deleted", None)
    put(ottla_broker, "kept", "2")
    put(ottla_broker, "never read", "3", 1)
    with sync.Admin(ottla_broker.address) as admin:
        admin.delete_records({TopicPartition("t", 0): 2, TopicPartition("t", 1): 2})
    fault.remove()
    if way == "refreshes":
        wait_until(lambda: views.refresh(view) is None, ignoring=RequestTimedOut)
        assert view == {"kept": 2}
    wait_until(lambda: view == {"kept": 2})
    assert "loads its topic again" not in caplog.text


@pytest.mark.parametrize("start", [1, 2])
def test_a_key_that_was_written_again_before_a_trim_is_never_missing(ottla_broker, views, monkeypatch, caplog, start):
    monkeypatch.setattr(follower, "MAX_BATCH_RECORDS", 1)
    put(ottla_broker, "a", "1")
    gate = GatedJson()
    view = views.open(value_deserializer=gate, cluster=IMPATIENT)
    fault = cut_off(ottla_broker, caplog)
    for key, value in (("b", "1"), ("b", "2"), ("a", "0")):
        put(ottla_broker, key, value)
    with sync.Admin(ottla_broker.address) as admin:
        admin.delete_records({TopicPartition("t", 0): start})
    fault.remove()
    gate.is_reached.wait()
    assert view == {"a": 1, "b": 2}


# ---- loading again


def test_the_old_values_are_served_until_a_new_topic_is_loaded(ottla_broker, views, background):
    put(ottla_broker, "old", "1")
    gate = GatedJson()
    view = views.open(value_deserializer=gate)
    fault = ottla_broker.faults.error("ListOffsets", "NOT_LEADER_OR_FOLLOWER")  # until the new topic is filled
    with sync.Admin(ottla_broker.address) as admin:
        admin.delete_topic("t")
    ottla_broker.create_topic("t", 1)
    put(ottla_broker, "first", "1")
    put(ottla_broker, "last", "0")
    fault.remove()
    gate.is_reached.wait()
    refreshing = background(views.refresh, view)
    assert raises(TimeoutError, lambda: refreshing.result(0.2))
    assert view == {"old": 1}
    gate.open.set()
    refreshing.result()
    assert view == {"first": 1, "last": 0}


def test_the_view_loads_again_if_a_position_above_the_start_is_refused(ottla_broker, views, caplog):
    put(ottla_broker, "a", "1")
    view = views.open()
    ottla_broker.faults.error("Fetch", "OFFSET_OUT_OF_RANGE", times=1)
    wait_until(lambda: "loads its topic again" in caplog.text)
    views.refresh(view)
    assert view == {"a": 1}


@pytest.mark.parametrize(
    ("way", "retention_ms", "limit_seconds"),
    [("follows", 86_400_000, 3600), ("refreshes", 86_400_000, 3600), ("follows", 0, 0), ("refreshes", 600_000, 600)],
)
def test_the_view_loads_again_after_an_outage_in_which_a_tombstone_has_expired(
    ottla_broker, views, caplog, way, retention_ms, limit_seconds
):
    def is_compacted():
        put(ottla_broker, "kept", "2")
        ottla_broker.advance(2 * 86_400)
        return {record.key for record in ottla_broker.records("t")} == {b"kept"}

    configure(ottla_broker, COMPACTED | {"segment.ms": "1000", "min.cleanable.dirty.ratio": "0"})
    put(ottla_broker, "deleted", "1")
    clock = ManualClock()
    view = views.open(cluster=IMPATIENT, clock=clock)
    fault = cut_off(ottla_broker, caplog)
    put(ottla_broker, "deleted", None)
    configure(ottla_broker, {"delete.retention.ms": str(retention_ms)})
    wait_until(is_compacted)
    clock.advance(limit_seconds + 1)
    assert view == {"deleted": 1}
    fault.remove()
    if way == "refreshes":
        views.refresh(view)
        assert view == {"kept": 2}
    wait_until(lambda: view == {"kept": 2})
    views.refresh(view)
    assert caplog.text.count("loads its topic again") == 1
    assert f"could not read for over {limit_seconds} s" in caplog.text


@pytest.mark.parametrize(("seconds", "load_count"), [(300, 0), (601, 1)])
def test_a_frozen_process_counts_as_an_outage(ottla_broker, views, caplog, seconds, load_count):
    configure(ottla_broker, {"delete.retention.ms": "600000"})
    clock = ManualClock()
    view = views.open(clock=clock)
    clock.advance(seconds)
    views.refresh(view)
    assert caplog.text.count("loads its topic again") == load_count


@pytest.mark.parametrize(("retention_ms", "load_count"), [(20_000, 0), (5000, 1)])
@staged
async def test_a_late_response_counts_as_an_outage_although_no_request_fails(script, retention_ms, load_count):
    async with client.Admin(PLAIN_ADDRESS) as admin:
        await admin.create_topic("t", partitions=1, configs=COMPACTED | {"delete.retention.ms": str(retention_ms)})
    async with client.TableView(PLAIN_ADDRESS, "t", clock=script.loop) as view:
        script.stage.network.unreachable = [script]
        await asyncio.sleep(9)
        script.stage.network.heal()
        await asyncio.sleep(30)
        await view.refresh()
    assert ["loads its topic again" in str(warning) for warning in script.warnings] == [True] * load_count


@with_acls
@pytest.mark.parametrize(("seconds", "load_count"), [(3000, 0), (3601, 1)])
def test_a_view_that_may_not_read_the_settings_opens_and_relies_on_an_hour(
    ottla_broker, views, caplog, seconds, load_count
):
    configure(ottla_broker, {"cleanup.policy": "delete", "delete.retention.ms": "0"})
    with sync.Admin(ottla_broker.address) as admin:
        admin.acls.create([Acl("User:ANONYMOUS", "read", "topic", "t")])
    clock = ManualClock()
    view = views.open(cluster=IMPATIENT, clock=clock)
    fault = cut_off(ottla_broker, caplog)
    clock.advance(seconds)
    fault.remove()
    wait_until(lambda: views.refresh(view) is None, ignoring=RequestTimedOut)
    assert caplog.text.count("loads its topic again") == load_count


@staged
async def test_healthy_waiting_does_not_count_however_briefly_tombstones_stay(script):
    deserialized, address = [], PLAIN_ADDRESS
    settings = client.ProducerSettings(transactional_id="x")
    async with client.Admin(address) as admin, client.Producer(address, settings=settings, clock=script.loop) as writer:
        await admin.create_topic("t", partitions=1, configs=COMPACTED | {"delete.retention.ms": "0"})
        async with writer.transaction():
            await writer.send("t", b"1", key=b"committed")
        await writer.begin_transaction()
        await writer.send("t", b"2", key=b"awaited")
        fetches = FetchSettings(fetch_max_wait_ms=20_000)
        view = client.TableView(
            address, "t", value_deserializer=deserialized.append, settings=fetches, clock=script.loop
        )
        opening = asyncio.create_task(view.start())
        await asyncio.sleep(30)
        await writer.commit_transaction()
        await opening
        await asyncio.sleep(120)
        await view.refresh()
        await view.close()
    assert (deserialized, script.warnings) == ([b"1", b"2"], [])


def test_a_quiet_topic_is_not_loaded_again(ottla_broker, views, caplog):
    clock = ManualClock()
    view = views.open(clock=clock)
    for number in range(3):
        clock.advance(3000)
        put(ottla_broker, "a", str(number))
        views.refresh(view)
    assert caplog.text == ""
    assert ottla_broker.requests("FindCoordinator") == []  # a view has no group


# ---- failures


@with_acls
def test_without_a_permission_every_read_raises_until_it_is_granted_again(ottla_broker, views):
    put(ottla_broker, "a", "1")
    view = views.open()
    denial = Acl("User:ANONYMOUS", "read", "topic", "t", permission="deny")
    with sync.Admin(ottla_broker.address) as admin:
        admin.acls.create([denial])
        wait_until(lambda: raises(TopicAuthorizationFailed, lambda: view.get("a")))
        for read in (lambda: "a" in view, view.__len__, view.__iter__, view.keys, view.values, view.items):
            assert raises(TopicAuthorizationFailed, read)
        assert raises(TopicAuthorizationFailed, lambda: views.refresh(view))
        assert raises(TopicAuthorizationFailed, views.open)
        admin.acls.delete([denial])
    wait_until(lambda: view == {"a": 1}, ignoring=TopicAuthorizationFailed)


def test_a_topic_that_stays_deleted_makes_reads_raise_until_it_is_created_again(
    ottla_broker, views, monkeypatch, caplog
):
    put(ottla_broker, "a", "1")
    view = views.open(cluster=IMPATIENT)
    with sync.Admin(ottla_broker.address) as admin:
        admin.delete_topic("t")
    wait_until(lambda: "serves old values" in caplog.text)
    assert view == {"a": 1}
    monkeypatch.setattr(follower, "MISSING_TOPIC_SECONDS", 0)
    wait_until(lambda: raises(UnknownTopicOrPartition, view.__len__))
    assert ottla_broker.topics() == []
    put(ottla_broker, "b", "2")
    wait_until(lambda: view == {"b": 2}, ignoring=UnknownTopicOrPartition)


def test_damaged_records_make_reads_raise(ottla_broker, views):
    view = views.open(cluster=IMPATIENT)
    ottla_broker.faults.error("Fetch", "CORRUPT_MESSAGE")
    wait_until(lambda: raises(CorruptMessage, view.__len__))


def test_a_view_whose_task_was_cancelled_gives_no_old_values(ottla_broker):
    async def main():
        async with client.TableView(ottla_broker.address, "t") as view:
            for task in asyncio.all_tasks() - {asyncio.current_task()}:
                task.cancel()
            with pytest.raises(ClientClosed, match="cancelled"):
                await view.refresh()
            assert raises(ClientClosed, view.__len__)

    ottla_broker.create_topic("t", configs=COMPACTED)
    asyncio.run(main())


def test_a_view_can_be_started_again_after_it_has_failed_to_open(ottla_broker):
    async def main():
        view = client.TableView(ottla_broker.address, "t", **TEXT)
        with pytest.raises(ClientClosed, match="not open"):
            view.get("a")
        with pytest.raises(UnknownTopicOrPartition):
            await view.start()
        put(ottla_broker, "a", "1")
        with pytest.raises(InvalidConfig) as refusal:
            await view.start()
        command = re.search("`ottla (.*)`", str(refusal.value))[1]
        subprocess.run([*OTTLA, *command.split(), "-b", ottla_broker.address], check=True)
        async with view:
            assert view == {"a": 1}
        configure(ottla_broker, {"cleanup.policy": "delete"})
        async with view:  # only the first opening checks the topic
            assert view == {"a": 1}
        assert asyncio.all_tasks() == {asyncio.current_task()}

    asyncio.run(main())


# ---- the registry


def registry_of(broker):
    return RegistryClient(broker.registry_url, settings=RegistrySettings(max_retries=0))


def send_depot(broker, key, city, schema=Depot):
    key_serializer = RegistrySerializer(registry_of(broker), Schema('"string"'))
    value_serializer = RegistrySerializer(registry_of(broker), schema)
    with sync.Producer(broker.address, key_serializer=key_serializer, value_serializer=value_serializer) as producer:
        producer.send("t", city and {"city": city}, key=key)


def deserializers_of(broker):
    registry = registry_of(broker)
    return {
        "key_deserializer": RegistryDeserializer(registry),
        "value_deserializer": RegistryDeserializer(registry, into=Depot),
    }


def test_a_view_reads_with_the_registry_and_waits_out_its_outage(ottla_broker, views, background, caplog):
    for key, city in (("D1", "Bonn"), ("D2", "Ulm"), ("D2", None)):
        send_depot(ottla_broker, key, city)
    fault = ottla_broker.faults.registry_down()
    opening = background(lambda: views.open(**deserializers_of(ottla_broker)))
    wait_until(lambda: "waits for the schema registry" in caplog.text)
    assert not opening.done()
    fault.remove()
    assert opening.result() == {"D1": Depot(city="Bonn")}


def test_a_refresh_raises_at_its_limit_while_the_registry_is_down(ottla_broker, views):
    cluster = ClusterSettings(api_timeout_ms=1000, min_call_timeout_ms=0, **QUICK)
    view = views.open(**deserializers_of(ottla_broker), cluster=cluster)
    encode_key, encode_value = (
        asyncio.run(RegistrySerializer(registry_of(ottla_broker), schema).prepare("t", is_key=schema is not Depot))
        for schema in (Schema('"string"'), Depot)
    )
    fault = ottla_broker.faults.registry_down()
    put(ottla_broker, encode_key("D1"), encode_value({"city": "Bonn"}))
    put(ottla_broker, encode_key("D2"), b"\0\0\0\0\x63{}")
    with pytest.raises(RequestTimedOut, match="503"):
        views.refresh(view)
    assert view == {}
    fault.remove()
    wait_until(lambda: len(view) == 2)
    assert view["D1"].city == "Bonn"
    with pytest.raises(UnreadableRecord, match="cannot get schema 99"):
        view["D2"]


def test_a_registry_that_denies_access_makes_reads_raise_and_costs_no_record(ottla_broker, views):
    class Denied(GatedJson):
        async def prepare(self, data, headers, *, is_key):
            raise RegistryError("forbidden", 403)

    gate = Denied()
    view = views.open(value_deserializer=gate)
    put(ottla_broker, "a", "0")
    wait_until(lambda: raises(RegistryError, view.__len__))
    gate.open.set()
    wait_until(lambda: view == {"a": 0}, ignoring=RegistryError)


# ---- the blocking view


def test_a_deserializer_may_block_and_then_delays_neither_a_lookup_nor_another_client(ottla_broker, background):
    def slow(data):
        if data == b"2":
            is_reached.set()
            may_return.wait()
        return int(data)

    is_reached, may_return = threading.Event(), threading.Event()
    ottla_broker.create_topic("t", configs=COMPACTED)
    put(ottla_broker, "a", "1")
    with sync.TableView(ottla_broker.address, "t", value_deserializer=slow) as view:
        try:
            put(ottla_broker, "a", "2")
            is_reached.wait()
            refreshing = background(view.refresh)
            with sync.Admin(ottla_broker.address) as admin:
                assert admin.list_topics()
            assert raises(TimeoutError, lambda: refreshing.result(0.3))
            assert view[b"a"] == 1
        finally:
            may_return.set()
        refreshing.result()
        assert view[b"a"] == 2


@pytest.mark.skipif(not hasattr(os, "fork"), reason="needs fork")
def test_a_forked_child_gets_no_old_values(ottla_broker):
    ottla_broker.create_topic("t", configs=COMPACTED)
    put(ottla_broker, "a", "1")
    with sync.TableView(ottla_broker.address, "t") as view, warnings.catch_warnings(action="ignore"):
        if (child := os.fork()) == 0:
            os._exit(0 if raises(RuntimeError, view.__len__) else 1)
        assert os.waitpid(child, 0)[1] == 0
        assert len(view) == 1
