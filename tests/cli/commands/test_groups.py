"""`ottla groups` and `ottla consume --group` against a broker in this process."""

import asyncio
import contextlib
import json
import subprocess
import sys
import time
from collections.abc import Iterator
from functools import partial

import pytest

from ottla.cli.commands.consume.group import GroupReader
from ottla.client import Admin, Consumer, GroupSettings, OffsetAndMetadata, TopicPartition, sync
from ottla.client.admin.groups import GroupDescription
from ottla.client.consumer.commit_sender import STALE_EPOCH_ATTEMPTS
from ottla.client.consumer.consumer import core_of
from ottla.testing.cluster import broker_in_thread
from tests.cli.harness import Ottla

T0 = TopicPartition("shared", 0)


@pytest.fixture(scope="module")
def address() -> Iterator[str]:
    settings = {"auto.create.topics.enable": "false", "group.initial.rebalance.delay.ms": "0"}
    with broker_in_thread(settings) as running:
        yield running.address


@pytest.fixture(autouse=True)
def topic(ottla: Ottla) -> None:
    """A topic with three records in each of its two partitions; made once."""
    if ottla("topics", "create", "shared", "-p", "2").code == 0:
        for partition in ("0", "1"):
            ottla("produce", "shared", "--partition", partition, stdin=b"a\nb\nc\n")


def commit(address: str, group_id: str, **offsets: int) -> None:
    async def work() -> None:
        async with Admin(address) as admin:
            wanted = {TopicPartition("shared", int(name[1:])): OffsetAndMetadata(at) for name, at in offsets.items()}
            await admin.groups.commit(group_id, wanted)

    asyncio.run(work())


def committed(address: str, group_id: str) -> dict[int, int]:
    async def work() -> dict[int, int]:
        async with Admin(address) as admin:
            found = await admin.groups.committed(group_id)
        return {partition.partition: one.offset for partition, one in found.items()}

    return asyncio.run(work())


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_consume_in_a_group_commits_what_it_printed_and_resumes_there(
    ottla: Ottla, address: str, protocol: str
) -> None:
    words = ("consume", "shared", "--group", f"pieces-{protocol}", "--protocol", protocol, "-n", "3")

    first, second = ottla(*words), ottla(*words, "-q")

    assert sorted(first.out.split() + second.out.split()) == ["a", "a", "b", "b", "c", "c"]
    assert "3 records read and committed" in first.err
    assert second.err == ""
    assert committed(address, f"pieces-{protocol}") == {0: 3, 1: 3}


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_a_group_reads_what_is_waiting_commits_and_stops(ottla: Ottla, address: str, protocol: str) -> None:
    commit(address, f"waiting-{protocol}", p0=2)
    words = ("consume", "shared", "--group", f"waiting-{protocol}", "--protocol", protocol, "--until", "end")

    first, second = ottla(*words), ottla(*words)

    assert (first.code, sorted(first.out.split())) == (0, ["a", "b", "c", "c"])
    assert (second.code, second.out) == (0, "")
    assert committed(address, f"waiting-{protocol}") == {0: 3, 1: 3}


def test_reading_until_the_end_outlasts_only_a_short_outage_of_the_group(ottla, ottla_broker, monkeypatch):
    ottla_broker.produce("t", b"a")
    words = ("consume", "t", "-b", ottla_broker.address, "-g", "g", "-u", "end", "-X", "default.api.timeout.ms=0")
    refuse_joins = partial(ottla_broker.faults.error, "JoinGroup", "COORDINATOR_NOT_AVAILABLE")
    with refuse_joins(times=15), monkeypatch.context() as patches:
        patches.setattr("ottla.cli.commands.consume.outages.BOUNDED_RETRY_SECONDS", 0)
        failed = ottla(*words)
    refuse_joins(times=2)
    read = ottla(*words)

    assert (failed.code, failed.out, read.code, read.out) == (1, "", 0, "a\n")
    assert "COORDINATOR_NOT_AVAILABLE" in failed.err


