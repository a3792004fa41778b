"""Flushes, outages and restores."""

import asyncio
import os
import shutil
from contextlib import suppress
from random import Random
from unittest.mock import AsyncMock

import pytest

from ottla.common.records.compression import Codec
from ottla.common.records.validation import ProduceRules, validate_produced
from ottla.errors import KafkaStorageError, NotLeaderOrFollower
from ottla.model import OFFSETS_TOPIC, TopicPartition
from ottla.server.cluster.data import committer, sealer
from ottla.server.cluster.data.cache_directory import CacheDirectory
from ottla.server.cluster.data.log import ClusterStateStore
from ottla.server.cluster.errors import ClusterError, StoreError
from ottla.server.storage.logdir.directory import CLUSTER_CACHE_MARKER
from ottla.server.storage_interface import ReadLimit, Shard
from tests.server.cluster.data.harness import BUDGET, LARGE, OTHER, TP, durable, on_loop, settled, topic_id
from tests.server.cluster.proxy import Proxy
from tests.support.batches import writable_batch
from tests.support.polling import until


@on_loop
async def test_one_commit_and_one_object_cover_all_partitions(cluster):
    partitions = [TopicPartition("t", number) for number in range(200)]
    node = await cluster.start(*partitions)
    assert os.listdir(f"{node.cache.path}/cache") == []
    for value, commits, requests in [(b"small", 1, {}), (b"x" * 5000, 2, {"put": 1})]:
        if requests:
            node.log.leadership.committer.budget.adjust(0, 1, 0)
        for ticket in [node.append(value, partition) for partition in partitions]:
            await durable(ticket)
        assert (await node.values())[-1] == value
        assert (node.log.confirmed_seq, node.store.requests) == (commits, requests)
    await cluster.fence(node)
    successor = await cluster.start()
    await successor.lead(*partitions)
    assert [await successor.values(partition) for partition in partitions] == [[b"small", b"x" * 5000]] * 200
    assert successor.store.requests == {"get": 1}


@on_loop
async def test_a_slow_upload_delays_only_its_own_partitions(cluster):
    node = await cluster.start(TP, OTHER)
    stored, release = node.hold_next_upload()
    first = node.append(LARGE)
    await stored.wait()
    second = node.append(LARGE)
    await node.write(b"overtakes", partition=OTHER)
    await until(lambda: node.store.requests["put"] == 2)
    third = node.append(b"behind")
    await node.write(LARGE, partition=OTHER)
    assert not any(ticket.is_durable for ticket in (first, second, third)) and await cluster.count("wal") == 2
    release.set()
    await durable(third)
    assert node.store.requests["put"] == 3, "the partition returns to inline commits"
    assert await (await cluster.fail_over(node)).values() == [LARGE, LARGE, b"behind"]


@pytest.mark.parametrize("service", ["database_url", "store_url"])
@on_loop
async def test_an_outage_pauses_producers_and_loses_nothing(cluster, postgres, seaweedfs, monkeypatch, caplog, service):
    monkeypatch.setattr(committer, "MAX_UNCOMMITTED_BYTES", 1_000_000)
    with Proxy((postgres if service == "database_url" else seaweedfs).port) as proxy:
        node = await cluster.start(TP, **{service: proxy.route(getattr(cluster, service))})
        proxy.cut()
        while (pause := node.log.backpressure()) is None:
            ticket = node.append(LARGE)
        await until(lambda: "will be retried" in caplog.text)
        assert not pause.is_durable and node.log.offsets(TP).high_watermark == 0
        proxy.restore()
        await durable(pause)
        await durable(ticket)
    assert node.events == [] and node.log.backpressure() is None
    assert await (await cluster.fail_over(node)).values() == [LARGE] * 4


@on_loop
async def test_records_that_cannot_be_uploaded_are_discarded_and_the_lease_goes_on(cluster, seaweedfs):
    with Proxy(seaweedfs.port) as proxy:
        node = await cluster.start(TP, OTHER, store_url=proxy.route(cluster.store_url))
        await node.write(b"kept")
        node.change_limits(upload_seconds=0)
        proxy.cut()
        for ticket in (node.append(LARGE), node.append(b"behind it")):
            assert isinstance((await settled(ticket)).error, NotLeaderOrFollower)
        ((partitions, reason),) = node.events
        assert partitions == {TP} and "cannot put objects" in reason
        await node.write(b"elsewhere", partition=OTHER)
        assert node.log.leadership.committer.uncommitted_bytes == 0
        proxy.restore()
        await node.lead(TP)
        await node.write(LARGE)
    successor = await cluster.fail_over(node, TP, OTHER)
    assert (await successor.values(), await successor.values(OTHER)) == ([b"kept", LARGE], [b"elsewhere"])


