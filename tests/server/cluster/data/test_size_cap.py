"""The cap on a cluster's size, check by check. `test_full_database.py` has one on a real disk."""

import asyncio
import math
from types import SimpleNamespace

import pytest

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.log_config import LogConfig
from ottla.common.config.size_cap import CLUSTER_CAP, POLICY_SETTING
from ottla.errors import OutOfSpace
from ottla.server.cluster.data import size_cap, usage
from ottla.server.storage.log.guard_without_broker import GuardWithoutBroker
from ottla.server.storage_interface import ALL_FINISHED
from tests.server.cluster.data.harness import OTHER, TP, completed, durable, on_loop, topic_id, transactional
from tests.support.polling import until

pytestmark = pytest.mark.usefixtures("tiny_caps")

VALUE = bytes(100_000)
COMPACTED = LogConfig(cleanup_policy=frozenset({"compact"}))


@pytest.fixture(params=["database", "folder"])
def store_url(request, tmp_path):
    (tmp_path / "store").mkdir()
    return "database" if request.param == "database" else (tmp_path / "store").as_uri()


@pytest.fixture(autouse=True)
def small_headroom(monkeypatch):
    monkeypatch.setattr(size_cap, "MIN_HEADROOM_BYTES", 0)


def cap_of(values, policy="delete"):
    return {CLUSTER_CAP: str(int(values * len(VALUE))), POLICY_SETTING: policy}


def set_cap(node, values):
    node.log.apply_settings(BrokerConfig.from_properties(cap_of(values) | {"ottla.cluster.delete.delay.ms": "0"}))


async def two_brokers(cluster, values):
    first, second = (
        await cluster.start(TP, settings=cap_of(values)),
        await cluster.start(OTHER, settings=cap_of(values)),
    )
    first.log.create(OTHER, topic_id(OTHER), cluster.config)
    second.log.create(TP, topic_id(TP), cluster.config)
    return first, second


async def write_segments(node, count, partition=TP, **options):
    for _ in range(count):
        node.cluster.clock.advance(1)
        await node.write(VALUE, partition=partition, **options)
        await node.seal(partition)


def start_of(node, partition=TP):
    return node.log.offsets(partition).log_start_offset


def is_waiting(node):
    return node.log.backpressure() is not None


def problems(node):
    return " ".join(problem.message for problem in node.jobs.problems())


@on_loop
async def test_the_oldest_segments_of_the_whole_cluster_are_deleted_however_often_a_broker_checks(cluster, caplog):
    first, second = await two_brokers(cluster, 4.5)
    await write_segments(first, 2)
    await write_segments(second, 3, OTHER)
    await write_segments(first, 2)
    for node in (second, second, first, second, first):
        await node.jobs.cap.check()
    assert (start_of(first), start_of(second, OTHER)) == (2, 1)
    assert f"t-0: deleted offsets 0 to 1 (2 segments, {first.log.cap_usage.deleted_bytes['t']} bytes)" in caplog.text
    assert first.log.cap_usage.size_bytes == first.log.size_bytes(TP) + second.log.size_bytes(OTHER)
    assert await (await cluster.fail_over(first)).values() == [VALUE] * 2


@on_loop
async def test_a_log_with_more_old_segments_than_one_check_loads_costs_the_others_nothing(cluster, monkeypatch):
    monkeypatch.setattr(usage, "OLDEST_ROWS", 0)
    node = await cluster.start(TP, OTHER, settings=cap_of(3.5))
    await write_segments(node, 6)
    await write_segments(node, 2, OTHER)
    for expected in (2, 4, 5, 5):
        await node.jobs.cap.check()
        assert (start_of(node), start_of(node, OTHER)) == (expected, 0)


@on_loop
async def test_finished_segments_that_a_check_has_not_loaded_cost_the_others_nothing(cluster, monkeypatch):
    monkeypatch.setattr(usage, "OLDEST_ROWS", 0)
    guard = GuardWithoutBroker()
    guard.finished_offset = lambda partition: 7 if partition == TP else ALL_FINISHED
    node = await cluster.start(TP, OTHER, settings=cap_of(4.5))
    node.log.consult(guard)
    node.log.configure(TP, LogConfig(ottla_required_groups=("g",)))
    await write_segments(node, 8)
    await write_segments(node, 3, OTHER)
    for expected in (2, 4, 6, 7, 7):
        await node.jobs.cap.check()
        assert (start_of(node), start_of(node, OTHER)) == (expected, 0)