@pytest.mark.parametrize(("revoked", "outcome"), [([0], (0, {0: 1, 1: 2})), ([0, 1], (1, {0: 1, 1: 1}))])
def test_the_last_commit_makes_up_for_a_revocations_failed_one_unless_offsets_were_dropped(
    ottla, ottla_broker, monkeypatch, revoked, outcome
):
    read, revocations = GroupReader._read, []

    async def end_during_a_revocation(reader):
        await read(reader)
        await reader._commit()
        ottla_broker.produce("t", b"uncommitted", partition=1)
        reader._limit += 1
        await read(reader)
        ottla_broker.faults.error("OffsetCommit", "REBALANCE_IN_PROGRESS", times=STALE_EPOCH_ATTEMPTS)
        partitions = [TopicPartition("t", number) for number in revoked]
        revocations.append(asyncio.create_task(core_of(reader._consumer).group.revoke(partitions)))
        await asyncio.sleep(0)

    monkeypatch.setattr(GroupReader, "_read", end_during_a_revocation)
    ottla_broker.create_topic("t", partitions=2)
    for partition in (0, 1):
        ottla_broker.produce("t", b"committed", partition=partition)
    settings = ("-X", "retry.backoff.max.ms=100", "-X", "auto.commit.interval.ms=600000")
    result = ottla("consume", "t", "-b", ottla_broker.address, "-g", "g", "-n", "2", *settings)

    assert (result.code, committed(ottla_broker.address, "g")) == outcome


def test_a_group_reads_exactly_between_two_times(ottla: Ottla, address: str) -> None:
    start_ms = 1_700_000_000_000
    lines = "".join(json.dumps({"value": str(n), "timestamp_ms": start_ms + n}) + "\n" for n in range(6))
    ottla("topics", "create", "ticks", "-c", "retention.ms=-1")
    ottla("produce", "ticks", "--input", "json", stdin=lines.encode())

    read = ottla("consume", "ticks", "-g", "timed", "--from", f"@{start_ms + 1}", "--until", f"@{start_ms + 4}")

    assert read.out.split() == ["1", "2", "3"]
    assert committed(address, "timed") == {0: 4}


@pytest.mark.slow
def test_following_a_topic_includes_added_partitions(ottla: Ottla, address: str) -> None:
    ottla("topics", "create", "growing")
    ottla("produce", "growing", stdin=b"old\n")
    words = ["consume", "growing", "-b", address, "-n", "2", "-X", "metadata.max.age.ms=50"]
    with subprocess.Popen([sys.executable, "-m", "ottla", *words], stdout=subprocess.PIPE) as reader:
        try:
            assert reader.stdout is not None
            assert reader.stdout.readline() == b"old\n"
            ottla("topics", "grow", "growing", "2")
            ottla("produce", "growing", "--partition", "1", stdin=b"new\n")
            assert reader.communicate(timeout=60)[0] == b"new\n"
        finally:
            reader.kill()


def test_groups_read_whole_topics(ottla: Ottla) -> None:
    for words in (["--partition", "0"], ["--from", "5"]):
        assert ottla("consume", "shared", "--group", "g", *words).code == 2


def test_groups_are_listed_with_their_state(ottla: Ottla, address: str) -> None:
    commit(address, "listed", p0=1)

    assert ["listed", "classic", "-", "Empty"] in [row.split("\t") for row in ottla("groups", "list").out.splitlines()]
    rows = json.loads(ottla("groups", "list", "--state", "empty", "--json").out)
    assert {"group": "listed", "type": "classic", "protocol_type": "", "state": "Empty"} in rows
    assert ottla("groups", "list", "--state", "stable", "--json").out == "[]\n"