@on_loop
async def test_the_first_discarded_batch_is_awaited_for_as_long_as_a_producer_is_remembered(cluster):
    node = await cluster.start(TP)
    await node.write(b"kept", producer=(8, 0, 0))
    node.change_limits(upload_seconds=0)
    node.store.put = AsyncMock(side_effect=StoreError("refused"))
    for ticket in [node.append(LARGE, producer=(7, 3, sequence)) for sequence in range(2)]:
        await settled(ticket)
    assert node.expected_retries == [(TP, (7, 3), 0, cluster.clock.wall_ms() + 86_400_000)]


@pytest.mark.parametrize("seed", range(4))
@on_loop
async def test_exactly_the_acknowledged_records_are_stored_whichever_uploads_are_given_up(cluster, monkeypatch, seed):
    """If the database is the store, some of the flushes are committed by sealing them."""
    monkeypatch.setattr(sealer, "DIRECT_SEAL_BYTES", 2 * len(LARGE))
    partitions, rng = [TopicPartition("t", number) for number in range(3)], Random(seed)
    node, tickets = await cluster.start(*partitions), {partition: [] for partition in partitions}
    node.change_limits(upload_seconds=0)
    put = node.store.put

    async def put_or_fail(*arguments, **options):
        await asyncio.sleep(rng.uniform(0, 0.03))
        if rng.random() < 0.3:
            raise StoreError("refused")
        await put(*arguments, **options)

    node.store.put = put_or_fail
    while len(node.events) < 3:
        for number in range(12):
            partition, value = rng.choice(partitions), b"%d" % number + rng.choice([b"", LARGE, LARGE * 2])
            with suppress(NotLeaderOrFollower):
                tickets[partition].append((node.append(value, partition), value))
            await asyncio.sleep(rng.choice([0, 0, 0.005]))
        for partition in partitions:
            await durable(node.log.resign(partition))
        assert node.log.leadership.committer.uncommitted_bytes == node.log.leadership.committer._uploads == 0
        await node.lead(*partitions)
    successor = await cluster.fail_over(node, *partitions)
    for partition, sent in tickets.items():
        assert all(ticket.is_durable or ticket.error for ticket, _ in sent)
        assert await successor.values(partition) == [value for ticket, value in sent if ticket.is_durable]


@on_loop
async def test_a_cache_that_is_deleted_in_use_corrupts_nothing(cluster):
    node = await cluster.start(TP)
    await node.write(b"kept")
    shutil.rmtree(node.cache.path)
    node.log.log(TP).retire()  # as when the descriptor cache is full
    with pytest.raises(KafkaStorageError):
        node.append(b"misplaced" * 50)
    assert await (await cluster.fail_over(node)).values() == [b"kept"]


@on_loop
async def test_a_cache_that_is_truncated_in_use_corrupts_nothing(cluster):
    node = await cluster.start(TP)
    await node.write(b"kept")
    node.log.log(TP).active.file.get().truncate(0)
    assert not (await settled(node.append(b"misplaced" * 50))).is_durable
    assert "truncated" in node.events[0]
    assert await (await cluster.fail_over(node)).values() == [b"kept"]


@pytest.mark.parametrize("damage", [os.remove, lambda path: os.truncate(path, 70)], ids=["deleted", "truncated"])
@pytest.mark.parametrize("use", ["fetch", "search by time", "load of a coordinator", "none"])
@on_loop
async def test_an_incomplete_cached_copy_is_never_read_and_is_reported_once(cluster, damage, use, caplog):
    node = await cluster.start(TP, OTHER)
    await node.write(b"a", b"b")
    await node.write(b"other", partition=OTHER)
    path = node.log.log(TP).active.file.path
    damage(path)
    uses = {
        "fetch": lambda: node.log.read(TP, 1, ReadLimit(1000, 2, True)),
        "search by time": lambda: node.log.offset_for_timestamp(TP, 0),
        "load of a coordinator": lambda: list(ClusterStateStore(node.log, cluster.clock, Codec.NONE).load(Shard(*TP))),
    }
    if use == "none":
        await node.jobs.check_cache()
    for _ in range(2 * (use in uses)):
        with pytest.raises(NotLeaderOrFollower):
            uses[use]()
    assert await until(lambda: node.events) == [{TP}]
    assert caplog.text.count(f"the cached copy of t-0 is incomplete, and will be loaded again: {path}") == 1
    assert await node.values(OTHER) == [b"other"]


def test_a_cache_whose_files_were_all_deleted_is_opened_and_marked_again(tmp_path):
    (tmp_path / "cache/t-0.7").mkdir(parents=True)
    cache = CacheDirectory(str(tmp_path), offload=None)
    cache.open()
    (tmp_path / CLUSTER_CACHE_MARKER).unlink()
    cache.probe()
    cache.close()
    assert (tmp_path / CLUSTER_CACHE_MARKER).exists()


