"""Uploads, packs, restores, deletions and compaction work in batches and side by side. Each keeps to its records."""

import asyncio
import os
import threading
from concurrent.futures import ThreadPoolExecutor

import pytest

from ottla.common.config.log_config import LogConfig
from ottla.common.records.compression import Codec
from ottla.errors import KafkaStorageError, NotLeaderOrFollower
from ottla.model import OFFSETS_TOPIC, TopicPartition
from ottla.server.cluster.data import block_cache, compactor, loader, packer, restore, sealer, segments, wal
from ottla.server.cluster.data.log import ClusterStateStore
from ottla.server.cluster.errors import CommitsLost, StoreError
from ottla.server.storage_interface import Shard
from tests.server.cluster.data.harness import (
    BUDGET,
    LARGE,
    OTHER,
    TP,
    completed,
    durable,
    on_loop,
    settled,
    use_small_pages,
)
from tests.support.polling import until

pytestmark = pytest.mark.usefixtures("database_store")

COMPACTED = LogConfig(cleanup_policy=frozenset({"compact", "delete"}), min_cleanable_dirty_ratio=0.0)


async def write_to_both(node, value):
    await asyncio.gather(durable(node.append(value)), durable(node.append(value.upper(), OTHER)))


async def until_uploaded(node, requests):
    """Wait until only the first upload is running."""
    await until(lambda: node.store.requests["put"] == requests and node.log.leadership.committer._uploads == 1)


async def write_segments(node, *segments, partition=TP):
    """Each value's first letter is its key."""
    for values in segments:
        for value in values:
            await node.write(value, key=value[:1], partition=partition)
        await node.seal(partition)


@on_loop
async def test_packs_span_pages_but_neither_a_row_that_stays_nor_a_roll(cluster, monkeypatch):
    monkeypatch.setattr(wal, "PAGE_ROWS", 3)
    monkeypatch.setattr(packer, "PACK_ROWS", 2)
    node, values = await cluster.start(TP), [b"0", LARGE, *(b"%d" % number for number in range(2, 10))]
    await node.write(*values[:3])
    node.log.log(TP).roll()
    await node.write(*values[3:])
    await node.jobs.pack()
    assert (await cluster.count("wal"), await cluster.count("wal where object_key is null")) == (4, 0)
    assert await (await cluster.fail_over(node)).values() == values


@on_loop
async def test_a_row_with_records_of_a_partition_that_has_moved_is_not_packed(cluster):
    node = await cluster.start(TP, OTHER)
    await write_to_both(node, b"shared")
    await durable(node.log.resign(OTHER))
    await node.jobs.pack()
    node = await cluster.fail_over(node, TP, OTHER)
    assert (await node.values(), await node.values(OTHER)) == ([b"shared"], [b"SHARED"])


@pytest.mark.parametrize("settings", [{}, {BUDGET: "0"}], ids=["inline", "uploaded"])
@on_loop
async def test_a_tail_is_restored_in_several_requests(cluster, monkeypatch, settings):
    monkeypatch.setattr(restore, "REQUEST_BYTES", 50)
    node = await cluster.start(TP, OTHER, settings=settings)
    for value in (b"a", b"b", b"c"):
        await write_to_both(node, value)
    node = await cluster.fail_over(node, TP, OTHER)
    assert (await node.values(), await node.values(OTHER)) == ([b"a", b"b", b"c"], [b"A", b"B", b"C"])


@on_loop
async def test_a_log_that_ends_before_its_start_is_not_served(cluster):
    node = await cluster.start(TP)
    await node.write(b"0", b"1")
    await completed(node.log.delete_records, TP, 2)
    await cluster.sql("delete from wal where seq = 2")
    with pytest.raises(KafkaStorageError, match="before its start offset"):
        await cluster.fail_over(node)


@on_loop
async def test_segments_of_several_blocks_are_sealed_and_compacted_whole(cluster, monkeypatch):
    monkeypatch.setattr(segments, "BLOCK_BYTES", 50)
    offsets = TopicPartition(OFFSETS_TOPIC, 0)  # it is downloaded whole, and not through the cache of blocks
    cluster.config = COMPACTED
    node = await cluster.start(offsets)
    await write_segments(node, [b"a0", b"b0", b"a1"], partition=offsets)
    await node.jobs.compact()
    assert await (await cluster.fail_over(node, offsets)).values(offsets) == [b"b0", b"a1"]


