"""Packing, sealing, cold reads, retention, compaction and collection."""

import asyncio
import random
from pathlib import Path

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.records.compression import Codec
from ottla.errors import KafkaStorageError, OffsetOutOfRange
from ottla.model import EARLIEST_TIMESTAMP, MAX_TIMESTAMP, OFFSETS_TOPIC, TopicPartition
from ottla.server.cluster.data import packer, sealer
from ottla.server.cluster.data.log import ClusterStateStore
from ottla.server.cluster.errors import StoreError
from ottla.server.cluster.ownership import delete_topics
from ottla.server.storage.log import timestamp_search
from ottla.server.storage_interface import Pending, Shard
from tests.server.cluster.data.harness import (
    BUDGET,
    LARGE,
    OTHER,
    TP,
    completed,
    durable,
    on_loop,
    topic_id,
    transactional,
    use_small_pages,
)
from tests.support.polling import until

COMPACTED = LogConfig(cleanup_policy=frozenset({"compact"}), min_cleanable_dirty_ratio=0.0)
DAY = 86_400


@on_loop
async def test_packing_replaces_inline_rows_once_and_uploads_no_object_again(cluster):
    node = await cluster.start(TP, OTHER)
    values = [b"%d" % number for number in range(60)] + [LARGE]
    for value in values:
        await node.write(value)
        await node.write(value, partition=OTHER)
    await node.jobs.pack()
    await node.jobs.pack()
    await node.jobs.collector.collect()
    assert (await cluster.count("wal"), len(await cluster.objects()), node.store.requests["put"]) == (3, 3, 3)
    successor = await cluster.fail_over(node, TP, OTHER)
    assert await successor.values() == await successor.values(OTHER) == values


@pytest.mark.usefixtures("database_store")
@on_loop
async def test_the_database_store_packs_only_inline_rows_with_a_small_run(cluster):
    node, large_run = await cluster.start(TP, OTHER), bytes(packer.LARGE_INLINE_RUN_BYTES)
    await node.write(large_run)
    await asyncio.gather(durable(node.append(large_run)), durable(node.append(b"quiet", OTHER)))
    await node.jobs.pack()
    assert await cluster.sql("select array_agg(seq) from wal where object_key is null") == [1]
    successor = await cluster.fail_over(node, TP, OTHER)
    assert (await successor.values(), await successor.values(OTHER)) == ([large_run] * 2, [b"quiet"])


@on_loop
async def test_many_runs_are_packed_before_the_minute_is_over(cluster, monkeypatch):
    monkeypatch.setattr(packer, "PACK_RUNS", 4)
    node = await cluster.start(TP)
    await node.write(*[b"v"] * 12)
    node.log.start_maintenance()
    await until(lambda: node.log.confirmed_seq == 14)
    assert await cluster.count("wal") == 2
    assert await (await cluster.fail_over(node)).values() == [b"v"] * 12


@pytest.mark.parametrize("job", ["pack", "seal"])
@on_loop
async def test_a_corrupt_cache_does_not_replace_the_wal(cluster, job):
    node = await cluster.start(TP)
    await node.write(b"value")
    path = Path(node.log.log(TP).active.file.path)
    path.write_bytes(path.read_bytes().replace(b"value", b"VALUE"))
    node.log.log(TP).roll()
    with pytest.raises(OSError, match="differs"):
        await getattr(node.jobs, job)()
    assert await (await cluster.fail_over(node)).values() == [b"value"]


@on_loop
async def test_an_idle_tail_is_sealed_after_an_hour_despite_leader_changes(cluster):
    node = await cluster.start(TP)
    await node.write(b"0")
    cluster.clock.advance(3599)
    node = await cluster.fail_over(node)
    await node.jobs.seal()
    assert await cluster.count("segment") == 0
    cluster.clock.advance(1)
    node.log.start_maintenance()
    await cluster.until_exists("segment")
    await node.jobs.collector.collect()
    assert (await cluster.count("wal"), await cluster.count("lease")) == (0, 1)
    assert await cluster.sql("select tail_leases from partition") == [node.lease]
    assert await node.values() == [b"0"] and not node.store.requests["get"]


@on_loop
async def test_the_largest_tails_are_sealed_first(cluster, monkeypatch):
    monkeypatch.setattr(sealer, "MAX_TAIL_BYTES", 1000)
    node = await cluster.start(TP, OTHER)
    await node.write(b"small")
    await node.write(b"x" * 900, partition=OTHER)
    await node.jobs.seal()
    assert await cluster.sql("select array_agg(number) from segment") == [OTHER.partition]


