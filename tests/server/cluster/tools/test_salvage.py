"""`accept-loss` keeps every intact record at its offset and lists the rest."""

import asyncio
from contextlib import closing
from unittest.mock import AsyncMock
from uuid import uuid4

import pytest
from confluent_kafka import Consumer, TopicPartition

from ottla.server.cluster.database.schema import HALTED, IMPORTING
from ottla.server.cluster.errors import StoreError
from ottla.server.cluster.store.object_store import ObjectStore
from ottla.server.cluster.tools import check, importer, salvage
from tests.server.cluster.brokers import Cluster
from tests.server.cluster.tools.harness import contents, fill, serve
from tests.support.batches import batch
from tests.support.transactions import KIP_98, WireProducer, committed, find_coordinators, retrying
from tests.support.wire import produce_request

LARGE = 300_000
"""Too large for the database. Three such records fill a segment of 1 MiB."""
SMALL_COORDINATORS = {"offsets.topic.num.partitions": "1", "transaction.state.log.num.partitions": "1"}


@pytest.fixture
def store_url(tmp_path):
    (tmp_path / "store").mkdir()
    return (tmp_path / "store").as_uri()


@pytest.fixture
def objects(tmp_path, sql):
    def find(table):
        order = {"wal": "seq", "segment": "base_offset"}[table]
        keys = sql(f"select object_key from {table} where object_key is not null order by {order}").split()
        return [path for key in keys if (path := tmp_path / "store" / key).stat().st_size > LARGE]

    return find


def numbered(numbers):
    return [b"%*d" % (LARGE, number) for number in numbers]


def ranges(result):
    return [(one["first_offset"], one["last_offset"]) for one in result["losses"]]


def flip(path, position):
    data = bytearray(path.read_bytes())
    data[position] ^= 1
    path.write_bytes(data)


def test_a_salvage_that_another_has_replaced_commits_nothing(
    tmp_path, tool, sql, objects, cluster_settings, monkeypatch
):
    async def write(broker):
        await broker.create("t")
        await broker.append("t", bytes(LARGE))

    async def upload_while_fenced(self):
        await upload(self)
        await asyncio.to_thread(sql, "update lease set fenced = true")

    serve(tmp_path / "cache", write, cluster_settings)
    objects("wal")[0].unlink()
    upload = salvage._Salvage.upload
    monkeypatch.setattr(salvage._Salvage, "upload", upload_while_fenced)
    assert "has replaced this one" in tool("accept-loss", "--yes", code=1)
    assert sql("select max(sealed_end) from partition") == "0"
    assert sql("select state from cluster") == HALTED


def test_an_object_that_a_listing_omits_is_not_given_up(tmp_path, tool, sql, cluster_settings, monkeypatch):
    async def write(broker):
        await broker.create("t")
        await broker.append("t", bytes(LARGE))

    async def list_nothing(store, prefix):
        yield []

    serve(tmp_path / "cache", write, cluster_settings)
    monkeypatch.setattr(ObjectStore, "list", list_nothing)
    assert "did not list it" in tool("accept-loss", "--yes", code=3)
    assert sql("select count(*) from wal where object_key is not null") == "1"


def test_intact_records_survive_on_both_sides_of_every_kind_of_damage(tmp_path, tool, objects, cluster_settings):
    async def write_sealed(broker):
        await broker.create("t", configs={"segment.bytes": str(1 << 20)})
        for value in numbered(range(15)):
            await broker.append("t", value)

    async def write_tail(broker):
        for value in numbered(range(15, 18)):
            await broker.append("t", value)

    serve(tmp_path / "source", write_sealed)
    tool("import", tmp_path / "source")
    serve(tmp_path / "cache", write_tail, cluster_settings)
    segments, wal = objects("segment"), objects("wal")
    for path in (segments[0], segments[2], wal[2]):
        path.unlink()
    flip(segments[1], LARGE + 1000)
    segments[3].write_bytes(segments[3].read_bytes()[: LARGE + 1000])
    flip(wal[0], 1000)

    assert ranges(tool("accept-loss", "--yes", "--deep")) == [(0, 2), (4, 4), (6, 8), (10, 11), (15, 15), (17, 17)]

    kept = [3, 5, 9, 12, 13, 14, 16]
    assert not tool("check", "--deep")["findings"]
    assert tool("accept-loss", "--yes", "--deep")["losses"] == []
    tool("export", tmp_path / "out")
    ((start, end, _, records, _),) = serve(tmp_path / "out", contents).values()
    assert (start, end, [int(value) for *_, value in records]) == (3, 18, kept)
    with Cluster(tmp_path, cluster_settings, node_ids=(1,)) as cluster:
        settings = {"group.id": "g", "enable.auto.commit": False, "enable.partition.eof": True, "check.crcs": True}
        with closing(Consumer({"bootstrap.servers": cluster.address, **settings})) as consumer:
            consumer.assign([TopicPartition("t", 0, 3)])
            assert [one.offset() for one in consumer.consume(len(kept) + 1, 60)] == [*kept, 18]


