"""A backup of a running broker: what waits for it, what ends it, and what an interruption leaves."""

import asyncio
import errno
from contextlib import closing
from itertools import islice

import pytest

from ottla.errors import KafkaStorageError
from ottla.model import TopicPartition
from ottla.server.storage.backup import files, messages, responder
from ottla.server.storage.backup.files import BackupError
from ottla.server.storage.backup.manifest import read_manifest
from ottla.server.storage.backup.request import HoldRequest
from ottla.server.storage.backup.restore import verify
from ottla.server.storage.backup.state import RETENTION_FILE, CopyState, check_usable, read_state
from ottla.server.storage.logdir.directory import DirectoryError
from tests.simulation.backups import BACKUP, Backup, CommandFiles, look_for_requests, new_disk, restore_to
from tests.simulation.disk import REPORTED_FREE_BYTES
from tests.simulation.scripted import simulated
from tests.simulation.size_cap import expose_to_cap, set_cap, total_bytes

BUSY = {
    "log.retention.check.interval.ms": 1_000,
    "log.cleaner.backoff.ms": 1_000,
    "log.initial.task.delay.ms": 0,
    "log.segment.delete.delay.ms": 0,
    "log.roll.ms": 1,
    "ottla.jafka.file.size": 40,
}
JAFKA = {"ottla.format": "jafka"}


async def fill(client, name="t", settings=None, count=4):
    (partition,) = (await client.must(client.create, name, 1, settings or {})).partitions
    for _ in range(count):
        await client.check_writes([partition])
        await asyncio.sleep(0.01)
    return partition


async def paused(world, seconds=30):
    """Start a backup that stands still for a while after its cut. Returns it and its task."""
    backup = Backup(world, seconds)
    task = asyncio.create_task(backup.run())
    while not backup.has_cut:
        await asyncio.sleep(0.01)
    await asyncio.sleep(0.5)
    backup.seconds_per_step = 0.001
    return backup, task


def segments(world, name="t-0"):
    return {path for path in world.machine.disk.contents() if f"/{name}/" in path and path.endswith((".log", ".jafka"))}


@pytest.mark.slow
@pytest.mark.parametrize("settings", [{}, JAFKA], ids=["kafka", "jafka"])
@simulated(BUSY)
async def test_retention_waits_for_a_backup(world, client, settings):
    await fill(client, settings={"retention.ms": 10_000, **settings})
    before = segments(world)
    backup, task = await paused(world)
    await asyncio.sleep(25)
    assert segments(world) == before
    await task
    await asyncio.sleep(0.5)
    assert min(before) not in segments(world)
    backup.audit()


@simulated(BUSY)
async def test_compaction_waits_for_a_backup(world, client):
    partition = await fill(client, settings={"cleanup.policy": "compact"}, count=0)

    async def overwrite():
        for _ in range(4):
            await client.must(client.produce, partition, [partition.new_write(world.loop.wall_ms(), b"key", None)])
            await asyncio.sleep(0.01)

    await overwrite()
    backup, task = await paused(world)
    before = segments(world)
    await overwrite()
    await asyncio.sleep(25)
    assert before < segments(world)
    await task
    await asyncio.sleep(25)
    assert len(await client.read_all(partition)) == 2
    backup.audit()


@simulated(
    {
        **BUSY,
        "metadata.log.segment.ms": 1,
        "metadata.max.retention.ms": 1,
        "metadata.log.max.snapshot.interval.ms": 1_000,
    }
)
async def test_old_metadata_stays_during_a_backup(world, client):
    await fill(client)
    backup, task = await paused(world)
    before = segments(world, "__cluster_metadata-0")
    for name in "abcd":
        await fill(client, name, count=0)
        await asyncio.sleep(2)
    await task
    await asyncio.sleep(1)
    assert not before & segments(world, "__cluster_metadata-0")
    backup.audit()


@pytest.mark.slow
@pytest.mark.parametrize("count", [0, 1, 8], ids=["deleted", "shorter", "longer"])
@simulated(BUSY)
async def test_a_topic_that_is_deleted_and_recreated_meanwhile_is_copied_as_it_was(world, client, count):
    partition = await fill(client)
    backup, task = await paused(world)
    await client.must(client.delete, partition.topic)
    if count:
        await fill(client, count=count)
    await task
    backup.audit()
    await asyncio.sleep(5)
    assert not [path for path in world.machine.disk.contents() if "-delete/" in path]


