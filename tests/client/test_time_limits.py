"""Every time limit holds against a broker that accepts connections and does not respond."""

import asyncio
import inspect
import os
import signal
import sys
from concurrent.futures import ThreadPoolExecutor
from contextlib import AsyncExitStack, ExitStack
from functools import partial
from itertools import product
from types import SimpleNamespace

import pytest

from ottla.acls import Acl, AclFilter
from ottla.client import (
    Admin,
    ClusterSettings,
    ConnectionSettings,
    Consumer,
    IsolationLevel,
    Producer,
    ProducerSettings,
    ShareConsumer,
    TopicPartition,
    sync,
)
from ottla.client.admin import ConfigResource, MemberDescription, NewTopic, QuotaEntity, ResourceType, ScramMechanism
from ottla.client.admin.quorum import UpgradeType
from ottla.client.errors import (
    BufferFull,
    ClusterUnreachable,
    CommitOutcomeUnknown,
    ConnectionLost,
    DeliveryExpired,
    LockLost,
)
from ottla.client.producer.queueing import QueueingProducer
from ottla.common.protocol.apis import ApiKey
from ottla.errors import KafkaError, NotController, RequestTimedOut
from tests.simulation.applications.network import GREETING, PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged
from tests.support.polling import wait_until
from tests.support.process import started

SECONDS = 7
"""Each limit under test. Requests time out after 30 s, so a call that waits for one is noticed."""
SLACK_SECONDS = 3.1
"""A second of grace, and two in which a simulated `until_end` notices the error."""
LIMITED = ClusterSettings(api_timeout_ms=SECONDS * 1000)
T0 = TopicPartition("t", 0)
SILENCES = {
    "to everything": lambda socket, api_key: True,
    "after the greeting": lambda socket, api_key: api_key not in GREETING[:3],
    "except for lookups": lambda socket, api_key: api_key not in (*GREETING, ApiKey.FIND_COORDINATOR),
}
LOOKUPS = {"start", "list_topics", "describe_topic", "describe_topics", "partitions_of", "api_versions", "new topic"}
"""The calls that a broker which serves lookups may complete."""
JOINS = {"until_end before joining", "process"}
"""A coordinator that withholds only its response to JoinGroup looks like a long rebalance."""


# ---- clients in the state in which the broker falls silent


async def admin(script, stack):
    return await stack.enter_async_context(Admin(PLAIN_ADDRESS, cluster=LIMITED))


async def producer(script, stack, cluster=None, **settings):
    script.loop.call_soon_threadsafe = script.loop.call_soon
    made = QueueingProducer(PLAIN_ADDRESS, settings=ProducerSettings(**settings), cluster=cluster, clock=script.loop)
    stack.push_async_callback(made.abandon)
    await made.start()
    if made.transactions is not None:
        await made.begin_transaction()
    await made.send_and_wait("t", b"x")
    return made


async def consumer(protocol, script, stack, **settings):
    made = await stack.enter_async_context(script.consumer(protocol, cluster=LIMITED, **settings))
    await made.subscribe("t")
    await made.next_record()
    return made


async def new_member(script, stack):
    made = await stack.enter_async_context(script.consumer("eager", cluster=LIMITED))
    await made.subscribe("t")
    return made


async def share_consumer(script, stack):
    made = await stack.enter_async_context(ShareConsumer(PLAIN_ADDRESS, group="s", cluster=LIMITED))
    await made.subscribe("t")
    while (record := await made.next_record(5000)) is None:
        await script.append("t", 1)
    return SimpleNamespace(consumer=made, record=record)


transactional = partial(producer, cluster=LIMITED, transactional_id="x")
blocking = partial(producer, max_block_ms=SECONDS * 1000, buffer_memory=1000)
delivering = partial(producer, delivery_timeout_ms=SECONDS * 1000)


# ---- calls


async def after_a_send(it, call):
    await it.enqueue("t", b"x")
    await call()


async def fill_buffer(it):
    while True:
        await it.enqueue("t", bytes(600))


async def all_at_once(*calls):
    return dict(enumerate(await asyncio.gather(*calls, return_exceptions=True)))


async def poll(it):
    while True:
        await it.next_record()


async def read_until_end(it):
    async for _ in it.records(until_end=True):
        pass


async def position_after_a_seek(it):
    it.seek_to_time(0)
    await it.position(T0)


async def process_one(it):
    async with it.consumer.processing(it.record):
        pass