@on_loop
async def test_a_coordinator_loads_more_segments_than_other_logs_keep_in_memory(cluster, monkeypatch):
    use_small_pages(monkeypatch)
    offsets = TopicPartition(OFFSETS_TOPIC, 0)
    node = await cluster.start(offsets)
    await write_segments(node, [b"a"], [b"b"], [b"c"], partition=offsets)
    node = await cluster.fail_over(node, offsets)
    batches = ClusterStateStore(node.log, cluster.clock, Codec.NONE).load(Shard(*offsets))
    assert [record.value for batch in batches for record in batch.records] == [b"a", b"b", b"c"]


@on_loop
async def test_a_segment_is_not_sealed_before_its_records_are_committed(cluster):
    """They may still be discarded, and their producer would then send them again."""
    node = await cluster.start(TP)
    await node.write(b"committed")
    node.log.log(TP).roll()
    stored, release = node.hold_next_upload()
    ticket = node.append(LARGE)
    await stored.wait()
    await node.seal()
    assert await cluster.sql("select sealed_end from partition") == 1
    release.set()
    await durable(ticket)


@pytest.mark.parametrize("is_removed", [False, True], ids=["files still there", "files removed"])
@on_loop
async def test_a_seal_ends_without_an_upload_or_an_error_if_its_partition_moves(cluster, monkeypatch, is_removed):
    async def move():
        await durable(node.log.resign(TP))

    def move_and_check(path, size_bytes):
        asyncio.run_coroutine_threadsafe(move(), loop).result()
        if is_removed:
            os.remove(path)
        return segments.file_checksum(path, size_bytes)

    node, loop = await cluster.start(TP), asyncio.get_running_loop()
    await node.write(b"value")
    monkeypatch.setattr(node.cache, "remove_later", lambda directory: None)
    monkeypatch.setattr(sealer, "file_checksum", move_and_check)
    await node.seal()
    assert await cluster.objects() == []
    assert await (await cluster.fail_over(node)).values() == [b"value"]


@on_loop
async def test_deleting_records_spares_the_rest_of_their_segment_and_other_partitions(cluster):
    others = [OTHER, TopicPartition("other", 0)]
    node = await cluster.start(TP, *others)
    for partition in others:
        await write_segments(node, [b"0"], partition=partition)
    await write_segments(node, [b"0"], [b"1", b"2"])
    await node.write(b"3")
    await completed(node.log.delete_records, TP, 2)
    node = await cluster.fail_over(node, TP, *others)
    assert [await node.values(partition) for partition in (TP, *others)] == [[b"2", b"3"], [b"0"], [b"0"]]


@on_loop
async def test_a_segment_that_is_partly_deleted_is_sealed_with_the_rest(cluster):
    node = await cluster.start(TP)
    await node.write(b"0", b"1")
    await completed(node.log.delete_records, TP, 1)
    await node.seal()
    assert await (await cluster.fail_over(node)).values() == [b"1"]


@on_loop
async def test_a_deleted_segment_stays_cached_until_it_is_sealed(cluster):
    node = await cluster.start(TP)
    await node.write(b"0")
    node.log.log(TP).roll()
    await node.write(b"1")
    await completed(node.log.delete_records, TP, 1)
    await node.seal()
    assert await (await cluster.fail_over(node)).values() == [b"1"]


@on_loop
async def test_a_handover_waits_for_a_change_in_progress_and_refuses_the_next(cluster):
    node = await cluster.start(TP, OTHER)
    await node.write(b"0", b"1")
    async with node.log.leadership.writer._lock:
        deleting = asyncio.create_task(completed(node.log.delete_records, TP, 1))
        await until(node.log.leadership.writer._change_turn.locked)
        resigned = node.log.resign(TP)
        await cluster.sql("select 1")  # lets a handover that does not wait complete
        assert not resigned.is_durable
    await durable(resigned)
    with pytest.raises(NotLeaderOrFollower):
        await deleting
    assert await cluster.sql("select max(log_start) from partition") == 0


@on_loop
async def test_a_broker_without_a_lease_does_not_confirm_a_handover(cluster):
    """A commit with an unknown outcome may still arrive."""
    node = await cluster.start(TP)
    node.log.detach()
    assert isinstance((await settled(node.log.resign(TP))).error, NotLeaderOrFollower)


@on_loop
async def test_a_broker_without_a_lease_neither_leads_nor_appends(cluster):
    node = await cluster.start(TP)
    node.log.detach()
    assert isinstance((await settled(node.log.lead(TP, node.epoch))).error, NotLeaderOrFollower)
    with pytest.raises(NotLeaderOrFollower):
        node.append(b"value")