@on_loop
async def test_producers_wait_while_sealing_is_behind(cluster, monkeypatch):
    monkeypatch.setattr(sealer, "MAX_BACKLOG_BYTES", 10)
    cluster.limits["maintenance_tick_seconds"] = 0.01
    node = await cluster.start(TP)
    await node.write(b"value")
    node.log.log(TP).roll()
    _, release = node.hold_next_upload()
    node.log.start_maintenance()
    await until(node.log.backpressure)
    release.set()
    await durable(node.log.backpressure())
    assert await cluster.count("segment") == 1


@on_loop
async def test_producer_state_expires(cluster):
    node = await cluster.start(TP)
    await node.write(b"v", producer_id=1, producer_epoch=0, base_sequence=0)
    await node.write(b"v", **transactional(2))
    cluster.clock.advance(2 * DAY)
    await node.jobs.expire_producers()
    assert [producer.producer_id for producer in node.log.producers(TP)] == [2]


@on_loop
async def test_a_producer_of_old_timestamps_can_retry_after_a_failover(cluster):
    batches = [{"timestamp_ms": 1, "producer_id": one, "producer_epoch": 0, "base_sequence": 0} for one in (1, 2)]
    node = await cluster.start(TP)
    for batch in batches:
        await node.seal()
        await node.write(b"v", **batch)
    node = await cluster.fail_over(node)
    await node.jobs.expire_producers()
    assert all(node.append(b"v", **batch).is_duplicate for batch in batches)


@on_loop
async def test_old_data_is_read_through_a_bounded_cache(cluster):
    node = await cluster.start(TP)
    node.jobs.sealer.recent_capacity_bytes, node.log.blocks.capacity_bytes = 0, 12 << 20
    values = [bytes([number]) * 900_000 for number in range(24)]
    await durable([node.append(value) for value in values][-1])
    await node.seal()
    assert await node.values() == values
    assert 6 <= node.store.requests["get"] <= 7  # the last block, which holds the indexes, may be read twice
    assert sum(path.stat().st_size for path in Path(node.cache.path).rglob("*.*") if path.is_file()) <= 12 << 20


@pytest.mark.parametrize("message", ["does not exist", "fails its checksum"])
@on_loop
async def test_a_corrupt_segment_gives_a_storage_error_until_it_is_repaired(cluster, message):
    node = await cluster.start(TP)
    await node.write(b"value")
    await node.seal()
    node = await cluster.fail_over(node)
    (key,) = await cluster.objects()
    data = await node.store.get(key)
    await (node.store.delete([key]) if "exist" in message else node.store.put(key, data.replace(b"value", b"VALUE")))
    with pytest.raises(KafkaStorageError, match=message):
        await node.values()
    assert [(problem.kind, problem.subject) for problem in node.log.problems()] == [("corruption", key)]
    await node.store.put(key, data)
    assert await node.values() == [b"value"] and not list(node.log.problems())


@on_loop
async def test_transactions_span_segments_and_leaders(cluster):
    node = await cluster.start(TP)
    for producer_id, value in enumerate([b"aborted in a segment", b"committed", b"aborted in the tail"]):
        await node.write(value, **transactional(producer_id))
        await node.seal()
    node.end_transaction(0, is_commit=False)
    await durable(node.end_transaction(1, is_commit=True))
    await node.seal()
    node = await cluster.fail_over(node)
    assert node.log.offsets(TP).last_stable_offset == 2
    await durable(node.end_transaction(2, is_commit=False))
    node = await cluster.fail_over(node)
    assert node.log.offsets(TP).last_stable_offset == 6
    assert await node.values() == [b"committed"]


@pytest.mark.parametrize("cost_per_step", [timestamp_search.COST_PER_STEP, 1], ids=["at once", "with pauses"])
@on_loop
async def test_timestamps_are_found_in_the_store(cluster, monkeypatch, cost_per_step):
    monkeypatch.setattr(timestamp_search, "COST_PER_STEP", cost_per_step)
    node = await cluster.start(TP)
    for timestamps in [(10, 90, 20), (30, 70), (70, 40)]:
        await node.seal()
        for timestamp_ms in timestamps:
            await node.write(b"v", timestamp_ms=timestamp_ms)
    node = await cluster.fail_over(node)

    async def find(*timestamps):
        results = [await completed(node.log.offset_for_timestamp, TP, timestamp) for timestamp in timestamps]
        return [found and found.offset for found in results]

    assert await find(EARLIEST_TIMESTAMP, 5, 25, 91, MAX_TIMESTAMP) == [0, 0, 1, None, 1]
    await completed(node.log.delete_records, TP, 2)
    assert await find(EARLIEST_TIMESTAMP, 5, 25, 71, MAX_TIMESTAMP) == [2, 2, 3, None, 4]