TOPIC = ConfigResource(ResourceType.TOPIC, "t")
ADMIN_CALLS = {
    "start": (),
    "create_topic": ("new",),
    "create_topics": ([NewTopic("new")],),
    "delete_topic": ("t",),
    "delete_topics": (["t"],),
    "grow_topic": ("t", 2),
    "grow_topics": ({"t": 2},),
    "list_topics": (),
    "describe_topic": ("t",),
    "describe_topics": (["t"],),
    "list_offsets": ({T0: -1},),
    "delete_records": ({T0: 0},),
    "describe_configs": ([TOPIC],),
    "alter_configs": ({TOPIC: {"retention.ms": None}},),
    "list_config_resources": (),
    "describe_cluster": (),
    "acquire_producer_id": (),
    "api_versions": (99,),
    "acls.describe": (),
    "acls.create": ([Acl("User:u", "READ", "TOPIC", "t")],),
    "acls.delete": ([AclFilter(principal="User:u")],),
    "groups.list_groups": (),
    "groups.describe": ([f"g{number}" for number in range(40)],),
    "groups.delete": (["a", "b", "c"],),
    "groups.remove_members": (
        "g",
        [MemberDescription(member_id="m", instance_id=None, client_id="c", client_host="h", assignment=())],
    ),
    "groups.committed": ("g",),
    "groups.commit": ("g", {T0: 0}),
    "groups.delete_offsets": ("g", [T0]),
    "groups.lag": ("g",),
    "groups.list_lags": (),
    "quorum.describe": (),
    "quorum.update_features": ({"group.version": 1},),
    "quorum.unregister_broker": (9,),
    "replicas.log_dirs": (),
    "replicas.move_to_directories": (1, {T0: "/other"}),
    "replicas.elect_leaders": (),
    "replicas.reassign": ({T0: None},),
    "replicas.reassignments": (),
    "replicas.producers": ([T0],),
    "share_groups.offsets": ("s",),
    "share_groups.alter_offsets": ("s", {T0: 0}),
    "share_groups.delete_offsets": ("s", ["t"]),
    "tokens.create": (),
    "tokens.describe": (),
    "tokens.renew": (b"hmac",),
    "tokens.expire": (b"hmac",),
    "transactions.list_transactions": (),
    "transactions.describe": ("x",),
    "transactions.find_hanging": ([T0],),
    "transactions.fence": ("x",),
    "transactions.abort": (T0, 0),
    "users.quotas": (),
    "users.alter_quotas": ({QuotaEntity(user="u"): {"producer_byte_rate": 1}},),
    "users.scram_credentials": (),
    "users.set_password": ("u", "secret"),
    "users.delete": ("u",),
    "users.set_scram_password": ("u", "secret"),
    "users.remove_scram_password": ("u", ScramMechanism.SHA_512),
}
CONSUMER_CALLS = {
    "commit": lambda it: it.commit(),
    "several commits": lambda it: all_at_once(it.commit(), it.commit(), it.commit()),
    "committed": lambda it: it.committed(),
    "seek_to_committed": lambda it: it.seek_to_committed(),
    "beginning_offsets": lambda it: it.beginning_offsets([T0]),
    "end_offsets": lambda it: it.end_offsets([T0]),
    "offsets_for_times": lambda it: it.offsets_for_times({T0: 0}),
    "partitions_of": lambda it: it.partitions_of("other"),
    "position": position_after_a_seek,
    "poll": poll,
    "until_end": read_until_end,
}


def call_admin(path, it):
    owner, _, name = path.rpartition(".")
    return getattr(getattr(it, owner) if owner else it, name)(*ADMIN_CALLS[path])