@on_loop
async def test_an_active_segment_is_rolled_first_and_deleted_by_the_next_check(cluster):
    node = await cluster.start(TP, settings=cap_of(2))
    await node.write(VALUE, VALUE * 3)  # inline and uploaded
    await node.jobs.cap.check()
    assert (start_of(node), node.log.cap_usage.size_bytes) == (0, node.log.size_bytes(TP))
    await node.write(b"newest")
    await node.jobs.cap.check()
    assert await node.values() == [b"newest"]


@on_loop
async def test_what_retention_is_about_to_delete_counts_as_free(cluster):
    first, second = await two_brokers(cluster, 3.5)
    await write_segments(first, 3)
    await write_segments(second, 2, OTHER)
    for node in (first, second):
        node.log.configure(OTHER, LogConfig(retention_ms=1000))
    cluster.clock.advance(2)
    for node in (first, second):
        await node.jobs.cap.check()
    assert (start_of(first), start_of(second, OTHER), second.log.cap_usage.deleted_bytes) == (0, 2, {})


@on_loop
async def test_producers_wait_while_nothing_may_be_deleted_until_the_cap_is_raised_or_removed(cluster):
    cluster.config = COMPACTED
    node = await cluster.start(TP, settings=cap_of(2.5))
    await write_segments(node, 3, key=b"k")
    await node.jobs.collector.collect()
    for values, must_wait in [(2.5, True), (20, False), (2.5, True), (-1 / len(VALUE), False)]:
        set_cap(node, values)
        await node.jobs.cap.check_if_due()
        assert (is_waiting(node), "cannot be deleted" in problems(node), start_of(node)) == (must_wait, must_wait, 0)


@on_loop
async def test_a_compacted_log_is_rolled_so_that_compaction_can_make_room(cluster):
    cluster.config = COMPACTED
    node = await cluster.start(TP, settings=cap_of(3.5))
    await node.write(*[VALUE] * 4, key=b"k")
    await node.jobs.cap.check()
    assert is_waiting(node)
    await node.jobs.seal()
    await node.jobs.compact()
    await until(lambda: has_room_after_freeing(node))
    assert await node.values() == [VALUE]


async def has_room_after_freeing(node):
    """This can take several rounds, because the server's statistics lag."""
    await node.jobs.seal()
    await node.jobs.free_space()
    await node.jobs.cap.check()
    return not is_waiting(node)


@on_loop
async def test_producers_wait_between_two_checks_once_they_have_used_their_share(cluster):
    first, _ = await two_brokers(cluster, 5)
    await first.jobs.cap.check()
    await first.write(VALUE, VALUE)
    assert not is_waiting(first)
    await first.write(VALUE)
    assert is_waiting(first)
    await first.jobs.cap.check_if_due()
    assert not is_waiting(first)


@on_loop
async def test_a_broker_that_joins_a_capped_cluster_accepts_records_only_after_its_first_check(cluster):
    node = await cluster.start(TP, settings=cap_of(5))
    node.log.start_maintenance()
    assert is_waiting(node)
    await until(lambda: not is_waiting(node))


@on_loop
async def test_a_dump_makes_producers_wait_until_it_ends(cluster):
    cluster.limits["stall_seconds"] = 0
    node = await cluster.start(TP, settings=cap_of(5))
    async with cluster.services.database.session().transaction(600, is_snapshot=True) as dump:
        await dump.execute("set idle_in_transaction_session_timeout = 0; select from wal")
        for _ in range(12):
            await write_segments(node, 1)
            await has_room_after_freeing(node)
        assert is_waiting(node)
        cluster.clock.advance(size_cap.REPORT_AFTER_SECONDS)
        assert not await has_room_after_freeing(node)
        assert f"end database session {dump.get_server_pid()} ('ottla', from 127.0.0.1), whose" in problems(node)
    await until(lambda: has_room_after_freeing(node))
    assert not problems(node)


