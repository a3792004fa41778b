"""`ottla topics erase`, on a broker and on its standby."""

import json

import pytest

from ottla.acls import ANONYMOUS, Acl, Operation, Permission, Resource
from ottla.client import ProducerSettings, sync
from ottla.client.admin.configs import ConfigResource, ConfigSource
from ottla.common.schemas.wire import frame
from ottla.errors import InvalidConfig, PolicyViolation
from ottla.testing import EmbeddedBroker
from ottla.toolkit.erasure import erasure
from ottla.toolkit.erasure.erasure import Erasure
from ottla.toolkit.erasure.keys import Keys
from ottla.toolkit.erasure.settings import TemporarySettings
from tests.cli.harness import Ottla
from tests.support.acls import AUTHORIZER
from tests.support.polling import wait_until
from tests.toolkit.mirror.harness import Pair, committed, values

pytestmark = pytest.mark.slow

QUICK = {"log.cleaner.backoff.ms": "20", "log.initial.task.delay.ms": "0", "log.segment.delete.delay.ms": "0"}
COMPACT = {"cleanup.policy": "compact"}
OWN = {
    "segment.jitter.ms": "9",
    "cleanup.policy": "compact,delete",
    "min.compaction.lag.ms": "3600000",
    "max.compaction.lag.ms": "86400000",
    "min.cleanable.dirty.ratio": "0.9",
}
JITTER = "segment.jitter.ms"
TOPIC = ConfigResource.topic("orders")


@pytest.fixture
def ottla(capsys, monkeypatch):
    monkeypatch.setattr(erasure, "POLL_SECONDS", 0.05)
    return Ottla(capsys, monkeypatch)


@pytest.fixture
def broker():
    with EmbeddedBroker(QUICK | AUTHORIZER | {"allow.everyone.if.no.acl.found": "true"}) as running:
        yield running


@pytest.fixture
def erase(ottla, broker):
    return lambda *words, on=broker: ottla("topics", "erase", "orders", "-b", on.address, "--timeout", "60", *words)


def fill(broker, configs=COMPACT, **options):
    broker.create_topic("orders", 3, configs=configs)
    broker.produce("orders", "secret", key="ann", partition=0, **options)
    broker.produce("orders", "kept", key="anne", partition=0)


def stored(broker):
    return [value for value in values(broker, uncommitted=True) if value is not None]


def overrides(broker):
    with sync.Admin(broker.address) as admin:
        entries = admin.describe_configs([TOPIC])[TOPIC].values()
    return {one.name: one.value for one in entries if one.source is ConfigSource.TOPIC and one.name != "ottla.mirror"}


def groups(broker):
    with sync.Admin(broker.address) as admin:
        return [group.group_id for group in admin.groups.list_groups()]


def alter(broker, changes):
    with sync.Admin(broker.address) as admin:
        assert admin.alter_configs({TOPIC: changes}) == {TOPIC: None}


def kill_while_waiting(erase, **where):
    async def never(*_, **__):
        pass

    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(TemporarySettings, "restore", never)
        patch.setattr(Erasure, "_roll", never)
        patch.setattr(erasure, "ROLL_MS", 0)
        assert erase("--key", "ann", "--timeout", "0", **where).code == 1


def test_text_and_binary_keys_are_erased_in_every_partition(broker, erase):
    fill(broker)
    for partition, key, value in [(2, b"ann", b""), (1, b"\xff", b"secret"), (2, b"\xfe", b"secret")]:
        broker.produce("orders", value, key=key, partition=partition)
    result = erase("--key", "ann", "--key", "bob", "--key-hex", "ff", "--key-base64", "/g==", "--json", "--if-exists")
    assert (result.code, stored(broker), overrides(broker)) == (0, [b"kept"], COMPACT)
    rows = [(row["key"], row["was_found"], row["erased_values"]) for row in json.loads(result.out)["keys"]]
    assert rows == [("ann", True, 2), ("bob", False, 0), (None, True, 1), (None, True, 1)]
    assert all(text in result.err for text in ("key 'bob' has no record", "journal", "backups"))
    assert "warning" not in result.err
    assert erase("--key", "ann")[:2] == (0, "key 'ann': erased 0 values, and none is left\n")