# The client, the call, and its error. Without an error, the call must return within its limit.
CASES = {
    **{path: (admin, partial(call_admin, path), ConnectionLost) for path in ADMIN_CALLS},
    **{name: (partial(consumer, "consumer"), call, ConnectionLost) for name, call in CONSUMER_CALLS.items()},
    "until_end in a classic group": (partial(consumer, "eager"), read_until_end, ConnectionLost),
    "until_end before joining": (new_member, read_until_end, ConnectionLost),
    "process": (new_member, lambda it: it.process(lambda record: None, until_end=True), ConnectionLost),
    "poll with a timeout": (partial(consumer, "consumer"), lambda it: it.next_record(3000), None),
    "commit_transaction": (transactional, lambda it: it.commit_transaction(), CommitOutcomeUnknown),
    "commit with a record": (transactional, lambda it: after_a_send(it, it.commit_transaction), ConnectionLost),
    "abort_transaction": (transactional, lambda it: it.abort_transaction(), ConnectionLost),
    "abort with a record": (transactional, lambda it: after_a_send(it, it.abort_transaction), ConnectionLost),
    "send_offsets": (transactional, lambda it: it.send_offsets_to_transaction({T0: 1}, "g"), ConnectionLost),
    "close in a transaction": (transactional, lambda it: it.close(), None),
    "new topic": (blocking, lambda it: it.send("other", b"x"), RequestTimedOut),
    "full buffer": (blocking, fill_buffer, BufferFull),
    "send_and_wait": (delivering, lambda it: it.send_and_wait("t", b"x"), DeliveryExpired),
    "flush": (delivering, lambda it: after_a_send(it, it.flush), DeliveryExpired),
    "close": (delivering, lambda it: after_a_send(it, it.close), DeliveryExpired),
    "accept": (share_consumer, lambda it: it.consumer.accept(it.record), LockLost),
    "release": (share_consumer, lambda it: it.consumer.release(it.record), LockLost),
    "reject": (share_consumer, lambda it: it.consumer.reject(it.record), LockLost),
    "renew": (share_consumer, lambda it: it.consumer.renew(it.record), LockLost),
    "processing": (share_consumer, process_one, None),
    "share poll": (share_consumer, lambda it: it.consumer.next_record(SECONDS * 1000), None),
    "share close": (share_consumer, lambda it: it.consumer.close(), None),
}


async def outcome_of(call):
    """Return the call's error, or else that of one of its items, or None."""
    try:
        result = await call
    except KafkaError as error:
        return error
    items = result.values() if isinstance(result, dict) else ()
    return next((one for one in items if isinstance(one, KafkaError)), None)


@pytest.mark.slow
@pytest.mark.parametrize("silence", SILENCES)
@staged
async def test_every_call_keeps_its_time_limit(script, silence):
    network, wrong = script.stage.network, {}
    await script.fill("t", 1)
    for name, (prepare, call, expected) in CASES.items():
        if silence == "except for lookups" and name in LOOKUPS | JOINS:
            continue
        if prepare is not admin:
            await script.append("t", 1)
        async with AsyncExitStack() as stack:
            it = await prepare(script, stack)
            network.is_silent, began = SILENCES[silence], script.loop.now
            if silence == "after the greeting" and prepare is admin:  # so that the call has to connect
                for socket in list(script.sockets):
                    socket.abort()
            error = await outcome_of(call(it))
            if script.loop.now - began > SECONDS + SLACK_SECONDS or not isinstance(error, expected or type(None)):
                wrong[name] = round(script.loop.now - began, 1), error
            network.heal()
    assert not wrong, "\n".join(map(str, wrong.items()))


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGSTOP")
def test_the_blocking_clients_have_the_same_limits(tmp_path):
    cluster = ClusterSettings(min_call_timeout_ms=0)
    with started(tmp_path, "transaction.state.log.num.partitions=1") as broker, ExitStack() as stack:
        writer = sync.Producer(broker.address, settings=ProducerSettings(transactional_id="x"), cluster=cluster)
        stack.callback(writer.abandon)
        writer.begin_transaction()
        writer.send("t", b"x")
        reader = stack.enter_context(sync.Consumer(broker.address, group="g", enable_auto_commit=True, cluster=cluster))
        operator = stack.enter_context(sync.Admin(broker.address, cluster=cluster))
        for client in (writer, reader, operator):
            client._target._cluster.limits.api_timeout_ms = 100  # not earlier, since a busy machine may delay the start
        broker.process.send_signal(signal.SIGSTOP)
        stack.callback(broker.process.send_signal, signal.SIGCONT)
        os.waitpid(broker.process.pid, os.WUNTRACED)
        with ThreadPoolExecutor(3) as threads:
            calls = [writer.commit_transaction, partial(reader.commit, {T0: 0}), operator.list_topics]
            errors = [call.exception() for call in list(map(threads.submit, calls))]
    assert [type(error) for error in errors] == [CommitOutcomeUnknown, ConnectionLost, ConnectionLost]
    assert all("no response within 1.1 s" in str(error) for error in errors), errors