def test_a_directory_that_is_not_marked_as_a_cache_is_not_cleared(tmp_path):
    (tmp_path / "cache").mkdir()
    (tmp_path / "cache/notes.txt").write_text("not ours")
    for _ in range(2):  # the refusal leaves neither a mark nor a lock
        with pytest.raises(ClusterError, match="not a cluster broker's cache"):
            CacheDirectory(str(tmp_path), offload=None).open()
    assert (tmp_path / "cache/notes.txt").exists()


@pytest.mark.parametrize("is_grouped", [False, True], ids=["one batch", "several batches"])
@on_loop
async def test_a_failed_write_to_the_cache_ends_the_lease_and_stores_nothing(cluster, is_grouped):
    node = await cluster.start(TP, OTHER)
    await node.write(b"kept")
    file = node.log.log(TP).active.file
    with open(file.path, "rb") as read_only:
        os.dup2(read_only.fileno(), file.get().descriptor)
    batches = [validate_produced(writable_batch(b"refused"), ProduceRules(), cluster.clock.wall_ms()) for _ in range(2)]
    with pytest.raises(KafkaStorageError) as refusal:
        node.log.begin_appends(TP, batches, node.epoch) if is_grouped else node.append(b"refused")
    with pytest.raises(NotLeaderOrFollower):
        await node.write(b"after the failure", partition=OTHER)
    assert node.events == [str(refusal.value)]
    assert await (await cluster.fail_over(node)).values() == [b"kept"]


@on_loop
async def test_a_partition_returns_to_its_earlier_leader(cluster):
    nodes = [await cluster.start(), await cluster.start()]
    for number in range(4):
        node = nodes[number % 2]
        await node.lead(TP)
        node.append(b"%d" % number)
        await durable(node.log.resign(TP))
    assert isinstance((await settled(nodes[0].log.lead(TP, 9))).error, NotLeaderOrFollower)
    await nodes[0].lead(TP)
    await nodes[0].jobs.pack()
    await nodes[0].write(b"4")
    last = await cluster.fail_over(nodes[0])
    assert await last.values() == [b"0", b"1", b"2", b"3", b"4"]
    await last.seal()
    assert (await cluster.fail_over(last)).log.end_offset_for_epoch(TP, 3) == (3, 2)


@on_loop
async def test_an_abandoned_handover_resumes_after_the_drain(cluster):
    node = await cluster.start(TP)
    node.append(LARGE)
    node.log.resign(TP)
    await durable(node.log.lead(TP, node.epoch))
    assert await node.values() == [LARGE]


@pytest.mark.parametrize(
    ("damage", "message"),
    [
        ("delete from wal where seq = 1", "continues at offset 1"),
        ("update wal set inline_bytes = set_byte(inline_bytes, 7, 9) where seq = 1", "checksum"),
        ("update partition set checkpoint = 'x' where number = 0", "invalid checkpoint"),
    ],
)
@on_loop
async def test_a_corrupt_partition_is_not_served_and_spares_the_others(cluster, damage, message):
    node = await cluster.start(TP, OTHER)
    await node.write(b"0", b"1")
    await node.write(b"intact", partition=OTHER)
    await cluster.sql(damage)
    with pytest.raises(KafkaStorageError, match=message):
        await cluster.fail_over(node, OTHER, TP)
    assert await cluster.nodes[-1].values(OTHER) == [b"intact"]


@on_loop
async def test_a_truncated_object_spares_the_partitions_whose_records_are_still_in_it(cluster):
    node = await cluster.start(TP, OTHER, settings={BUDGET: "0"})
    await asyncio.gather(durable(node.append(b"intact")), durable(node.append(b"cut short", OTHER)))
    (key,) = await cluster.objects()
    await node.store.put(key, (await node.store.get(key))[:-1])
    with pytest.raises(KafkaStorageError, match=f"{OTHER} cannot be restored"):
        await cluster.fail_over(node, TP, OTHER)
    assert await cluster.nodes[-1].values() == [b"intact"]


@on_loop
async def test_a_coordinators_log_with_a_corrupt_segment_is_not_served_and_spares_the_others(cluster):
    offsets = TopicPartition(OFFSETS_TOPIC, 0)
    node = await cluster.start(TP, offsets)
    await node.write(b"intact")
    await node.write(b"value", partition=offsets)
    await node.seal(offsets)
    (key,) = await cluster.objects()
    await node.store.put(key, (await node.store.get(key)).replace(b"value", b"VALUE"))
    with pytest.raises(KafkaStorageError, match="fails its checksum"):
        await cluster.fail_over(node, TP, offsets)
    successor = cluster.nodes[-1]
    assert (await successor.values(), successor.events) == ([b"intact"], [])


@on_loop
async def test_a_recreated_topic_does_not_serve_the_old_log(cluster):
    node = await cluster.start(TP)
    ticket = node.append(b"old")
    node.log.create(TP, topic_id(TopicPartition("new", 0)), cluster.config)
    assert ticket.error is not None and node.log.leadership.committer.uncommitted_bytes == 0
    with pytest.raises(NotLeaderOrFollower):
        node.log.offsets(TP)
