"""The mirror works on a few topics, partitions, groups and batches at a time. The last count as much as the first."""

import asyncio
import json
from contextlib import aclosing

import pytest

from ottla.client import sync
from ottla.client.admin.configs import ConfigResource
from ottla.common.protocol.mirror import CopiedPartition
from ottla.common.records.batch import stamp
from ottla.errors import GroupAuthorizationFailed
from ottla.model import TopicPartition
from ottla.toolkit.mirror import comparison, copier, groups, holes, producer_ids, promotion, pump, resume, side
from ottla.toolkit.mirror import settings as mirror_settings
from ottla.toolkit.mirror.model import wall_ms
from tests.support.batches import batch
from tests.toolkit.mirror.harness import append, commit, committed, settings, values

LAST = TopicPartition("orders", 2)


@pytest.fixture(autouse=True)
def small_chunks(monkeypatch):
    sizes = {
        "PARTITIONS_PER_CHECK": (copier, comparison, resume),
        "PARTITIONS_PER_REQUEST": (side, promotion, producer_ids),
        "PARTITIONS_AT_ONCE": (holes,),
        "TOPICS_PER_REQUEST": (side, mirror_settings),
        "GROUPS_AT_ONCE": (groups,),
    }
    for name, modules in sizes.items():
        for module in modules:
            monkeypatch.setattr(module, name, 2)
    monkeypatch.setattr(side, "FETCH_BYTES", 1)
    monkeypatch.setattr(pump, "PARTITION_BYTES", 1)


@pytest.fixture
def wide(pair):
    """A pair whose source has the topic `orders`, with three partitions of three batches."""
    pair.source.create_topic("orders", 3)
    for number in range(9):
        append(pair.source, b"%d" % number, partition=number % 3)
    return pair


def status(pair):
    return pair.ottla("mirror", "status", "-b", pair.target.address)


@pytest.mark.slow
def test_every_chunk_is_copied_compared_and_promoted(wide):
    topics, names = ["logs", "metrics", "orders"], ["audit", "billing", "packing"]
    for topic in topics[:2]:
        wide.source.create_topic(topic, 1)
    append(wide.source, b"open", partition=2, producer=(7, 0, 0), is_transactional=True)
    wide.copy()
    assert all(map(wide.is_identical, topics))
    for name in names:
        commit(wide.source, name, 1, LAST)
    assert "audit, billing, packing" in status(wide).err

    aborted = json.loads(wide.promote("--force", "--json").out)["aborted_transactions"]
    assert [one["partition"] for one in aborted] == [2]
    assert [committed(wide.target, name, LAST).offset for name in names] == [1, 1, 1]
    assert not any("ottla.mirror" in settings(wide.target, topic) for topic in topics)


def test_a_request_of_several_chunks_gives_each_partition_its_own_report(pair):
    async def fill():
        async with aclosing(side.Side(pair.target.address)) as target:
            topic_id = (await target.refresh())["orders"].topic_id
            reports = {TopicPartition("orders", n): CopiedPartition(expected_end=0, fill_to=n + 1) for n in range(3)}
            return await target.send({key: side.Copy(topic_id, report) for key, report in reports.items()})

    pair.source.create_topic("orders", 3)
    pair.copy()
    assert [state.log_end for _, state in sorted(asyncio.run(fill()).items())] == [1, 2, 3]


def test_a_group_that_fails_in_the_first_chunk_fails_the_run(wide, monkeypatch):
    async def fail_first(self, group_id, *arguments):
        return failures.pop() if failures else await write(self, group_id, *arguments)

    for name in "abc":
        commit(wide.source, name, 1)
    write, failures = groups.GroupCopier._write, [GroupAuthorizationFailed()]
    monkeypatch.setattr(groups.GroupCopier, "_write", fail_first)
    assert "were not copied" in wide.run().err


def test_a_loss_in_the_last_response_of_the_last_partition_is_found(wide):
    append(wide.source, b"end", partition=2)
    wide.copy()
    segment = wide.target.directory / str(LAST) / f"{0:020}.log"
    with segment.open("r+b") as file:
        file.seek(3 * len(batch(b"0")) - 2)
        file.write(b"x")
    assert "orders-2: the copy has lost the record at offset 2," in status(wide).err


def test_an_obstacle_in_the_last_partition_is_foreseen(pair, monkeypatch):
    pair.source.create_topic("orders", 3, configs={"cleanup.policy": "compact"})
    for _ in range(2):
        pair.copy()
        for number in range(3):
            append(pair.source, b"v", key=b"k", partition=number)
    pair.source.stop(crash=True)
    segment, size_bytes = pair.source.directory / str(LAST) / f"{0:020}.log", len(batch(b"v", key=b"k"))
    data = bytearray(segment.read_bytes())
    stamp(memoryview(data)[size_bytes:], 5, 0)  # as if compaction had removed the records in between
    segment.write_bytes(data)
    pair.source.restart()
    monkeypatch.setattr(resume, "wall_ms", lambda: wall_ms() + 2 * 86_400_000)
    assert [row["state"] == "stopped" for row in pair.status()] == [False, False, True]


def test_a_promoted_topic_is_compared_in_its_last_partition(wide):
    wide.copy()
    wide.promote()
    append(wide.source, b"straggler", partition=2)
    append(wide.target, b"only here", partition=2)
    assert "does not have the source's last records" in wide.try_to_promote("--source", wide.source.address).err


def test_a_producer_in_the_last_partition_of_the_target_is_found(wide):
    wide.target.create_topic("own", 3)
    with sync.Producer(wide.target.address) as producer:
        producer.send("own", b"mine", partition=2)
    assert "the target has producers of its own" in wide.run().err


def test_a_run_ends_only_when_the_target_has_confirmed_its_last_batch(orders, monkeypatch):
    async def refuse_the_last_once(self, copies, *arguments, **options):
        if refusals and any(one.report.fill_to == 3 for one in copies.values()):
            raise refusals.pop()
        return await send(self, copies, *arguments, **options)

    send, refusals = side.Side.send, [side.RequestTimedOut()]
    monkeypatch.setattr(side.Side, "send", refuse_the_last_once)
    orders.copy()
    assert (values(orders.target), refusals) == ([b"a", b"b", b"c"], [])


def test_every_chunk_of_topics_gets_its_settings(pair):
    topics = ["logs", "metrics", "orders"]
    for topic in topics:
        pair.source.create_topic(topic, 1)
    pair.copy()
    with sync.Admin(pair.source.address) as admin:
        admin.alter_configs({ConfigResource.topic(topic): {"retention.ms": "-1"} for topic in topics})
    pair.copy()
    assert [settings(pair.target, topic)["retention.ms"] for topic in topics] == ["-1"] * 3