@on_loop
async def test_a_partition_that_moves_during_its_load_is_not_served(cluster, monkeypatch):
    async def move_and_download(*arguments):
        await durable(node.log.resign(TP))
        return await restore.download_tails(*arguments)

    old = await cluster.start(TP, OTHER)
    await write_to_both(old, b"value")
    node = await cluster.fail_over(old, TopicPartition("u", 0))
    monkeypatch.setattr(loader, "download_tails", move_and_download)
    with pytest.raises(NotLeaderOrFollower):
        await node.lead(OTHER, TP)  # they load together, so this waits for the end of both loads
    with pytest.raises(NotLeaderOrFollower):
        node.append(b"late")
    assert (await node.values(OTHER), node.events) == ([b"VALUE"], [])


@on_loop
async def test_compaction_continues_where_its_last_pass_ended(cluster, monkeypatch):
    monkeypatch.setattr(compactor, "MAX_DIRTY_SEGMENTS", 2)
    cluster.config = COMPACTED
    node = await cluster.start(TP)
    await write_segments(node, [b"a0", b"b0"], [b"a1"], [b"c0"], [b"c1", b"d0"], [b"a2"])
    await node.jobs.compact()
    assert await node.values() == [b"b0", b"a1", b"c0", b"c1", b"d0", b"a2"]
    for _ in range(2):
        node = await cluster.fail_over(node)
        await node.jobs.compact()
    assert await node.values() == [b"b0", b"c1", b"d0", b"a2"]


@on_loop
async def test_compaction_ends_when_its_policy_is_removed_during_a_pass(cluster, monkeypatch):
    async def remove_policy_and_rewrite(*arguments):
        node.log.configure(TP, LogConfig())
        return await rewrite(*arguments)

    cluster.config = COMPACTED
    node = await cluster.start(TP)
    await write_segments(node, [b"a0", b"b0"], [b"a1"])
    rewrite = compactor.Compactor._rewrite
    monkeypatch.setattr(compactor.Compactor, "_rewrite", remove_policy_and_rewrite)
    await node.jobs.compact()
    assert (node.log.log(TP).config.is_compacted, await node.values()) == (False, [b"a0", b"b0", b"a1"])


@on_loop
async def test_a_pass_whose_second_upload_fails_leaves_a_readable_log_that_the_next_leader_compacts(cluster):
    async def refuse(key, data, **options):
        raise StoreError("refused")

    cluster.config = COMPACTED._replace(segment_bytes=200)  # too small to merge two segments
    node = await cluster.start(TP)
    await write_segments(node, [b"a0", b"b0"], [b"b1", b"c0"], [b"c1", b"d0"])
    stored, release = node.hold_next_upload()
    compacting = asyncio.create_task(node.jobs.compact())
    await stored.wait()
    node.store.put = refuse
    release.set()
    await compacting
    assert await node.values() == [b"a0", b"b1", b"c0", b"c1", b"d0"]
    node = await cluster.fail_over(node)
    await node.jobs.compact()
    assert await node.values() == [b"a0", b"b1", b"c1", b"d0"]


@on_loop
async def test_compaction_ends_its_child_process_even_if_it_is_cancelled_while_no_thread_is_free(cluster, monkeypatch):
    async def run_pass_and_cancel(self, *arguments):
        await try_pass(self, *arguments)
        workers.append(self._worker)
        loop.run_in_executor(None, is_thread_free.wait, 90)
        loop.call_soon(asyncio.current_task().cancel)

    loop, workers, is_thread_free = asyncio.get_running_loop(), [], threading.Event()
    loop.set_default_executor(ThreadPoolExecutor(max_workers=1))
    cluster.config = COMPACTED
    node = await cluster.start(TP)
    await write_segments(node, [b"a0", LARGE])  # a small pass gets no child
    try_pass = compactor.Compactor._try_pass
    monkeypatch.setattr(compactor.Compactor, "_try_pass", run_pass_and_cancel)
    with pytest.raises(asyncio.CancelledError):
        await asyncio.create_task(node.jobs.compact())
    (worker,) = workers
    assert worker.process_id is not None
    is_thread_free.set()
    await asyncio.to_thread(lambda: None)  # the one thread has then done all earlier work
    assert worker.process_id is None