async def read_committed(broker):
    await broker.append("t", b"99")
    return [int(value) for value in await committed(broker)]


async def abort_then_commit(broker):
    """Offsets 0 to 3 are aborted by a marker in the second segment, and 7 is committed."""
    await broker.create("t", configs={"segment.bytes": str(1 << 20)})
    await find_coordinators(broker)
    producer = await retrying(WireProducer(broker, KIP_98).init)
    for numbers, is_commit in ((range(4), False), (range(5, 8), True)):
        for value in numbered(numbers):
            await retrying(producer.write, value)
        await retrying(producer.end, is_commit)
    await retrying(producer.add, 0)  # waits for the marker


def test_a_lost_segment_keeps_its_abort_markers(tmp_path, tool, objects, cluster_settings):
    serve(tmp_path / "source", abort_then_commit, SMALL_COORDINATORS)
    tool("import", tmp_path / "source")
    objects("segment")[1].unlink()
    assert ranges(tool("accept-loss", "--yes")) == [(3, 6)]
    ((*_, records, _),) = serve(tmp_path / "cache", contents, cluster_settings).values()
    assert [offset for offset, *_ in records] == [0, 1, 2, 4, 7, 8]
    assert serve(tmp_path / "cache", read_committed, cluster_settings) == [7, 99]


def test_transactions_that_are_open_at_a_gap_are_aborted(tmp_path, tool, objects, cluster_settings):
    async def write(broker):
        await broker.create("t")
        await find_coordinators(broker)
        for name in "ab":  # more than the gap has offsets
            await retrying((await retrying(WireProducer(broker, KIP_98, name).init)).write, b"0")
        await broker.append("t", *numbered([2]))
        await broker.append("t", b"3")

    serve(tmp_path / "cache", write, cluster_settings | SMALL_COORDINATORS)
    objects("wal")[0].unlink()
    assert ranges(tool("accept-loss", "--yes")) == [(2, 2), (0, 1), (1, 3)]
    assert serve(tmp_path / "cache", read_committed, cluster_settings) == [3, 99]


def test_coordinators_load_logs_that_have_lost_rows(tmp_path, tool, sql, cluster_settings):
    async def commit_offsets(broker):
        await find_coordinators(broker)
        producer = await retrying(WireProducer(broker, KIP_98).init)
        for offset in (1, 2):
            await retrying(producer.send_offset, offset)
            await retrying(producer.end, True)
        return await retrying(producer.stable_offset)

    serve(tmp_path / "source", abort_then_commit, SMALL_COORDINATORS)
    tool("import", tmp_path / "source")
    serve(tmp_path / "cache", commit_offsets, cluster_settings)
    sql("delete from segment where base_offset = 3")
    sql("delete from wal where seq in (select min(seq) from wal group by substr(directory, 1, 16))")  # by topic id

    damaged = {one["partition"] for one in tool("accept-loss", "--yes")["losses"]}

    assert damaged == {"t-0", "__consumer_offsets-0", "__transaction_state-0"}
    assert not tool("check", "--deep")["findings"]
    assert serve(tmp_path / "cache", commit_offsets, cluster_settings) == 2