def test_lag_is_counted_to_the_high_watermark_and_only_from_a_commit(ottla: Ottla, address: str) -> None:
    """B126: never negative, and no commit is no lag."""
    commit(address, "behind", p0=1, p1=99)

    described = json.loads(ottla("groups", "describe", "behind", "--json").out)[0]

    assert (described["state"], described["members"], described["lag"]) == ("Empty", 0, 2)
    facts = [(row["partition"], row["committed_offset"], row["lag"]) for row in described["partitions"]]
    assert facts == [(0, 1, 2), (1, 99, 0)]
    table = ottla("groups", "describe", "behind").out.splitlines()
    assert table[0] == "behind  classic  Empty  0 members  lag 2"


def test_lag_counts_from_the_beginning_of_a_log_that_retention_cut(ottla: Ottla, address: str) -> None:
    ottla("topics", "create", "cut", "-p", "1")
    ottla("produce", "cut", stdin=b"a\nb\nc\n")

    async def work() -> None:
        async with Admin(address) as admin:
            await admin.groups.commit("old", {TopicPartition("cut", 0): OffsetAndMetadata(0)})
            await admin.delete_records({TopicPartition("cut", 0): 2})

    asyncio.run(work())

    assert json.loads(ottla("groups", "describe", "old", "--json").out)[0]["lag"] == 1


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_members_are_shown_with_what_they_read(ottla: Ottla, address: str, protocol: str) -> None:
    name = f"members-{protocol}"

    async def shown() -> tuple[dict[str, object], dict[str, object]]:
        settings = GroupSettings(group_id=name, group_protocol=protocol, enable_auto_commit=True)
        async with Consumer(address, group=settings, auto_offset_reset="earliest") as consumer:
            await consumer.subscribe("shared")
            assert await consumer.next_record(10_000) is not None
            await consumer.commit({T0: 1})
            commands = (("describe", name, "--json"), ("members", name, "--json"), ("reset", name, "--to", "end"))
            described, members, reset = await asyncio.to_thread(lambda: [ottla("groups", *words) for words in commands])
            assert (reset.code, "stop them first" in reset.err) == (1, True)
            assert "a member that was killed leaves when its session times out" in reset.err
            return json.loads(described.out)[0], json.loads(members.out)

    described, members = asyncio.run(shown())

    assert (described["state"], described["type"], described["members"]) == ("Stable", protocol, 1)
    rows = described["partitions"]
    assert isinstance(rows, list)
    facts = [(row["partition"], row["lag"], row["member_id"] is not None) for row in rows]
    assert facts == [(0, 2, True), (1, None, True)]
    found = members["members"]
    assert isinstance(found, list)
    assert found[0]["assignment"] == [{"topic": "shared", "partition": 0}, {"topic": "shared", "partition": 1}]
    assert (found[0]["protocol"], found[0]["member_epoch"] is None) == (protocol, protocol == "classic")


@pytest.mark.parametrize("protocol", ["classic", "consumer"])
def test_members_are_removed_by_their_static_name_or_all_together(ottla: Ottla, address: str, protocol: str) -> None:
    """Static members stay when their client ends, until their session does."""
    name = f"removed-{protocol}"

    async def join() -> None:
        settings = [
            GroupSettings(group_id=name, group_protocol=protocol, group_instance_id=one, enable_auto_commit=True)
            for one in "abc"
        ]
        async with contextlib.AsyncExitStack() as clients, Admin(address) as admin:
            for one in settings:
                await (await clients.enter_async_context(Consumer(address, group=one))).subscribe("shared")
            while len((await described(admin)).members) < len(settings):
                await asyncio.sleep(0.01)

    async def described(admin: Admin) -> GroupDescription:
        found = (await admin.groups.describe([name]))[name]
        assert isinstance(found, GroupDescription)
        return found

    def members(*words: str) -> tuple[int, list[str]]:
        shown = ottla("groups", "members", name, *words, "--json")
        found = json.loads(shown.out)["members"] if shown.out else []
        return shown.code, sorted(member["instance_id"] for member in found)

    asyncio.run(join())
    assert members() == (0, ["a", "b", "c"])
    assert members("--remove", "a", "--reason", "gone") == (0, ["b", "c"])
    assert members("--remove", "a") == (1, [])
    assert members("--remove-all") == (0, [])