@on_loop
async def test_deleted_records_disappear_with_the_commit(cluster):
    node = await cluster.start(TP)
    await node.write(b"0")
    await node.seal()
    await node.write(b"1", b"2")
    with pytest.raises(OffsetOutOfRange):
        node.log.delete_records(TP, 4)
    with pytest.raises(Pending):
        node.log.delete_records(TP, 1)
    assert node.log.offsets(TP).log_start_offset == 0
    assert await completed(node.log.delete_records, TP, 2) == 2
    assert await (await cluster.fail_over(node)).values() == [b"2"]
    assert (await cluster.count("segment"), await cluster.count("garbage")) == (0, 1)


@on_loop
async def test_retention_by_size_and_age_empties_the_store(cluster):
    cluster.config = LogConfig(retention_bytes=100)
    node = await cluster.start(TP)
    for value in (b"0", b"1", b"2"):
        await node.seal()
        await node.write(value)
    await node.jobs.apply_retention()
    assert await node.values() == [b"1", b"2"]
    cluster.clock.advance(8 * DAY)
    await node.jobs.apply_retention()
    await node.jobs.seal()
    await node.jobs.collector.collect()
    assert await cluster.objects() == []
    assert [await cluster.count(table) for table in ("wal", "segment", "garbage")] == [0, 0, 0]
    node = await cluster.fail_over(node)
    assert node.log.offsets(TP).log_start_offset == node.append(b"3").base_offset == 3


@on_loop
async def test_retention_spares_the_registrys_topic(cluster):
    schemas = TP._replace(topic="_schemas")
    cluster.config = LogConfig(retention_bytes=1)
    node = await cluster.start(schemas)
    for value in (b"0", b"1", b"2"):
        await node.seal(schemas)
        await node.write(value, partition=schemas)
    cluster.clock.advance(8 * DAY)
    await node.jobs.apply_retention()
    assert node.log.offsets(schemas).log_start_offset == 0


@on_loop
async def test_compaction_drops_old_values_aborted_records_and_later_tombstones(cluster):
    cluster.config = COMPACTED
    node = await cluster.start(TP)
    await node.write(b"a1", b"a2", key=b"a")
    await node.seal()
    await node.write(b"b1", None, key=b"b")
    await node.write(b"aborted", key=b"a", **transactional(1))
    await node.seal()
    await durable(node.end_transaction(1, is_commit=False))
    await node.jobs.compact()
    assert await node.values() == [b"a2", None]
    node = await cluster.fail_over(node)
    await node.jobs.compact()
    assert not node.store.requests
    cluster.clock.advance(2 * DAY)
    await node.jobs.compact()
    await node.jobs.collector.collect()
    assert await node.values() == [b"a2"]
    assert len(await cluster.objects()) == 1


@pytest.mark.parametrize("is_eager", [False, True])
@on_loop
async def test_only_eager_compaction_reaches_the_active_segment_of_a_mirrored_topic(cluster, is_eager):
    cluster.config = COMPACTED._replace(ottla_mirror="source", ottla_mirror_eager_compaction=is_eager)
    node = await cluster.start(TP)
    await node.write(b"old", b"new", key=b"k")
    for job in (node.jobs.compact, node.jobs.seal, node.jobs.compact):
        await job()
    assert await (await cluster.fail_over(node)).values() == ([b"new"] if is_eager else [b"old", b"new"])


@on_loop
async def test_an_archived_object_keeps_only_its_own_partition_from_being_compacted(cluster):
    async def refuse(key, *arguments):
        if key == archived:
            raise StoreError("InvalidObjectState")
        return await get_range(key, *arguments)

    cluster.config = COMPACTED
    node = await cluster.start(TP, OTHER)
    for partition in (TP, OTHER):
        await node.write(b"old", b"new", key=b"k", partition=partition)
        await node.seal(partition)
    archived, get_range, node.store.get_range = node.log.led(TP).sealed[0].object_key, node.store.get_range, refuse
    await node.jobs.compact()
    assert await node.values(OTHER) == [b"new"]
    (problem,) = node.log.problems()
    assert problem.subject == TP and f"InvalidObjectState (object {archived})" in problem.message

    node.store.get_range = get_range
    node.store.requests.clear()
    await node.jobs.compact()
    assert not node.store.requests, "the pass was repeated at once"
    cluster.clock.advance(DAY)
    await node.jobs.compact()
    assert await node.values() == [b"new"] and not list(node.log.problems())