def test_unsuitable_topics_and_keys_are_refused(broker, erase, ottla):
    assert (erase("--key", "ann").code, broker.topics()) == (1, [])
    fill(broker, {})
    result = erase("--key", "ann")
    assert (result.code, values(broker)) == (1, [b"secret", b"kept"])
    assert "is not compacted" in result.err
    assert {erase(*words).code for words in [(), ("--key", ""), ("--key-hex", "f"), ("--key-base64", "é")]} == {2}
    assert "internal topic" in ottla("topics", "erase", "_schemas", "--key", "a", "--force", "-b", broker.address).err


@pytest.mark.parametrize("configs", [COMPACT, OWN], ids=["inherited", "own"])
def test_a_repeat_restores_the_settings_that_killed_runs_replaced(broker, erase, configs):
    fill(broker, configs)
    kill_while_waiting(erase)
    broker.produce("orders", "secret", key="ann", partition=1)
    kill_while_waiting(erase)
    assert overrides(broker) != configs
    assert committed(broker, "ottla-erase-orders") is None  # so it has no lag
    broker.restart(crash=True)
    assert (erase("--key", "ann").code, stored(broker), overrides(broker)) == (0, [b"kept"], configs)
    assert not groups(broker)


def test_a_key_without_a_record_fails_the_erasure_unless_that_is_accepted(broker, erase):
    fill(broker)
    failed = erase("--key", "ann", "--key", "bob")
    assert (failed.code, "'bob' has no record" in failed.err, "--if-exists" in failed.err) == (1, True, True)
    assert stored(broker) == [b"kept"]
    assert erase("--key", "ann").code == 0  # its tombstone counts
    assert erase("--key", "bob", "--if-exists").code == 0


def test_a_repeat_deletes_the_group_of_a_run_that_was_killed_after_restoring(broker, erase):
    fill(broker, OWN)
    kill_while_waiting(erase)
    alter(broker, OWN)
    assert (erase("--key", "bob", "--if-exists").code, groups(broker)) == (0, [])


def test_a_run_that_finds_no_value_restores_the_settings_except_one_changed_since(broker, erase):
    fill(broker, OWN)
    kill_while_waiting(erase)
    alter(broker, {"min.cleanable.dirty.ratio": "0.3"})
    assert erase("--key", "bob", "--if-exists").code == 0
    assert overrides(broker) == (OWN | {"min.cleanable.dirty.ratio": "0.3"})


def test_saved_settings_that_are_lost_are_not_guessed(broker, erase, ottla):
    fill(broker, OWN)
    kill_while_waiting(erase)
    assert ottla("groups", "delete", "ottla-erase-orders", "-b", broker.address).code == 0
    result = erase("--key", "ann")
    assert result.code == 1
    assert "no longer has them" in result.err


def test_a_value_in_an_open_transaction_is_awaited_and_an_aborted_one_erased(broker, erase):
    fill(broker, OWN)
    with sync.Producer(broker.address, settings=ProducerSettings(transactional_id="loader")) as producer:
        producer.begin_transaction()
        producer.send_and_wait("orders", b"secret", key=b"bob", partition=1)
        result = erase("--key", "bob", "--timeout", "0")
        assert (result.code, overrides(broker)) == (1, OWN)
        assert "an open transaction in orders-1" in result.err
        producer.abort_transaction()
    assert (erase("--key", "ann", "--key", "bob").code, stored(broker)) == (0, [b"kept"])


def test_a_segment_that_begins_in_the_future_is_rolled_if_the_topic_accepts_that_time(broker, erase, monkeypatch):
    monkeypatch.setattr(erasure, "ROLL_AGAIN_SECONDS", 0)
    fill(broker, timestamp_ms=erasure.wall_ms() + 3_000_000)
    alter(broker, {"message.timestamp.after.max.ms": "60000"})
    result = erase("--key", "ann", "--timeout", "0")
    assert result.code == 1
    assert "raise message.timestamp.after.max.ms" in result.err
    alter(broker, {"message.timestamp.after.max.ms": None})
    assert (erase("--key", "ann").code, stored(broker)) == (0, [b"kept"])