@pytest.mark.slow
@pytest.mark.parametrize(
    ("where", "expected"),
    [
        ("start", {0: 0, 1: 0}),
        ("end", {0: 3, 1: 3}),
        ("1", {0: 1, 1: 1}),
        ("+1", {0: 3, 1: 2}),
        ("-1", {0: 1, 1: 0}),
        ("-99", {0: 0, 1: 0}),
        ("99", {0: 3, 1: 3}),
        ("@-1h", {0: 0, 1: 0}),
        ("@2099-01-01", {0: 3, 1: 3}),
    ],
)
def test_offsets_are_set_within_what_the_log_has(
    ottla: Ottla, address: str, where: str, expected: dict[int, int]
) -> None:
    commit(address, "reset", p0=2, p1=1)
    dry = ottla("groups", "reset", "reset", "--to", where, "--dry-run", "--json", "--force")
    assert {row["partition"]: row["new_offset"] for row in json.loads(dry.out)} == expected
    assert committed(address, "reset") == {0: 2, 1: 1}

    assert ottla("groups", "reset", "reset", "--to", where, "--force").code == 0

    assert committed(address, "reset") == expected


def test_a_confirmed_reset_outside_the_log_uses_the_nearest_offset_and_says_so(ottla: Ottla, address: str) -> None:
    commit(address, "far", p0=1)
    reset = ("groups", "reset", "far", "--partition", "0", "--to")
    assert ottla(*reset, "99", "--force").err.endswith("ends at 3, and 99 is after that: using 3\n")
    assert ottla(*reset, "-99").err == "shared-0 begins at 0, and -96 is before that: using 0\n"
    future = ottla(*reset, "@2099-01-01", "--force").err
    assert future.endswith("shared-0 has no record at or after that time: using 3\n")
    assert ottla(*reset, "2").err == ""


def test_a_reset_to_a_time_stops_where_it_would_move_the_group_forward(ottla: Ottla, address: str) -> None:
    commit(address, "lagging", p0=1, p1=3)
    code, _, err = ottla("groups", "reset", "lagging", "--to", f"@{int(time.time() + 1) * 1000}", "--strict")
    assert (code, committed(address, "lagging")) == (1, {0: 1, 1: 3})
    assert "skips up to 2 unread records" in err
    assert "has not reached that time in shared-0 (" in err
    assert ottla("groups", "reset", "lagging", "--to", "@-1d", "--strict").err == ""


def test_a_reset_to_a_time_stops_before_it_skips_a_topic_that_requires_the_group(ottla: Ottla, address: str) -> None:
    ottla("topics", "create", "owed", "-c", "ottla.required.groups=owing")
    with sync.Producer(address) as producer:
        producer.send_and_wait("owed", b"old", timestamp_ms=int(time.time() - 7200) * 1000)
    code, _, err = ottla("groups", "reset", "owing", "--to", "@-1h", "--strict")
    assert (code, "skips up to 1 unread record" in err) == (1, True)
    assert ottla("groups", "reset", "newcomer", "--topic", "owed", "--to", "@-1h", "--strict").code == 0
    ottla("topics", "delete", "owed", "--force")


def test_a_relative_reset_needs_a_committed_offset_in_every_partition(ottla: Ottla, address: str) -> None:
    commit(address, "partly", p0=1)
    code, out, err = ottla("groups", "reset", "partly", "--to", "+1", "--topic", "shared")
    assert (code, out) == (1, "")
    assert "no offset in shared-1" in err
    assert committed(address, "partly") == {0: 1}


def test_a_reset_of_an_unknown_partition_fails_and_changes_nothing(ottla: Ottla, address: str) -> None:
    commit(address, "named", p0=1)
    code, out, err = ottla("groups", "reset", "named", "--to", "end", "-t", "shared", "-p", "0", "-p", "9")
    assert (code, out, err) == (1, "", "ottla: there is no partition 9 in shared\n")
    assert committed(address, "named") == {0: 1}