@on_loop
async def test_coordinator_state_is_cached_whole_and_a_load_survives_compaction(cluster):
    cluster.config, offsets = COMPACTED, TopicPartition(OFFSETS_TOPIC, 0)

    def load(node):
        batches = ClusterStateStore(node.log, cluster.clock, Codec.NONE).load(Shard(*offsets))
        return (record.value for batch in batches for record in batch.records)

    node = await cluster.start(offsets)
    for value in (b"0", b"1", b"2"):
        await node.write(value, key=b"k", partition=offsets)
        await node.seal(offsets)
    node = await cluster.fail_over(node, offsets)
    loading = load(node)
    assert next(loading) == b"0"
    compaction = asyncio.create_task(node.jobs.compact())
    await until(lambda: len(node.log.led(offsets).sealed) == 1)
    assert list(loading) == [b"1", b"2"]
    await compaction
    assert list(load(node)) == [b"2"]
    await node.write(b"3", key=b"k", partition=offsets)
    await node.seal(offsets)
    await node.jobs.compact()
    assert list(load(node)) == list(load(await cluster.fail_over(node, offsets))) == [b"3"]


@pytest.mark.parametrize("job", ["seal", "compact"])
@on_loop
async def test_a_former_leader_commits_no_segment_and_its_upload_is_collected(cluster, job):
    cluster.config = COMPACTED
    node = await cluster.start(TP)
    await node.write(b"0", b"1", key=b"k")
    await node.seal()
    await node.write(b"2", key=b"k")
    before = await cluster.objects()
    node.log.log(TP).roll()
    stored, release = node.hold_next_upload()
    running = asyncio.create_task(getattr(node.jobs, job)())
    await stored.wait()
    await durable(node.log.resign(TP))
    release.set()
    await running
    node = await cluster.fail_over(node)
    await node.jobs.collector.find_orphans()
    await node.jobs.collector.collect()
    assert await cluster.objects() == before


@on_loop
async def test_a_deleted_topic_is_collected_after_the_delay(cluster):
    node = await cluster.start(TP, settings={"ottla.cluster.delete.delay.ms": "900000"})
    await node.write(b"sealed")
    await node.seal()
    await node.write(LARGE)
    foreign = f"{node.services.key_prefix}/notes.txt"
    await node.store.put(foreign, b"not ours")
    async with cluster.session.use() as connection:
        await delete_topics(connection, [topic_id(TP)])
    await node.jobs.collector.find_orphans()
    await node.jobs.collector.collect()
    assert (await cluster.count("wal"), await cluster.count("segment"), len(await cluster.objects())) == (0, 0, 3)
    await cluster.sql("update garbage set since = since - interval '15 minutes'")
    await node.jobs.collector.collect()
    assert await cluster.objects() == [foreign]


@pytest.mark.parametrize("seed", [1, *(pytest.param(seed, marks=pytest.mark.soak) for seed in range(2, 8))])
@on_loop
async def test_all_jobs_race_with_appends_handovers_and_crashes(cluster, monkeypatch, caplog, seed):
    """Keys are unique, so compaction must keep every record."""
    cluster.limits["maintenance_tick_seconds"] = 0.01
    use_small_pages(monkeypatch)
    policy = frozenset({"compact", "delete"} if seed % 2 else {"delete"})
    cluster.config = COMPACTED._replace(cleanup_policy=policy, segment_bytes=400_000, retention_ms=-1)
    chance, partitions = random.Random(seed), [TP, OTHER, TopicPartition(OFFSETS_TOPIC, 0)]
    sent = {partition: [] for partition in partitions}
    node = await cluster.start(*partitions)
    for _ in range(6):
        node.jobs.sealer.recent_capacity_bytes = 500_000
        node.log.apply_settings(BrokerConfig.from_properties({BUDGET: chance.choice(["0", "200000", "9000000"])}))
        node.log.start_maintenance()
        for _ in range(40):
            partition, key = chance.choice(partitions), chance.randbytes(8)
            value = key * chance.choice([1, 1, 100, 5000, 35_000])
            sent[partition].append((value, node.append(value, partition, key=key)))
            cluster.clock.advance(chance.choice([1, 60, 600]))
            await asyncio.sleep(chance.choice([0, 0.02]))
        await completed(node.log.delete_records, OTHER, node.log.offsets(OTHER).high_watermark // 2)
        assert node.events == []
        if chance.random() < 0.5:
            for partition in partitions:
                await durable(node.log.resign(partition))
        node = await cluster.fail_over(node, *partitions)
        for partition, records in sent.items():
            offsets = node.log.offsets(partition)
            assert not any(ticket.is_durable for _, ticket in records[offsets.log_end_offset :])
            del records[offsets.log_end_offset :]
            assert await node.values(partition) == [value for value, _ in records[offsets.log_start_offset :]]
    assert not [record.message for record in caplog.records if record.levelname == "ERROR"]
