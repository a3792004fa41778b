"""A replay runs no letter whose key has changed since in a compacted topic."""

import asyncio

import pytest

from ottla.acls import Acl, Operation, Resource
from ottla.client import Admin, Batched, ClusterSettings, Consumer, DeadLetters, Producer, ProducerSettings, sync
from ottla.client.worker import replay as replay_module
from ottla.common.protocol.apis import ApiKey
from ottla.errors import KafkaError
from tests.client.worker.queues import with_acls
from tests.simulation.applications.network import PLAIN_ADDRESS
from tests.simulation.applications.scripted import staged

COMPACT = {"cleanup.policy": "compact"}
EAGER = COMPACT | {"segment.ms": "1000", "min.cleanable.dirty.ratio": "0", "delete.retention.ms": "1000"}
POLICY = DeadLetters("dead", bad=LookupError)


def refuse(record):
    raise LookupError


def member(**options):
    return Consumer(PLAIN_ADDRESS, group="g", clock=asyncio.get_running_loop(), **options)


def writer(**settings):
    return Producer(PLAIN_ADDRESS, settings=ProducerSettings(**settings), clock=asyncio.get_running_loop())


async def write(*records, topic="t"):
    """Each record is a text whose first letter is its key."""
    async with writer() as producer:
        for text in records:
            await producer.send(topic, text, key=text[0])


async def reject(script, *records, configs=COMPACT):
    """Make a letter of each record, in a new topic `t`."""
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.create_topic("t", configs=configs)
    await reject_further(script, *records)


async def reject_further(script, *records):
    await write(*records)
    async with member() as consumer:
        await consumer.subscribe("t")
        await consumer.process(refuse, on_error=POLICY, until_end=True)
    script.warnings.clear()


async def replay(cluster=None, **options):
    """Return the values that the handler has got, and the result."""
    values = []
    async with member(cluster=cluster) as consumer:
        result = await consumer.replay(lambda record: values.append(record.value.decode()), POLICY, **options)
    return values, result


@staged
async def test_an_outdated_letter_stays_unfinished_until_it_is_skipped(script):
    await reject(script, "a1", "b1", "c1", "a2")
    await write("b2")
    assert await replay() == (["c1", "a2"], (2, 2))
    (warning,) = script.warnings
    assert "leaves 2 of the dead letters in dead" in warning and 'outdated="skip"' in warning
    assert await replay() == ([], (0, 2))
    script.warnings.clear()
    assert await replay(outdated="skip") == ([], (2, 0))
    assert await replay(outdated="run") == ([], (0, 0))
    assert (script.warnings, script.sockets) == ([], [])


@pytest.mark.parametrize("outdated", [None, "skip"])
@staged
async def test_a_batch_in_a_transaction_has_no_outdated_letter(script, outdated):
    await reject(script, "a1", "b1", "a2")
    values = []

    def handle(records):
        values.extend(record.value for record in records)
        return [None] * len(records)

    async with member() as consumer, writer(transactional_id="replay") as producer:
        result = await consumer.replay(Batched(handle), POLICY, producer=producer, outdated=outdated)
    assert (values, result) == ([b"b1", b"a2"], (3, 0) if outdated else (2, 1))


@pytest.mark.parametrize(("configs", "outdated"), [(COMPACT, "run"), ({}, None), ({}, "skip")])
@staged
async def test_all_events_run_and_their_topic_is_not_read(script, configs, outdated, monkeypatch):
    monkeypatch.delattr("ottla.client.worker.replay_origins._read")
    await reject(script, "a1", "a2", configs=configs)
    assert (await replay(outdated=outdated), script.warnings) == ((["a1", "a2"], (2, 0)), [])


@staged
async def test_an_unknown_choice_is_refused(script):
    with pytest.raises(ValueError, match="outdated is 'drop'; expected skip, run or None"):
        await replay(outdated="drop")


@staged
async def test_an_aborted_record_outdates_no_letter(script):
    await reject(script, "a1")
    async with writer(transactional_id="x") as producer:
        await producer.begin_transaction()
        await producer.send("t", "a2", key="a")
        await producer.abort_transaction()
    assert (await replay(), script.warnings) == ((["a1"], (1, 0)), [])


@staged
async def test_the_check_waits_for_a_transaction_that_hides_a_later_record(script):
    await reject(script, "a1")
    async with writer(transactional_id="x") as producer:
        await producer.begin_transaction()
        await producer.send("t", "z1", key="z")
        await write("a2")
        replaying = asyncio.create_task(replay())
        await asyncio.sleep(2)
        await producer.commit_transaction()
    assert await replaying == ([], (0, 1))


@staged
async def test_behind_a_lasting_transaction_only_a_visible_record_outdates_a_letter(script):
    await reject(script, "a1", "b1")
    await write("a2")
    async with writer(transactional_id="x") as producer, producer.transaction():
        await producer.send("t", "b2", key="b")
        assert await replay(ClusterSettings(api_timeout_ms=5000)) == (["b1"], (1, 1))
    assert sum("runs 1 of the dead letters" in warning for warning in script.warnings) == 1


@pytest.mark.parametrize(
    ("fate", "reason"),
    [
        ("deleted", "the settings of t cannot be read"),
        ("emptied", "t-0@0 is outside the log"),
        ("refilled", "t-0@0 holds another record"),
        ("trimmed", "t-0@0 is outside the log"),
    ],
)
@staged
async def test_letters_that_cannot_be_checked_run_with_one_warning(script, fate, reason):
    await reject(script, "a1", "b1", configs={"cleanup.policy": "compact,delete"})
    async with Admin(PLAIN_ADDRESS) as admin:
        if fate == "trimmed":
            await admin.delete_records({("t", 0): -1})
        else:
            await admin.delete_topic("t")
        if fate in ("emptied", "refilled"):
            await admin.create_topic("t", configs=COMPACT)
    if fate == "refilled":
        await write("a1", "c1", "a2", "b2")
    assert await replay(outdated="skip") == (["a1", "b1"], (2, 0))
    (warning,) = script.warnings
    assert "runs 2 of the dead letters" in warning and reason in warning