@pytest.mark.parametrize(("rounds", "code", "left"), [(2, 0, []), (1, 1, [b"again"])], ids=["erased", "left"])
def test_a_key_that_is_written_again_is_noticed(broker, erase, monkeypatch, rounds, code, left):
    wait, partitions = Erasure._wait_for_compaction, [3]

    async def write_and_wait(self, scans):
        if partitions:
            await self._side.admin.grow_topic("orders", 4)
            broker.produce("orders", "again", key="ann", partition=partitions.pop())
        await wait(self, scans)

    monkeypatch.setattr(Erasure, "_wait_for_compaction", write_and_wait)
    monkeypatch.setattr(erasure, "MAX_ROUNDS", rounds)
    fill(broker)
    result = erase("--key", "ann")
    assert (result.code, stored(broker), overrides(broker)) == (code, [b"kept", *left], COMPACT), result.err
    assert "written" in result.err


def test_an_erasure_goes_on_if_another_one_restores_the_settings_before_the_compaction(broker, erase, monkeypatch):
    write_tombstones = Erasure._write_tombstones

    async def restore_and_write(self, scans):
        await TemporarySettings(self._side, "orders", self._reporter).restore(is_mirror=False)
        assert overrides(broker) == OWN
        await write_tombstones(self, scans)

    monkeypatch.setattr(Erasure, "_write_tombstones", restore_and_write)
    monkeypatch.setattr(erasure, "ROLL_AGAIN_SECONDS", 0)
    fill(broker, OWN)
    result = erase("--key", "ann", "--timeout", "20")
    assert (result.code, stored(broker), overrides(broker), groups(broker)) == (0, [b"kept"], OWN, []), result.err


@pytest.mark.parametrize("denied", ["READ TOPIC", "WRITE TOPIC", "ALTER_CONFIGS TOPIC", "READ GROUP"])
def test_without_a_permission_nothing_changes(broker, erase, denied):
    fill(broker, OWN)
    operation, resource = denied.split()
    allowed = Acl(ANONYMOUS, Operation.ALL, Resource[resource], "*")
    with sync.Admin(broker.address) as admin:
        admin.create_acls([allowed, allowed._replace(operation=Operation[operation], permission=Permission.DENY)])
    result = erase("--key", "ann")
    assert (result.code, values(broker), overrides(broker)) == (1, [b"secret", b"kept"], OWN)
    assert f"permission on {resource.lower()}" in result.err


def test_a_corrupt_batch_does_not_pass_for_a_key_without_records(broker, erase):
    fill(broker)
    broker.restart()
    segment = broker.directory / "orders-0" / f"{0:020}.log"
    assert values(broker)
    with segment.open("r+b") as file:
        file.write(segment.read_bytes().replace(b"ann", b"axx", 1))
    assert erase("--key", "ann").code == 1


def test_a_key_with_a_schema_id_needs_its_stored_bytes(broker, erase):
    broker.create_topic("orders", 1, configs=COMPACT)
    old, new = frame(1, b"\x06ann"), frame(2, b"\x06ann")
    broker.produce("orders", "old", key=old)
    broker.produce("orders", "new", key=new)
    assert erase("--key", '{"name": "ann"}').code == 1
    result = erase("--key", "ann")
    assert result.code == 1
    assert [line for line in result.err.splitlines() if "--key-hex 0" in line] == [
        rf"  '\x06ann' with schema 1 (the same content): --key-hex {old.hex()}",
        rf"  '\x06ann' with schema 2 (the same content): --key-hex {new.hex()}",
    ]
    result = erase("--key-hex", new.hex())
    assert (result.code, stored(broker)) == (1, [b"old"])
    assert f"--key-hex {old.hex()}" in result.err