@on_loop
async def test_a_former_leader_does_not_store_the_progress_of_its_pass(cluster, monkeypatch):
    async def rewrite_and_move(*arguments):
        is_finished = await rewrite(*arguments)
        await durable(node.log.resign(TP))
        return is_finished

    cluster.config = COMPACTED
    node = await cluster.start(TP)
    await write_segments(node, [b"a0", b"a1"])
    rewrite = compactor.Compactor._rewrite
    monkeypatch.setattr(compactor.Compactor, "_rewrite", rewrite_and_move)
    await node.jobs.compact()
    assert await cluster.count("partition where cleaned_to > 0") == 0
    assert await (await cluster.fail_over(node)).values() == [b"a1"]


@on_loop
async def test_segments_that_are_deleted_during_the_downloads_of_a_pass_do_not_delay_the_next(cluster, monkeypatch):
    async def download_and_delete(*arguments):
        await segments.download_segment(*arguments)
        await completed(node.log.delete_records, TP, 2)
        await node.jobs.collector.collect()

    cluster.config = COMPACTED
    node = await cluster.start(TP)
    await write_segments(node, [b"a0"], [b"b0"], [b"c0", b"c1"])
    monkeypatch.setattr(compactor, "download_segment", download_and_delete)
    for _ in range(2):
        await node.jobs.compact()
    assert (await node.values(), list(node.log.problems())) == ([b"c1"], [])


@on_loop
async def test_a_read_passes_offsets_that_compaction_has_removed_from_the_end_of_a_segment(cluster):
    cluster.config = COMPACTED._replace(segment_bytes=200)  # too small to merge the two segments
    node = await cluster.start(TP)
    await write_segments(node, [b"a0", b"b0"], [b"b1", b"c0"])
    await node.jobs.compact()
    assert await (await cluster.fail_over(node)).values() == [b"a0", b"b1", b"c0"]


@on_loop
async def test_nothing_is_compacted_while_the_cleaner_is_disabled(cluster):
    cluster.config = COMPACTED
    node = await cluster.start(TP, settings={"log.cleaner.enable": "false"})
    await write_segments(node, [b"a0", b"a1"])
    await node.jobs.compact()
    assert await node.values() == [b"a0", b"a1"]


@on_loop
async def test_a_pack_whose_cached_records_have_gone_keeps_its_rows(cluster):
    node = await cluster.start(TP)
    await node.write(b"0", b"1")
    os.remove(node.log.log(TP).active.file.path)  # as when the partition moves while the pack is being chosen
    await node.jobs.pack()
    assert await cluster.count("wal") == 2
    assert await (await cluster.fail_over(node)).values() == [b"0", b"1"]


@on_loop
async def test_a_retention_that_is_raised_during_a_load_keeps_the_records(cluster):
    cluster.config = LogConfig(retention_ms=1)
    old = await cluster.start(TP)
    await write_segments(old, [b"a"])
    new = await cluster.fail_over(old, OTHER)
    leading = asyncio.create_task(new.lead(TP))
    while TP not in new.log.leadership.loader._loads and not leading.done():  # a poll could miss so short a load
        await asyncio.sleep(0)
    new.log.configure(TP, LogConfig(retention_ms=-1))
    await leading

    cluster.clock.advance(1)
    await new.jobs.apply_retention()
    assert await new.values() == [b"a"]


@on_loop
async def test_compaction_does_not_restore_a_segment_that_was_deleted_during_its_upload(cluster):
    cluster.config = COMPACTED
    node = await cluster.start(TP)
    await write_segments(node, [b"a0", b"b0"], [b"a1"])
    stored, release = node.hold_next_upload()
    compacting = asyncio.create_task(node.jobs.compact())
    await stored.wait()
    await completed(node.log.delete_records, TP, 2)
    release.set()
    await compacting
    assert await cluster.sql("select array_agg(base_offset) from segment") == [2]


@on_loop
async def test_compaction_waits_for_the_records_whose_producer_state_it_has_seen(cluster):
    cluster.config = COMPACTED
    node = await cluster.start(TP)
    await write_segments(node, [b"a0", b"a1"])
    stored, release = node.hold_next_upload()
    node.append(LARGE, key=b"b")
    await stored.wait()
    compacting = asyncio.create_task(node.jobs.compact())
    await until(lambda: compacting.done() or node.log.led(TP)._advanced)
    assert await node.values() == [b"a0", b"a1"]
    release.set()
    await compacting
    assert await node.values() == [b"a1", LARGE]