@staged
async def test_a_letter_that_retention_has_passed_is_outdated_by_a_later_record(script):
    await reject(script, "a1", configs={"cleanup.policy": "compact,delete"})
    await write("a2")
    async with Admin(PLAIN_ADDRESS) as admin:
        await admin.delete_records({("t", 0): 1})
    assert await replay() == ([], (0, 1))


@pytest.mark.parametrize("api_key", [ApiKey.DESCRIBE_CONFIGS, ApiKey.LIST_OFFSETS])
@pytest.mark.parametrize("is_stopped", [False, True])
@staged
async def test_no_letter_runs_after_an_outage_or_a_stop_during_the_check(script, api_key, is_stopped, monkeypatch):
    await reject(script, "a1", "b1")
    await write("a2")
    check_origins, values = replay_module.check_origins, []

    async def check_in_outage(*arguments):
        script.stage.network.is_silent = lambda _, key: key == api_key
        if is_stopped:
            script.loop.call_later(1, asyncio.ensure_future, consumer.close())
        try:
            return await check_origins(*arguments)
        finally:
            script.stage.network.is_silent = lambda *_: False

    monkeypatch.setattr(replay_module, "check_origins", check_in_outage)
    began = script.loop.now
    async with member() as consumer:
        if is_stopped:
            assert await consumer.replay(values.append, POLICY) == (0, 2)
            assert script.loop.now - began < 5
        else:
            with pytest.raises(KafkaError):
                await consumer.replay(values.append, POLICY)
    assert values == []


@staged
async def test_a_letter_that_is_stored_after_the_check_is_left_to_the_next_replay(script, monkeypatch):
    await reject(script, "a1")
    check_origins = replay_module.check_origins

    async def check_beside_a_worker(*arguments):
        verdicts = await check_origins(*arguments)
        await reject_further(script, "b1", "b2")
        return verdicts

    with monkeypatch.context() as patch:
        patch.setattr(replay_module, "check_origins", check_beside_a_worker)
        assert await replay() == (["a1"], (1, 2))
    assert await replay(outdated="skip") == (["b2"], (2, 0))


def reject_blocking(broker):
    with sync.Consumer(broker.address, group="g") as consumer:
        consumer.subscribe("t")
        consumer.process(refuse, on_error=POLICY, until_end=True)


def replay_blocking(broker, cluster=None, **options):
    records = []
    with sync.Consumer(broker.address, group="g", cluster=cluster) as consumer:
        result = consumer.replay(records.append, POLICY, **options)
    return [(record.key, record.value) for record in records], result


def test_after_compaction_a_deleted_key_stays_deleted_and_a_failed_deletion_still_runs(ottla_broker):
    ottla_broker.create_topic("t", configs=EAGER)
    for key, value in [("deleted", "1"), ("kept", "1"), ("gone", None)]:
        ottla_broker.produce("t", value, key=key)
    reject_blocking(ottla_broker)
    ottla_broker.produce("t", None, key="deleted")
    for _ in range(4):
        ottla_broker.advance(3600)
        ottla_broker.produce("t", "1", key="later")
    assert {record.key for record in ottla_broker.records("t")} == {b"kept", b"later"}
    assert replay_blocking(ottla_broker) == ([(b"kept", b"1"), (b"gone", None)], (2, 1))
    assert replay_blocking(ottla_broker, outdated="skip") == ([], (1, 0))


@pytest.mark.slow
def test_a_lasting_transaction_brings_no_deleted_key_back_and_leaves_other_partitions_checked(ottla_broker, caplog):
    ottla_broker.create_topic("t", partitions=2, configs=EAGER)
    ottla_broker.produce("t", "1", key="deleted", partition=0)
    ottla_broker.produce("t", "1", key="kept", partition=1)
    reject_blocking(ottla_broker)
    ottla_broker.produce("t", None, key="deleted", partition=0)
    for _ in range(4):
        ottla_broker.advance(3600)
        ottla_broker.produce("t", "1", key="later", partition=0)
    assert {record.key for record in ottla_broker.records("t")} == {b"kept", b"later"}
    settings = ProducerSettings(transactional_id="x")
    with sync.Producer(ottla_broker.address, settings=settings) as producer, producer.transaction():
        producer.send("t", "2", key="later", partition=0)
        producer.flush()
        assert replay_blocking(ottla_broker, ClusterSettings(api_timeout_ms=2000)) == ([(b"kept", b"1")], (1, 1))
    assert "without knowing" not in caplog.text


@with_acls
@pytest.mark.parametrize("granted", [Operation.READ, Operation.DESCRIBE_CONFIGS])
def test_a_replay_that_may_not_check_the_origin_warns_once_and_runs(ottla_broker, caplog, granted):
    ottla_broker.create_topic("t", configs=COMPACT)
    for value in ("1", "2"):
        ottla_broker.produce("t", value, key="a")
    reject_blocking(ottla_broker)
    with sync.Admin(ottla_broker.address) as admin:
        admin.acls.create([Acl("User:ANONYMOUS", granted, Resource.TOPIC, "t")])
    caplog.clear()
    assert replay_blocking(ottla_broker) == ([(b"a", b"1"), (b"a", b"2")], (2, 0))
    assert ["cannot be read" in message for message in caplog.messages] == [True]