@simulated(BUSY)
async def test_a_log_without_a_topic_may_be_replaced_meanwhile(world, client):
    await world.machine.stop()
    world.machine.disk.make_directory("/data/t-0")
    world.machine.disk.write("/data/t-0/partition.metadata", b"version: 0\ntopic_id: " + b"B" * 21 + b"A")
    await world.machine.start()
    backup, task = await paused(world)
    await fill(client)
    await task
    assert not [path for path in backup.files.backup_disk.contents() if "/t-0/" in path]


@simulated({**BUSY, "log.dirs": "/data,/more"})
async def test_a_topic_in_jafkas_format_cannot_begin_a_move_before_its_first_record(world, client):
    """The move would copy none of the records that arrive while it waits, and then delete them."""
    await asyncio.sleep(0.5)  # between two runs of retention, which would create its files
    partition = await fill(client, settings=JAFKA, count=0)
    assert not segments(world)
    with pytest.raises(KafkaStorageError):
        await client.move(partition, "/more")


@simulated({**BUSY, "log.dirs": "/data,/more"})
async def test_a_move_completes_after_the_backup(world, client):
    partition = await fill(client)
    backup, task = await paused(world)
    await client.must(client.move, partition, "/more")
    await asyncio.sleep(25)
    assert all(path.startswith("/data/") for path in segments(world))
    await task
    await asyncio.sleep(5)
    assert {path[:5] for path in segments(world)} == {"/more"}
    backup.audit()


@simulated(BUSY)
async def test_a_log_that_is_first_opened_during_the_backup_ends_where_it_did_at_the_cut(world, client):
    partition = await fill(client, settings={"segment.ms": 10**9, "retention.ms": -1})
    await world.machine.stop()
    await world.machine.start()
    backup, task = await paused(world)
    assert ("t", 0) not in world.machine.logs.loader.opened
    await client.check_writes([partition])
    await task
    backup.audit()


@simulated(BUSY)
async def test_an_unopened_log_with_an_unfinished_swap_is_not_copied_without_that_segment(world, client):
    """A swap that failed with an I/O error stays until the log is opened again, even after a clean shutdown."""
    partition = await fill(client, settings={"retention.ms": -1})
    await world.machine.stop()
    world.machine.disk.rename(first := min(segments(world)), f"{first}.swap")
    await world.machine.start()
    await (backup := Backup(world)).run()
    assert "unfinished compaction" in backup.writer.manifest.omitted["t-0"]
    assert not backup.writer.is_whole
    await client.read_all(partition)
    await (backup := Backup(world)).run()
    backup.audit()


async def check_abandoned(world, task, reason):
    look_for_requests(world.machine)
    await asyncio.sleep(1)
    assert not world.machine.logs.hold.is_active
    with pytest.raises(BackupError, match=reason):
        await task
    await (again := Backup(world)).run()
    again.audit()


@simulated(BUSY)
async def test_a_command_that_stands_still_loses_its_hold(world, client):
    await fill(client, settings={"retention.ms": 10_000})
    before = segments(world)
    _, task = await paused(world, 600)
    await asyncio.sleep(responder.STALL_SECONDS + 2)
    assert not before & segments(world)
    await check_abandoned(world, task, "made no progress for 60 s")


@simulated(BUSY)
async def test_a_hold_that_ends_after_the_last_file_fails_the_backup(world, client):
    """A copy that takes less than a second never looks for an answer."""
    await fill(client)
    backup = Backup(world)
    task = asyncio.create_task(backup.run())
    while not backup.has_cut:
        await asyncio.sleep(0.001)
    world.machine.logs.hold.end("of the test")
    with pytest.raises(BackupError, match="because of the test"):
        await task


@simulated(BUSY)
async def test_a_backup_begins_only_when_the_files_have_settled(world, client):
    await fill(client)
    log = world.machine.logs.log(TopicPartition("t", 0))
    log.swapped = range(1)
    with pytest.raises(BackupError, match="still renaming the files of t-0"):
        await Backup(world).run()
    log.end_swap()


@simulated(BUSY)
async def test_the_cut_of_an_earlier_command_is_not_used(world, client):
    await fill(client)
    stale = messages.Answer("another token", "run", messages.Cut({}, {}, 0), None)
    world.machine.disk.write(f"/data/{messages.ANSWER_FILE}", stale.encode())
    with closing(HoldRequest(Backup(world).files, world.loop, "/data")) as request:
        pauses = list(islice(request.begin(), 3))  # the broker does not run meanwhile
    assert len(pauses) == 3


@simulated({"log.retention.ms": -1})
async def test_a_running_brokers_retention_is_in_its_backup(world, client):
    await (backup := Backup(world)).run()
    assert b"log.retention.ms=-1\n" in backup.files.backup_disk.read(f"{BACKUP}/{RETENTION_FILE}")