@pytest.mark.parametrize(
    ("key", "other", "is_similar"),
    [
        (frame(1, b"\x0e"), frame(2, b"\x0e\x04eu"), True),
        (frame(2, b"\x0e\x04eu"), frame(1, b"\x0e"), True),
        (b"ann", frame(1, b"\x06ann"), True),
        (frame(1, b"7"), frame(1, b"70"), False),
        (frame(1, b"\x0e"), frame(2, b"\x80\x0e"), False),
        ((7).to_bytes(8), (2**24 + 7).to_bytes(8), False),
        (b'{"id":7}', b'{"id": 7}', True),
        (frame(1, b'{"id":7}'), frame(1, b'{\n "id": "7"\n}'), True),
        ('{"a":"é","b":2}'.encode(), frame(1, rb'{"b": 2, "a": "\u00e9"}'), True),
        (b'{"id":7}', b'{"area":"eu","id":7}', True),
        (b"ann", b'{"user":{"name":"ann"}}', True),
        (b"ann", b'"ann"', True),
        (b"ann", b"ann\r\n", True),
        (b"ann", b"\x0a\x03ann\x10\x01", True),
        (frame(1, b"\x06ann"), b"ann", True),
        (b'{"area":"eu","id":7}', b'{"id":7}', True),
        (b'{"id":7}', b"7", True),
        (b'{"area":7,"id":8}', b"7", False),
        (b"2026-05-04T03:00:00.000000", b'"2026-05-04T03:00:00.000000"', True),  # "2" is also Avro's length 25
        (b"ann", b"anne", False),
        (b"ann", b"\x08anne", False),
        (frame(1, b"\x06ann"), frame(1, b"\x08anne"), False),
        (b'{"id":7}', b'{"id":70}', False),
        (b'{"a":1,"b":2}', b'{"a":2,"b":1}', False),
        (b'{"id":7}', b"{}", False),
        ((9).to_bytes(4), (10).to_bytes(4), False),
        (b"ann", rb'"\ud800"', False),
        (b"", frame(1, b""), False),
        pytest.param(b"ann", b"[" * 100_000, False, id="deeply nested"),
    ],
)
def test_which_other_keys_may_be_the_same_one(key, other, is_similar):
    keys = Keys([key])
    keys.note_other(other)
    assert bool(keys.similar) == is_similar


def test_the_closest_keys_are_kept_wherever_they_are_in_the_topic():
    keys = Keys([b"customer-1"])
    closest = [frame(1, b"\x14customer-1"), frame(2, b"\x14customer-1\x0ceurope")]
    others = [frame(1, b"\x16customer-%d" % number) for number in range(10, 20)]
    for key in [*others, *reversed(closest)] * 2:
        keys.note_other(key)
    assert [one.key for one in keys.similar[b"customer-1"]] == closest + others[:4]


def test_a_value_that_all_keys_share_causes_no_comparisons(monkeypatch):
    compared = []
    monkeypatch.setattr("ottla.toolkit.erasure.keys.likeness", lambda wanted, _: compared.append(wanted.payload))
    keys = Keys(b'{"area":"eu","id":%d}' % number for number in range(100))
    keys.note_other(b'{"area":"eu","id":100}')
    keys.note_other(b'{"area": "eu", "id": 7}')
    assert compared == [b'{"area":"eu","id":7}']


def test_a_key_that_only_shares_a_field_does_not_fail_a_strict_command(broker, erase):
    broker.create_topic("orders", 1, configs=COMPACT)
    broker.produce("orders", "the shop's", key='{"shop":1}')
    result = erase("--key", '{"shop":1,"user":2}', "--if-exists")
    assert (result.code, "more or fewer fields" in result.err) == (0, True)


def test_a_key_with_other_spacing_is_named_and_kept_and_fails_only_a_strict_command(broker, erase):
    broker.create_topic("orders", 1, configs=COMPACT)
    broker.produce("orders", "tight", key='{"id":7}')
    broker.produce("orders", "spaced", key='{"id": 7}')
    for option, code in [("--strict", 1), ("--no-strict", 0)]:
        result = erase("--key", '{"id":7}', option)
        assert (result.code, stored(broker)) == (code, [b"spaced"])
        assert '{"id": 7}' in result.err and "none is left" not in result.out