def test_a_group_may_begin_at_a_time(ottla: Ottla) -> None:
    assert len(ottla("consume", "shared", "-g", "later", "--from", "@-1h", "-n", "6", "-q").out.split()) == 6
    assert ottla("consume", "shared", "-g", "later", "--from", "@sometime", "-n", "1").code == 2


def test_groups_forget_deletes_committed_offsets(ottla: Ottla, address: str) -> None:
    commit(address, "forgets", p0=1, p1=2)
    dry = ottla("groups", "forget", "forgets", "--partition", "1", "--dry-run")
    assert (dry.code, dry.out) == (0, "shared-1 would be forgotten\n")
    assert ottla("groups", "forget", "forgets", "--partition", "1") == (0, "shared-1 forgotten\n", "")
    assert committed(address, "forgets") == {0: 1}
    assert ottla("groups", "forget", "forgets", "--topic", "other").code == 1
    assert ottla("groups", "forget", "nobody").code == 1


def test_a_group_that_has_committed_nothing_has_no_lag(ottla: Ottla, address: str) -> None:
    """B126: nothing committed is not a lag of 0."""
    commit(address, "blank", p0=1)
    ottla("groups", "forget", "blank", "--partition", "0")
    settings = GroupSettings(group_id="blank", enable_auto_commit=True)

    async def shown() -> dict[str, object]:
        async with Consumer(address, group=settings, auto_offset_reset="latest") as consumer:
            await consumer.subscribe("shared")
            await consumer.next_record(100)
            while not consumer.assignment:
                await consumer.next_record(100)
            told = await asyncio.to_thread(lambda: ottla("groups", "describe", "blank", "--json"))
            found: dict[str, object] = json.loads(told.out)[0]
            return found

    assert asyncio.run(shown())["lag"] is None


def test_a_group_does_not_wait_for_a_topic_that_is_not_there(ottla: Ottla) -> None:
    code, out, err = ottla("consume", "nope", "--group", "patient")
    assert (code, out, err) == (1, "", "ottla: topic 'nope' does not exist; see `ottla topics list`\n")


@pytest.mark.slow
def test_a_reset_creates_a_share_group_only_on_request(ottla: Ottla, address: str) -> None:
    reset = ("groups", "reset", "queue", "--to", "start", "--topic", "shared")
    assert ottla("configs", "set", "group", "queue", "share.delivery.count.limit=3").code == 0
    doubted = ottla(*reset, "--strict")
    assert (doubted.code, "with --share" in doubted.err) == (1, True)
    assert ottla(*reset, "--strict", "--share").code == 0
    assert len(ottla("consume", "shared", "--share-group", "queue", "-n", "6", "-q").out.split()) == 6

    commit(address, "no-queue", p0=2)
    refused = ottla("groups", "reset", "no-queue", "--to", "start", "--share")
    assert (refused.code, "is not a share group" in refused.err) == (1, True)


def test_a_reset_may_be_for_some_partitions_or_a_new_topic(ottla: Ottla, address: str) -> None:
    commit(address, "some", p0=2, p1=2)
    assert ottla("groups", "reset", "some", "--to", "start", "--partition", "1").code == 0
    assert committed(address, "some") == {0: 2, 1: 0}
    assert ottla("groups", "reset", "new", "--to", "end", "--topic", "shared").code == 0
    assert committed(address, "new") == {0: 3, 1: 3}
    assert ottla("groups", "reset", "nothing", "--to", "end").code == 1
    assert ottla("groups", "reset", "some", "--to", "sometime").code == 2


def test_deleted_groups_are_gone(ottla: Ottla, address: str) -> None:
    commit(address, "gone", p0=1)

    assert ottla("groups", "delete", "gone") == (0, "gone deleted\n", "")

    assert committed(address, "gone") == {}
    for words in (("delete", "gone"), ("describe", "gone"), ("members", "gone")):
        result = ottla("groups", *words)
        assert (result.code, result.out.strip() in ("", "[]")) == (1, True), words
