"""After a crash at any call, with or without power, logs that were moving are whole, in one directory or the other."""

import os
from contextlib import suppress
from functools import partial
from random import Random

import pytest

from ottla.common.clock import Timers
from ottla.common.config.broker_config import BrokerConfig
from ottla.server.storage.logdir.directory import DirectoryError
from ottla.server.storage.manager import LogManager
from ottla.testing.clock import START_WALL_MS, ManualClock
from ottla.testing.faults import Faults, FaultyFileSystem, PowerCut
from ottla.testing.memory import MemoryFileSystem
from tests.server.storage import crashes
from tests.server.storage.crashes import CONFIGS, KEPT, Workload, at_sampled_cuts, check, open_manager, run_until_cut
from tests.server.storage.disks import FaultyDisk
from tests.server.storage.harness import ManualOffload, make_batch

pytestmark = pytest.mark.slow

STEPS = 60
DIRECTORIES = ("/data", "/more")


@pytest.fixture(autouse=True)
def two_directories(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setitem(crashes.PROPERTIES, "log.dirs", ",".join(DIRECTORIES))


class Moving(Workload):
    """The workload of all crashes, in which logs move now and then."""

    def _step(self, step: int) -> None:
        if self.rng.random() < 0.1:
            self.manager.directory_admin.move_to_directory(self.rng.choice(list(CONFIGS)), self.rng.choice(DIRECTORIES))
        if self.rng.random() < 0.3 and self.offload.work:
            self.offload.run_work()
        super()._step(step)


def crash(seed: int, steps: int, cut_at: int, *, is_power_cut: bool) -> None:
    """Run, crash at a call, restart and resume the moves, crash again, and check the logs."""
    clock = ManualClock(START_WALL_MS)
    rng = Random(seed * 1_000_003 + cut_at)
    memory = MemoryFileSystem(clock)
    acknowledged = run_until_cut(FaultyFileSystem(memory, Faults(rng, cut_at)), clock, seed, steps, Moving)
    left = memory.cut_power(rng) if is_power_cut else memory.kill()
    faulty = FaultyFileSystem(left, Faults(rng, rng.randrange(120)))
    try:
        offload = ManualOffload()
        manager = open_manager(faulty, clock, offload)
        resume_moves(manager, clock, offload)
    except PowerCut:
        pass
    left = left.cut_power(rng) if is_power_cut else left.kill()
    offload = ManualOffload()
    manager = open_manager(left, clock, offload)
    if rng.random() < 1 / 2:
        resume_moves(manager, clock, offload)
        names = [name for path in DIRECTORIES for name in left.list(path) if name.endswith("-future")]
        assert not names, "a move is unfinished"
    for partition, expected in acknowledged.items():
        check(manager, partition, expected)


def resume_moves(manager: LogManager, clock: ManualClock, offload: ManualOffload) -> None:
    timers = Timers()
    manager.start_maintenance(timers, BrokerConfig.from_properties(crashes.PROPERTIES))
    for _ in range(10):
        offload.run_all()
        clock.advance(0.1)
        timers.run_due(clock.monotonic())


@pytest.mark.parametrize("seed", range(6))
@pytest.mark.parametrize("is_power_cut", [False, True], ids=["killed", "power-cut"])
def test_moving_logs_survive(seed: int, is_power_cut: bool) -> None:
    at_sampled_cuts(partial(crash, is_power_cut=is_power_cut), seed, STEPS, Moving)


def kill_after_the_switch(clock: ManualClock) -> MemoryFileSystem:
    """Leave a durable log of three records, and its unsynced copy with a fourth."""
    files, offload = MemoryFileSystem(clock), ManualOffload()
    manager = open_manager(files, clock, offload)
    for _ in range(3):
        manager.begin_append(KEPT, make_batch(), leader_epoch=0)
    offload.run_all()
    original = f"{manager.directory_of(KEPT).path}/{KEPT}"
    (destination,) = (path for path in DIRECTORIES if not original.startswith(path))
    files = files.kill()
    open_manager(files, clock, ManualOffload())  # applies the journal, which must not repair the copy
    files.make_directory(future := f"{destination}/{KEPT}.{'0' * 32}-future")
    for name in files.list(original):
        data = files.read(f"{original}/{name}")
        files.write(f"{future}/{name}", data + (3).to_bytes(8) + make_batch()[8:] if name.endswith(".log") else data)
    return files.kill()


def find_future(files):
    return next(f"{path}/{name}" for path in DIRECTORIES for name in files.list(path) if name.endswith("-future"))


def test_a_copy_is_promoted_on_a_full_disk():
    clock = ManualClock(START_WALL_MS)
    files = FaultyDisk(kill_after_the_switch(clock))
    files.fill("write", "append", path=os.path.dirname(find_future(files)))
    assert open_manager(files, clock, ManualOffload()).offsets(KEPT).log_end_offset == 4


def test_the_original_stays_if_its_copy_cannot_be_written_again():
    """A full copy-on-write file system refuses that, so an earlier failed sync could go unnoticed."""
    clock = ManualClock(START_WALL_MS)
    files = FaultyDisk(kill_after_the_switch(clock))
    files.fill("pwrite", path=find_future(files))
    with pytest.raises(DirectoryError, match="No space left"):
        open_manager(files, clock, ManualOffload())
    assert any(files.exists(f"{path}/{KEPT}") for path in DIRECTORIES)


def test_foreign_entries_in_a_copy_are_not_touched():
    clock = ManualClock(START_WALL_MS)
    files = FaultyDisk(kill_after_the_switch(clock))
    files.make_directory(f"{find_future(files)}/@eaDir")
    assert open_manager(files, clock, ManualOffload()).offsets(KEPT).log_end_offset == 4


@pytest.mark.parametrize("has_failed_sync", [False, True])
def test_a_power_cut_in_the_recovery_of_an_unsynced_copy_loses_nothing(has_failed_sync):
    clock = ManualClock(START_WALL_MS)
    assert open_manager(kill_after_the_switch(clock), clock, ManualOffload()).offsets(KEPT).log_end_offset == 4
    for cut_at in range(80):
        files, rng = kill_after_the_switch(clock), Random(cut_at)
        if has_failed_sync:
            files.sync_fails = lambda path: True
            with pytest.raises(OSError):
                files.sync_file(f"{find_future(files)}/{0:020}.log")
            files = files.kill()
        with suppress(PowerCut):
            open_manager(FaultyFileSystem(files, Faults(rng, cut_at)), clock, ManualOffload())
        assert open_manager(files.cut_power(rng), clock, ManualOffload()).offsets(KEPT).log_end_offset >= 3, cut_at