def test_several_partitions_are_salvaged_in_parts_and_no_other_is_changed(
    tmp_path, tool, sql, objects, cluster_settings, monkeypatch
):
    async def write(broker):
        for topic in "tu":
            await broker.create(topic, partitions=2)
        await broker.append("u", b"0")
        await broker.append("t", b"0", partition=1)
        for topic, number in (("t", 0), ("u", 1)):
            for value in numbered([number, 2, 3]):
                await broker.append(topic, value, partition=number)

    serve(tmp_path / "source", write)
    tool("import", tmp_path / "source")
    serve(tmp_path / "cache", contents, cluster_settings)  # without a claim, all objects would be held
    corrupt = objects("segment")
    for path in corrupt:
        flip(path, LARGE + 1000)
    unknown = corrupt[0].parents[1] / uuid4().hex / "0"  # as of a lease that a restored database has lost
    unknown.parent.mkdir()
    unknown.write_bytes(b"records")
    monkeypatch.setattr(salvage, "PART_BYTES", LARGE // 2)

    assert ranges(tool("accept-loss", "--yes", "--deep")) == [(1, 1), (1, 1)]

    assert not tool("check", "--deep")["findings"]
    logs = serve(tmp_path / "cache", contents, cluster_settings)
    kept = {(topic, number): [int(value) for *_, value in log[3]] for (_, topic, _, number), log in logs.items()}
    assert kept == {("t", 0): [0, 3], ("t", 1): [0], ("u", 0): [0], ("u", 1): [1, 3]}
    held = sql("select object_key from garbage where since > now() + '6 days'").split()
    assert {tmp_path / "store" / key for key in held} == {*corrupt, unknown}


def test_a_salvaged_tail_keeps_its_part_of_shared_rows_and_its_producers(tmp_path, tool, objects, cluster_settings):
    async def produce(broker, value, producer_id):
        batches = {number: batch(value + b"%d" % number, producer=(producer_id, 0, 0)) for number in range(2)}
        (topic,) = (await broker.request(produce_request({"t": batches}), 12)).responses
        return [row.base_offset for row in topic.partition_responses]

    async def write_sealed(broker):
        await broker.create("t", partitions=2)
        await produce(broker, values[0], 0)

    async def write_all(broker):
        await contents(broker)  # waits until both partitions are loaded
        return [await produce(broker, value, number) for number, value in enumerate(values)], await contents(broker)

    values = [b"sealed", b"inline", bytes(LARGE), bytes(LARGE)]
    serve(tmp_path / "source", write_sealed)
    tool("import", tmp_path / "source")
    _, before = serve(tmp_path / "cache", write_all, cluster_settings)
    objects("wal")[-1].unlink()
    values.pop()

    assert ranges(tool("accept-loss", "--yes")) == [(3, 3), (3, 3)]

    retried, after = serve(tmp_path / "cache", write_all, cluster_settings)
    assert retried == [[0, 0], [1, 1], [2, 2]]
    assert [log[3] for log in after.values()] == [log[3][:3] for log in before.values()]


def test_a_segment_that_cannot_be_read_for_now_is_not_given_up(tmp_path, tool, sql, monkeypatch):
    serve(tmp_path / "source", fill)
    tool("import", tmp_path / "source")
    monkeypatch.setattr(check, "download_block", AsyncMock(side_effect=StoreError("the store is down")))
    assert "the store is down" in tool("accept-loss", "--yes", "--deep", code=3)
    assert sql("select count(*) from garbage") == "0"


def test_an_incomplete_import_is_not_accepted_as_a_loss(tmp_path, tool, sql, monkeypatch):
    serve(tmp_path / "source", fill)
    monkeypatch.setattr(importer, "upload_segment", AsyncMock(side_effect=StoreError("the store is down")))
    tool("import", tmp_path / "source", code=3)
    assert IMPORTING in tool("accept-loss", "--yes", code=1)
    assert sql("select state from cluster") == IMPORTING


def test_a_corrupt_tail_is_found_without_a_deep_check(tmp_path, tool, objects, cluster_settings):
    async def write(broker):
        await broker.create("t")
        await broker.append("t", bytes(LARGE))

    serve(tmp_path / "cache", write, cluster_settings)
    flip(objects("wal")[0], 1000)
    assert ranges(tool("accept-loss", "--yes")) == [(0, 0)]


@pytest.mark.parametrize("checkpoint", ["'x'", "null"], ids=["corrupt", "missing"])
def test_a_lost_checkpoint_is_listed_and_costs_no_record(tmp_path, tool, sql, cluster_settings, checkpoint):
    serve(tmp_path / "source", fill)
    tool("import", tmp_path / "source")
    sql(f"update partition set checkpoint = {checkpoint} where number = 2")
    (finding,) = tool("check", code=1)["findings"]
    assert "checkpoint" in finding["problem"]

    assert tool("accept-loss", "--yes")["losses"] == [
        {"partition": "orders-2", "first_offset": 0, "last_offset": 1, "effect": "have lost their producer state"}
    ]

    assert not tool("check", "--deep")["findings"]
    assert serve(tmp_path / "cache", contents, cluster_settings) == serve(tmp_path / "source", contents)