def test_the_table_has_every_call_of_the_admin_client():
    it = Admin(PLAIN_ADDRESS)
    groups = [name for name, member in vars(Admin).items() if hasattr(member, "attrname")]
    owners = {"": it} | {f"{name}.": getattr(it, name) for name in groups}
    calls = {
        prefix + name
        for prefix, owner in owners.items()
        for name, _ in inspect.getmembers(type(owner), inspect.iscoroutinefunction)
        if not name.startswith("_")
    }
    assert calls - {"close"} == set(ADMIN_CALLS)


@staged
async def test_a_commit_that_ran_out_of_time_can_be_repeated(script):
    await script.fill("t", 0)
    async with AsyncExitStack() as stack:
        it = await transactional(script, stack)
        await it.enqueue("t", b"unacknowledged")
        for is_silent, error in [(ApiKey.PRODUCE, ConnectionLost), (ApiKey.END_TXN, CommitOutcomeUnknown)]:
            script.stage.network.is_silent = lambda socket, api_key, key=is_silent: api_key == key
            with pytest.raises(error):
                await it.commit_transaction()
            script.stage.network.heal()
        with pytest.raises(RuntimeError, match="unknown"):
            await it.begin_transaction()
        await it.commit_transaction()
        assert (await it.partitions_of("t"), it.delivered_count) == ([T0], 2)


@pytest.mark.slow
@pytest.mark.parametrize("transaction_version", [0, 2])
@staged
async def test_a_transaction_that_is_cut_off_at_any_request_is_stored_once_or_not_at_all(script, transaction_version):
    network, expected = script.stage.network, []

    def cut_off(key, fault, socket, api_key):
        if api_key == key and fault == "delayed":
            network.unreachable = [script]
        elif api_key == key and fault == "response lost":
            socket.is_forgotten = True
            network.forgotten.append(socket)
        return api_key == key and fault == "request lost"

    await script.fill("t", 0)
    async with Admin(PLAIN_ADDRESS) as operator:
        if transaction_version < 2:
            levels = {"transaction.version": transaction_version}
            assert not any((await operator.quorum.update_features(levels, UpgradeType.SAFE_DOWNGRADE)).values())
    endings = [("commit", "commit"), ("commit", "abort"), ("abort", "abort"), ("abort", "begin")]
    faults = ["delayed", "response lost", "request lost"]
    settings = ProducerSettings(transactional_id="x")
    async with Producer(PLAIN_ADDRESS, settings=settings, cluster=LIMITED, clock=script.loop) as it:
        assert it._transactions._uses_kip_890 == (transaction_version == 2)
        for key, fault, (first, second) in product([ApiKey.PRODUCE, ApiKey.END_TXN], faults, endings):
            value = f"{key.name}, {fault}, {first}, {second}".encode()
            await it.begin_transaction()
            await it.send_and_wait("t", value)
            network.is_silent = partial(cut_off, key, fault)
            await it.enqueue("t", value)
            await asyncio.sleep(1)
            with pytest.raises((ConnectionLost, CommitOutcomeUnknown)) as raised:
                await getattr(it, f"{first}_transaction")()
            network.heal()
            if raised.type is CommitOutcomeUnknown:
                with pytest.raises(RuntimeError, match="unknown"):
                    await it.abort_transaction()
                second = "commit"  # noqa: PLW2901
            await getattr(it, f"{second}_transaction")()
            if second != "begin":
                await it.begin_transaction()
            await it.enqueue("t", b"next")
            await it.commit_transaction()
            expected += [value, value, b"next"] if second == "commit" else [b"next"]
    await asyncio.sleep(1)  # the last marker follows the response
    committed = IsolationLevel.READ_COMMITTED
    async with Consumer(PLAIN_ADDRESS, auto_offset_reset="earliest", isolation_level=committed) as reader:
        await reader.assign([T0])
        assert [record.value async for record in reader.records(until_end=True)] == expected


@pytest.mark.parametrize(
    ("settings", "seconds"),
    [
        ({"api_timeout_ms": 1}, 5),
        ({"api_timeout_ms": 1, "min_call_timeout_ms": 20_000}, 20),
        ({"api_timeout_ms": 0}, 30),
        ({}, 61),
        ({"connection": ConnectionSettings(request_timeout_ms=300_000)}, 300),
        ({"connection": ConnectionSettings(request_timeout_ms=300_000), "api_timeout_ms": 9_000}, 10),
    ],
)
@staged
async def test_a_short_limit_still_leaves_time_for_a_response(script, settings, seconds):
    async with Admin(PLAIN_ADDRESS, cluster=ClusterSettings(**settings)) as it:
        script.stage.network.is_silent, began = SILENCES["after the greeting"], script.loop.now
        with pytest.raises(ConnectionLost, match=PLAIN_ADDRESS):
            await it.create_topic("t")
        assert script.loop.now - began == pytest.approx(seconds, abs=1.1)