@pytest.mark.parametrize("job", ["pack", "compact"])
@on_loop
async def test_an_upload_that_a_failover_lost_replaces_nothing(cluster, job):
    cluster.config = COMPACTED
    node = await cluster.start(TP)
    await write_segments(node, [b"a0", b"a1"])
    await node.write(b"b0", key=b"b")
    stored, release = node.hold_next_upload()
    running = asyncio.create_task(getattr(node.jobs, job)())
    await stored.wait()
    await cluster.sql("delete from chunk where object_key like '%/1'")
    release.set()
    with pytest.raises(CommitsLost):
        await running
    assert await (await cluster.fail_over(node)).values() == [b"a0", b"a1", b"b0"]


@on_loop
async def test_records_whose_upload_a_failover_lost_are_not_acknowledged(cluster):
    node = await cluster.start(TP)
    stored, release = node.hold_next_upload()
    node.append(LARGE)
    await stored.wait()
    second = node.append(LARGE)  # it shares the commit of the first
    await until_uploaded(node, 2)
    await cluster.sql("delete from chunk where object_key like '%/1'")
    release.set()
    assert not (await settled(second)).is_durable and node.events == ["regression"]


@on_loop
async def test_a_callback_that_fails_keeps_no_other_record_of_its_commit_from_being_acknowledged(cluster):
    node = await cluster.start(TP)
    first, second = node.append(b"0"), node.append(b"1")
    first.on_done(lambda: 1 / 0)
    await durable(second)
    assert (await node.values(), node.events) == ([b"0", b"1"], [])


@on_loop
async def test_records_wait_for_the_last_upload_of_their_partition(cluster):
    node, tickets, releases = await cluster.start(TP, OTHER), [], []
    for _ in range(2):
        stored, release = node.hold_next_upload()
        tickets.append(node.append(LARGE))
        releases.append(release)
        await stored.wait()
    releases[0].set()
    await durable(tickets[0])
    last = node.append(b"last")
    await node.write(b"elsewhere", partition=OTHER)
    assert node.log.offsets(TP).high_watermark == 1
    releases[1].set()
    await durable(last)


@on_loop
async def test_uploads_behind_a_discarded_one_are_discarded_and_the_partition_resigns(cluster):
    async def fail_the_first(key, data, **options):
        if key.endswith("/0"):
            await is_failing.wait()
            raise StoreError("refused")
        await put(key, data, **options)

    node, is_failing = await cluster.start(TP), asyncio.Event()
    node.change_limits(upload_seconds=0)
    put, node.store.put = node.store.put, fail_the_first
    node.append(LARGE)
    await until(lambda: node.log.leadership.committer._uploads)
    second = node.append(LARGE)
    await until_uploaded(node, 1)
    is_failing.set()
    await until(lambda: node.events)
    with pytest.raises(NotLeaderOrFollower):
        node.append(b"after the gap")
    assert not (await settled(second)).is_durable
    assert await (await cluster.fail_over(node)).values() == []


@on_loop
async def test_sealing_and_compaction_advance_no_other_partition(cluster):
    cluster.config = COMPACTED
    node = await cluster.start(TP, OTHER, TopicPartition("u", 0))
    await write_segments(node, [b"a0", b"a1"])
    await node.jobs.compact()
    assert [await cluster.count(f"partition where {column} > 0") for column in ("sealed_end", "cleaned_to")] == [1, 1]


@pytest.mark.parametrize("damage", [os.remove, lambda path: os.truncate(path, 100)], ids=["deleted", "truncated"])
@on_loop
async def test_an_incomplete_cached_block_is_downloaded_again(cluster, damage, caplog):
    node = await cluster.start(TP)
    await write_segments(node, [b"a", b"b"])
    node = await cluster.fail_over(node)
    assert await node.values() == [b"a", b"b"]
    ((path, _),) = node.log.blocks._blocks.values()
    damage(path)
    assert await node.values() == [b"a", b"b"]
    assert "a cached block of t-0 is incomplete" in caplog.text


@on_loop
async def test_a_read_spans_more_blocks_than_are_downloaded_at_a_time(cluster, monkeypatch):
    for module in (segments, block_cache):
        monkeypatch.setattr(module, "BLOCK_BYTES", 50)
    monkeypatch.setattr(block_cache, "MAX_DOWNLOADS", 2)
    node = await cluster.start(TP)
    await write_segments(node, [bytes(range(256))])
    (sealed,) = node.log.led(TP).sealed
    stored = await node.store.get(sealed.object_key)
    assert await completed(node.log.blocks.read, TP, sealed, 70, 200) == stored[70:270]