@simulated()
async def test_the_active_segment_is_copied_because_it_still_grows(world, client):
    await fill(client, count=1)
    await (backup := Backup(world)).run()
    assert backup.writer.is_whole and not backup.writer.shared_bytes


@simulated(BUSY)
async def test_a_segment_that_is_truncated_after_the_cut_is_named(world, client):
    await fill(client)
    backup, task = await paused(world)
    disk, first = world.machine.disk, min(segments(world))
    whole = disk.read(first)
    disk.write(first, whole[:10])
    await task
    disk.write(first, whole)  # the simulation ends with a check that no file is lost
    assert "it has only 10 bytes" in backup.writer.manifest.omitted[first.removeprefix("/data/")]


@pytest.mark.parametrize(("suffix", "is_needed"), [(".snapshot", False), (".txnindex", True)])
@simulated(BUSY)
async def test_a_file_that_vanishes_after_its_listing_is_named_unless_it_is_a_producer_snapshot(
    world, client, monkeypatch, suffix, is_needed
):
    await fill(client)
    backup, vanished = Backup(world), f"{0:020}{suffix}"
    listed = backup.files.list
    monkeypatch.setattr(backup.files, "list", lambda path: listed(path) + [vanished] * (path == "/data/t-0"))
    await backup.run()
    assert list(backup.writer.manifest.omitted) == [f"t-0/{vanished}"] * is_needed


@simulated()
async def test_a_partition_that_has_no_directory_yet_is_backed_up_as_an_empty_log(world, client):
    def fail(operation, path):
        if (operation, path) == ("make_directory", "/data/t-1"):
            raise OSError(errno.ENOSPC, "No space left on device", path)

    world.device.on_operation = fail
    await client.create("t", 2, {})
    await (backup := Backup(world)).run()
    assert not world.machine.disk.exists("/data/t-1")
    assert not backup.writer.manifest.omitted
    assert backup.files.backup_disk.list(f"{BACKUP}/t-1") == ["partition.metadata"]


@simulated({"log.dirs": "/data,/more"})
async def test_a_running_broker_is_backed_up_only_with_all_its_directories(world, client):
    with pytest.MonkeyPatch.context() as patch:
        patch.setitem(world.settings, "log.dirs", "/data")
        backup = Backup(world)
    with pytest.raises(BackupError, match="list each once"):
        await backup.run()


@pytest.mark.slow
@simulated(BUSY)
async def test_a_slow_command_keeps_its_hold(world, client):
    await fill(client)
    began = world.loop.now
    await (backup := Backup(world, 10)).run()
    assert world.loop.now - began > 2 * responder.STALL_SECONDS
    backup.audit()


@simulated(BUSY)
async def test_the_hold_ends_with_a_killed_command(world, client):
    await fill(client)
    backup, task = await paused(world)
    backup.files.is_dead = True
    task.cancel()
    await asyncio.sleep(1)
    assert not world.machine.logs.hold.is_active
    assert not [path for path in world.machine.disk.contents() if path.endswith(("-request", "-answer"))]
    with pytest.raises(BackupError, match="is an incomplete backup"):
        read_manifest(backup.files.backup_disk, BACKUP)


@simulated(BUSY)
async def test_a_second_backup_is_refused_and_does_not_disturb_the_first(world, client):
    await fill(client)
    backup, task = await paused(world)
    with pytest.raises(BackupError, match="another backup of /data is running"):
        await Backup(world).run()
    await task
    backup.audit()


@pytest.mark.parametrize("restarts", [False, True])
@simulated(BUSY)
async def test_a_backup_fails_if_the_broker_stops(world, client, restarts):
    await fill(client)
    _, task = await paused(world)
    await world.machine.stop()
    if restarts:
        await world.machine.start()
        world.machine.disk.lock(f"/data/{messages.LOCK_FILE}")  # the command's, which this disk forgot at the stop
    with pytest.raises(BackupError, match="was restarted" if restarts else "stopped during the backup"):
        await task


@simulated(BUSY)
async def test_the_size_cap_waits_for_a_backup_until_it_is_exceeded_by_a_tenth(world, client):
    partition = await fill(client, count=30)
    before = segments(world)
    _, task = await paused(world)
    expose_to_cap(world)
    await client.must(set_cap, client, total_bytes(world) - 1)
    await asyncio.sleep(5)
    assert before <= segments(world)
    await client.check_writes([partition] * 10)
    await asyncio.sleep(5)
    assert min(before) not in segments(world)
    await check_abandoned(world, task, "ottla.log.max.total.bytes is")