@pytest.mark.parametrize(("own", "temporary"), [({}, "1"), ({JITTER: "5000"}, "1"), ({JITTER: "0"}, "0")])
def test_jitter_is_suspended_and_restored_after_a_kill(erase, own, temporary):
    with EmbeddedBroker(QUICK | {"log.roll.jitter.hours": "1"}) as broker:
        fill(broker, COMPACT | own)
        kill_while_waiting(erase, on=broker)
        assert overrides(broker)[JITTER] == temporary
        assert erase("--key", "bob", "--if-exists", on=broker).code == 0
        assert (overrides(broker), groups(broker)) == (COMPACT | own, [])


def forbid(monkeypatch, name, error):
    alter_settings = TemporarySettings._alter

    async def refuse(self, changes):
        if name in changes:
            raise error("not editable")
        await alter_settings(self, changes)

    monkeypatch.setattr(TemporarySettings, "_alter", refuse)


@pytest.mark.parametrize(("configs", "error"), [(COMPACT, PolicyViolation), (OWN | {JITTER: "9"}, InvalidConfig)])
def test_tombstones_are_written_where_a_setting_is_forbidden(broker, erase, monkeypatch, configs, error):
    fill(broker, configs)
    forbid(monkeypatch, "min.cleanable.dirty.ratio", error)
    result = erase("--key", "ann")
    assert (result.code, values(broker)) == (1, [b"secret", b"kept", None])
    assert (overrides(broker), groups(broker)) == (configs, [])
    assert "not editable" in result.err and "Run this again later" in result.err and "warning" not in result.err


def test_jitter_that_cannot_be_suspended_is_a_warning(broker, erase, monkeypatch):
    configs = COMPACT | {JITTER: "9"}
    fill(broker, configs)
    forbid(monkeypatch, JITTER, PolicyViolation)
    result = erase("--key", "ann")
    assert (result.code, stored(broker), overrides(broker), groups(broker)) == (0, [b"kept"], configs, [])
    assert f"warning: cannot suspend {JITTER}" in result.err


def test_a_standby_waits_for_the_tombstones_and_compacts_its_active_segment(broker, erase, ottla):
    fill(broker, OWN)
    with EmbeddedBroker(QUICK) as standby:
        pair = Pair(broker, standby, ottla)
        pair.copy()
        before = overrides(standby)
        result = erase("--key", "ann", "--timeout", "0", on=standby)
        assert (result.code, overrides(standby)) == (1, before)
        assert "waiting for tombstones in orders-0" in result.err
        kill_while_waiting(erase, on=standby)

        kill_while_waiting(erase)  # after the tombstone, with temporary settings
        pair.copy()
        assert (groups(standby), overrides(standby)) == ([], before)
        assert (erase("--key", "ann", on=standby).code, stored(standby), overrides(standby)) == (0, [b"kept"], before)

        standby.restart(crash=True)
        broker.produce("orders", "later", key="bob", partition=0)
        pair.copy()
        pair.promote()
        assert stored(standby) == [b"kept", b"later"]


def test_a_standby_keeps_waiting_for_one_key_after_another_is_gone(broker, erase, ottla, monkeypatch):
    follow, later = Erasure._follow_copier, ["ann"]

    async def follow_slow_copier(self, scans):
        if later and b"first" not in stored(standby):
            broker.produce("orders", None, key=later.pop(), partition=0)
        await follow(self, scans)

    monkeypatch.setattr(Erasure, "_follow_copier", follow_slow_copier)
    fill(broker, COMPACT | {"delete.retention.ms": "0"})
    for value in ("first", None):
        broker.produce("orders", value, key="bob", partition=0)
    with EmbeddedBroker(QUICK) as standby:
        pair = Pair(broker, standby, ottla)
        with pair.following():
            pair.wait_until_identical()
            result = erase("--key", "ann", "--key", "bob", on=standby)
        assert (result.code, result.out.count("erased 1 value,"), "warning" in result.err) == (0, 2, False)
        wait_until(lambda: values(standby) == [b"kept"], "the tombstones have expired")
        pair.copy()
        pair.promote()


def test_an_ordinary_topic_keeps_its_active_segment(broker):
    fill(broker, COMPACT | {"ottla.mirror.eager.compaction": "true", "max.compaction.lag.ms": "1000000"})
    broker.produce("orders", None, key="ann", partition=0)
    broker.advance(2000)
    assert len(list((broker.directory / "orders-0").glob("*.log"))) == 1