@staged
async def test_the_time_in_which_the_loop_is_blocked_does_not_count(script):
    await script.fill("t", 1)
    async with script.consumer("consumer", cluster=LIMITED) as it:
        await it.assign([T0])
        lookup = asyncio.create_task(it.committed())
        await asyncio.sleep(0)
        script.loop.now += 20
        assert (await it.next_record()).offset == 0
        assert await lookup == {}


@pytest.mark.parametrize("silence", SILENCES)
@staged
async def test_a_client_leaves_an_address_that_falls_silent_for_another_of_its_host(script, silence):
    network = script.stage.network
    await script.fill("t", 0)
    network.hosts["127.0.0.1"] = ["a", "b"]
    async with Producer(PLAIN_ADDRESS, clock=script.loop) as it:
        await it.send_and_wait("t", b"before")
        network.is_silent = lambda socket, api_key: socket.host == "a" and SILENCES[silence](socket, api_key)
        began = script.loop.now
        assert (await it.send_and_wait("t", b"after")).offset == 1
        assert script.loop.now - began < 32


@staged
async def test_a_client_starts_although_its_first_addresses_are_silent(script):
    network = script.stage.network
    network.hosts |= {"dead": ["a"], "balancer": ["b", "c", "d"]}
    network.is_silent = lambda socket, api_key: socket.host in "abc"
    async with Admin("dead:9092,balancer:9092", cluster=LIMITED) as it:
        assert await it.list_topics() == []
    began = script.loop.now
    with pytest.raises(ClusterUnreachable, match="no response to ApiVersions within 10 s"):
        await Admin("dead:9092", cluster=LIMITED).start()
    assert script.loop.now - began == pytest.approx(ConnectionSettings().connect_timeout_ms / 1000, abs=0.1)


def test_a_timeout_after_retries_names_the_last_error(ottla_broker):
    """The broker answers each request, so the message must not suggest a fault of the network."""
    ottla_broker.create_topic("t", partitions=1)
    ottla_broker.faults.error("Produce", "KAFKA_STORAGE_ERROR", times=None)
    settings = ProducerSettings(transactional_id="x")
    with ExitStack() as stack:
        producer = sync.Producer(ottla_broker.address, settings=settings)
        stack.callback(producer.abandon)
        producer.begin_transaction()
        producer.enqueue("t", b"x")
        wait_until(lambda: len(ottla_broker.requests("Produce")) > 1)
        producer._target._cluster.limits.api_timeout_ms = 2000
        with pytest.raises(KafkaError, match=r"(?i)no success within 5 s \(last error, \d s ago: .*(disk|storage)"):
            producer.commit_transaction()


@staged
async def test_a_full_buffer_names_the_error_that_holds_up_its_records(script):
    await script.fill("t", 0)
    settings = ProducerSettings(buffer_memory=1000, batch_size=0)
    async with AsyncExitStack() as stack:
        producer = Producer(PLAIN_ADDRESS, settings=settings, clock=script.loop)
        stack.push_async_callback(producer.abandon)
        await producer.start()
        script.stage.network.is_silent = lambda _, api_key: api_key == ApiKey.PRODUCE
        await producer.enqueue("t", b"x" * 600)
        with pytest.raises(BufferFull, match=r"last error: .*no response"):
            await producer.enqueue("t", b"x" * 600)


@pytest.mark.parametrize("is_during_call", [False, True])
@staged
async def test_a_timeout_names_only_an_error_from_its_own_wait(script, is_during_call):
    async with Admin(PLAIN_ADDRESS, cluster=LIMITED) as admin:
        script.loop.call_later(2 if is_during_call else 0, admin.cluster.limits.note_error, NotController("moved"))
        await asyncio.sleep(1)
        script.stage.network.is_silent = lambda *_: True
        expected = r"no success within 8 s \(last error, 7 s ago: moved\)" if is_during_call else "no response within 8"
        with pytest.raises(ConnectionLost, match=expected):
            await admin.list_topics()