@on_loop
async def test_a_quiet_partition_does_not_keep_the_wal_rows_that_it_shares(cluster):
    node = await cluster.start(TP, OTHER, settings=cap_of(3))
    for _ in range(7):
        node.append(b"quiet", OTHER)
        await write_segments(node, 1)
    await node.jobs.collector.collect()
    await node.jobs.cap.check()
    assert is_waiting(node)
    await until(lambda: has_room_after_freeing(node))
    assert not await cluster.count("wal")


@on_loop
async def test_a_tail_that_was_trimmed_to_its_end_is_freed(cluster):
    node = await cluster.start(TP, settings=cap_of(2))
    await node.write(*[VALUE] * 5)
    await completed(node.log.delete_records, TP, 5)
    await node.jobs.cap.check()
    assert is_waiting(node)
    await until(lambda: has_room_after_freeing(node))


@pytest.mark.parametrize("is_sealed", [True, False])
@on_loop
async def test_producers_do_not_wait_for_a_dirty_ratio_that_only_they_could_reach(cluster, is_sealed):
    cluster.config = COMPACTED
    node = await cluster.start(TP, settings=cap_of(11.5))
    for key in range(11):
        await node.write(VALUE, key=b"%d" % key)
    await node.seal()
    await node.jobs.compact()
    await node.write(VALUE, key=b"0")  # too little for the cap to roll, and for compaction to begin
    if is_sealed:
        await node.seal()
    await node.jobs.compact()
    assert len(await node.values()) == 12
    node.log.led(TP).next_compaction_at = math.inf  # as for a long history
    await node.jobs.cap.check()
    assert is_waiting(node)
    await node.jobs.seal()
    await node.jobs.compact()
    assert len(await node.values()) == 11
    await until(lambda: has_room_after_freeing(node))


@on_loop
async def test_an_erasure_does_not_wait_for_the_next_assessment_of_a_long_history(cluster):
    cluster.config = COMPACTED._replace(min_cleanable_dirty_ratio=0.0)
    node = await cluster.start(TP)
    for value in (b"old", b"new"):
        await node.write(value, key=b"ann")
    await node.seal()
    node.log.led(TP).next_compaction_at = math.inf
    await node.jobs.compact()
    assert len(await node.values()) == 1


@pytest.mark.parametrize("is_commit", [True, False])
@on_loop
async def test_a_transaction_whose_first_records_were_deleted_can_still_end(cluster, is_commit):
    node = await cluster.start(TP, settings=cap_of(1.5))
    for sequence in range(3):
        await write_segments(node, 1, **transactional(7) | {"base_sequence": sequence})
    await node.jobs.cap.check()
    node = await cluster.fail_over(node)
    assert (start_of(node), await node.values()) == (2, [])
    await durable(node.end_transaction(7, is_commit=is_commit))
    assert await node.values() == [VALUE] * is_commit


@on_loop
async def test_a_delete_delay_that_keeps_producers_waiting_is_named(cluster):
    node = await cluster.start(TP, settings=cap_of(2.5) | {"ottla.cluster.delete.delay.ms": "86400000"})
    await write_segments(node, 6)
    await has_room_after_freeing(node)
    cluster.clock.advance(size_cap.REPORT_AFTER_SECONDS)
    await has_room_after_freeing(node)
    assert ("unset ottla.cluster.delete.delay.ms" in problems(node)) == node.store.is_in_database


@pytest.mark.parametrize("change", ["cap", "policy"])
@on_loop
async def test_a_change_of_settings_during_a_check_saves_the_chosen_segments(cluster, monkeypatch, change):
    async def change_and_shorten(partition, *arguments):
        await shorten(partition, *arguments)
        if change == "cap":
            set_cap(node, 20)
        else:
            node.log.configure(OTHER, COMPACTED)

    node = await cluster.start(TP, OTHER, settings=cap_of(1.5))
    await write_segments(node, 1)
    await write_segments(node, 3, OTHER)
    shorten = node.jobs.cap._shorten
    monkeypatch.setattr(node.jobs.cap, "_shorten", change_and_shorten)
    await node.jobs.cap.check()
    assert (start_of(node), start_of(node, OTHER)) == (1, 0)