@simulated(BUSY)
async def test_a_disk_that_fills_up_gets_its_expired_segments_back(world, client):
    await fill(client, settings={"retention.ms": 10_000})
    before = segments(world)
    _, task = await paused(world)
    world.device.capacity_bytes = world.machine.disk.used_bytes() + 800
    await asyncio.sleep(15)
    assert not before & segments(world)
    world.device.heal()
    await check_abandoned(world, task, "/data is nearly full")


@simulated(BUSY)
async def test_a_broker_that_has_no_room_for_its_answer_is_not_just_taken_for_another_program(world, client):
    """The command runs as root, which may still write to the file system's reserve."""
    await fill(client)
    world.device.capacity_bytes = world.machine.disk.used_bytes()
    with pytest.raises(BackupError, match=r"has not answered.*its disk may be full"):
        await Backup(world).run()
    assert not world.machine.logs.hold.is_active
    world.device.heal()


@simulated(BUSY)
async def test_a_trim_in_jafkas_format_cannot_wait(world, client):
    partition = await fill(client, settings=JAFKA)
    _, task = await paused(world)
    await client.must(client.trim, partition, partition.end_offset)
    await check_abandoned(world, task, "in t-0, records in Jafka's format were deleted")


@pytest.mark.parametrize("work", ["retention", "retention in Jafka's format", "compaction", "move"])
@simulated({**BUSY, "log.dirs": "/data,/more"})
async def test_work_that_does_not_ask_the_hold_fails_the_backup_instead_of_damaging_it(world, client, work):
    settings = {"retention.ms": 10_000, **(JAFKA if "Jafka" in work else {})} if "retention" in work else {}
    partition = await fill(client, settings={"cleanup.policy": "compact"} if work == "compaction" else settings)
    _, task = await paused(world)
    with pytest.MonkeyPatch.context() as patch:
        patch.setattr(world.machine.logs.hold, "defers", lambda _: False)
        if work == "move":
            await client.must(client.move, partition, "/more")
        await client.check_writes([partition] * 4)
        await asyncio.sleep(25)
    await check_abandoned(world, task, "in t-0, segments")


@simulated(BUSY)
async def test_a_backup_does_not_fill_its_volume(world, client):
    await fill(client)
    backup = Backup(world)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(BackupError, match="would nearly fill it"):
        patch.setattr(files, "CHUNK_BYTES", 16)
        patch.setattr(responder, "MIN_FREE_BYTES", REPORTED_FREE_BYTES - 100)
        await backup.run()
    assert list(backup.files.backup_disk.contents()) == [f"{BACKUP}/ottla-backup-state"]


def record_power_cuts(disk, rng):
    """Return a list that receives what cuts before each operation would leave."""
    disks = []
    disk.device.on_operation = lambda *_: disks.extend(
        [
            disk.lose_unsynced(),
            disk.lose_unsynced(slice(None)),
            disk.lose_unsynced(slice(-1, None)),
            disk.tear_unsynced(rng),
        ]
    )
    return disks


def is_refused(disk, paths):
    try:
        check_usable(disk, paths, is_read_only=True)
    except DirectoryError:
        return True
    return not any(disk.exists(f"{path}/meta.properties") for path in paths)


@pytest.mark.parametrize("paths", [["/data"], ["/data", "/more"]], ids=len)
def test_a_power_cut_leaves_a_copy_that_is_refused_or_complete(paths):
    @simulated({"log.dirs": ",".join(paths)})
    async def run(world, client):
        await fill(client, count=1)
        backup, target = Backup(world), new_disk(world.loop)
        backups, restores = (record_power_cuts(one, world.random) for one in (backup.files.backup_disk, target))
        await backup.run()
        backup.files.backup_disk.device.on_operation = lambda *_: None
        restore_to(world, backup.files.backup_disk, target)
        target.device.on_operation = lambda *_: None
        for disk in backups:
            if read_state(disk, BACKUP) == CopyState.BACKUP or not is_refused(disk, [BACKUP]):
                verify(CommandFiles(disk, None), BACKUP, read_manifest(disk, BACKUP), lambda _: None)
            for number in range(len(paths)) if len(paths) > 1 else ():  # a broker could be started on these alone
                assert not disk.exists(f"{BACKUP}/{number}/meta.properties") or read_state(disk, f"{BACKUP}/{number}")
        for disk in restores:
            assert is_refused(disk, paths) or disk.contents() == target.contents()
        assert min(len(backups), len(restores)) > 100

    run()