class ChangeDuringReview(GuardWithoutBroker):
    """Stands for the coordinators, and makes a change while they are asked about the segments to delete."""

    def __init__(self, change):
        self._change = change
        self.task = None

    def review(self, deletions, done):
        async def change_and_respond():
            await self._change()
            done(self)

        if deletions:
            self.task = asyncio.create_task(change_and_respond())
        else:
            done(self)


@pytest.mark.parametrize("store_url", ["database"])
@pytest.mark.parametrize("job", ["cap", "retention"])
@pytest.mark.parametrize("change", ["nothing", "unlimited retention", "required group", "compacted", "handover"])
@on_loop
async def test_a_change_while_the_groups_are_asked_saves_the_chosen_segments(cluster, job, change):
    async def make_change():
        if change == "handover":
            await durable(node.log.resign(TP))
        else:
            node.log.configure(TP, configs[change])

    config = cluster.config._replace(retention_ms=1 if job == "retention" else 3_600_000)
    configs = {
        "nothing": config,
        "unlimited retention": config._replace(retention_ms=-1),
        "required group": config._replace(ottla_required_groups=("billing",)),
        "compacted": config._replace(cleanup_policy=COMPACTED.cleanup_policy),
    }
    node = await cluster.start(TP, settings=cap_of(1.5))
    node.log.configure(TP, config)
    await write_segments(node, 2)
    guard = ChangeDuringReview(make_change)
    node.log.consult(guard)

    await (node.jobs.cap.check() if job == "cap" else node.jobs.apply_retention())
    await guard.task
    assert await cluster.count("partition where log_start > 0") == (change == "nothing")


@on_loop
async def test_records_that_are_sealed_during_a_check_count_once(cluster, monkeypatch):
    async def read_while_sealing(connection, **options):
        async def fetch(query):
            if query is usage._SEALED:
                await node.seal()
            return await connection.fetch(query)

        return await usage.read_usage(SimpleNamespace(execute=connection.execute, fetch=fetch), **options)

    node = await cluster.start(TP, settings=cap_of(1.5))
    await node.write(VALUE)
    monkeypatch.setattr(size_cap, "read_usage", read_while_sealing)
    await node.jobs.cap.check()
    assert (await cluster.count("segment"), await node.values()) == (1, [VALUE])
    assert node.log.cap_usage.size_bytes == node.log.size_bytes(TP)


def is_refused(node, partition=TP):
    try:
        node.log.space.admit(partition, node.cluster.config, 1)
    except OutOfSpace:
        return True
    return False


@on_loop
async def test_by_default_every_broker_refuses_the_largest_topic_and_none_deletes(cluster):
    small = TP._replace(topic="small")
    cap = {CLUSTER_CAP: str(4 * len(VALUE))}
    first, second = await cluster.start(TP, settings=cap), await cluster.start(small, settings=cap)
    first.log.create(small, topic_id(small), cluster.config)
    second.log.create(TP, topic_id(TP), cluster.config)
    await write_segments(second, 1, small)
    await write_segments(first, 5)
    for node in (first, second):
        await node.jobs.collector.collect()
        await node.jobs.cap.check()
        assert (is_refused(node), is_refused(node, small)) == (True, False)
    assert (start_of(first), start_of(second, small)) == (0, 0)


@on_loop
async def test_a_refused_topic_is_compacted_without_waiting_for_its_dirty_ratio(cluster):
    cluster.config = COMPACTED._replace(min_cleanable_dirty_ratio=0.9)
    node = await cluster.start(TP, settings=cap_of(3.5, "block"))
    await write_segments(node, 3, key=b"k")
    await node.jobs.compact()
    await node.write(*[VALUE] * 3, key=b"k")
    await node.jobs.cap.check()
    assert is_refused(node)
    await node.jobs.seal()
    await node.jobs.compact()
    await node.jobs.cap.check()
    assert (is_refused(node), await node.values()) == (False, [VALUE])
