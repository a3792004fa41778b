"""Fsyncs of the kernel's own: they end on the loop, each for itself, and what is refused is left to others."""

import asyncio
import errno
import os
import resource
import selectors
import signal
import subprocess
import sys
import threading
from collections.abc import Awaitable, Callable, Iterator
from functools import partial
from importlib import import_module
from pathlib import Path
from types import SimpleNamespace
from typing import Any
from unittest.mock import Mock

import pytest

from ottla.server.broker.runtime.async_fsync import QUEUE_DEPTH, AsyncFsync
from ottla.server.broker.runtime.loop import SYNCED_BY_THREADS, LoopOffload
from tests.support.polling import until

pytestmark = pytest.mark.skipif(sys.platform != "linux", reason="the kernel of Linux is asked")


class Opened:
    """A file that notes when it was synced by a thread."""

    def __init__(self, descriptor: int) -> None:
        self.sync_descriptor = descriptor
        self.synced = 0

    def sync(self) -> None:
        self.synced += 1
        os.fdatasync(self.sync_descriptor)


class SyncResults:
    """The result of each file's sync, in order of completion."""

    def __init__(self) -> None:
        self.errors: dict[int, BaseException | None] = {}
        self._changed = asyncio.Event()

    def note(self, number: int) -> Callable[[BaseException | None], None]:
        def done(error: BaseException | None) -> None:
            assert number not in self.errors
            self.errors[number] = error
            self._changed.set()

        return done

    async def wait(self, count: int) -> None:
        async with asyncio.timeout(30):
            while len(self.errors) < count:
                await self._changed.wait()
                self._changed.clear()


@pytest.fixture
def files(tmp_path: Path) -> Iterator[list[Opened]]:
    opened = [Opened(os.open(tmp_path / str(number), os.O_WRONLY | os.O_CREAT)) for number in range(3)]
    for file in opened:
        os.write(file.sync_descriptor, b"data")
    yield opened
    for file in opened:
        os.close(file.sync_descriptor)


@pytest.fixture
def pipe() -> Iterator[Opened]:
    """Something open that cannot be synced."""
    reader, writer = os.pipe()
    yield Opened(writer)
    os.close(reader)
    os.close(writer)


def run_with_offload(scenario: Callable[[LoopOffload], Awaitable[None]]) -> None:
    async def run() -> None:
        offload = LoopOffload(asyncio.get_running_loop())
        await scenario(offload)
        offload.close()

    asyncio.run(run())


async def sync_by_threads(offload: LoopOffload, file: Opened) -> None:
    """Have as many files synced as threads do before the kernel is asked."""
    ends = SyncResults()
    offload.sync([(file, ends.note(number)) for number in range(SYNCED_BY_THREADS)])
    await ends.wait(SYNCED_BY_THREADS)
    assert file.synced == SYNCED_BY_THREADS
    await until(lambda: offload._kernel.is_open)
    file.synced = 0


def test_the_kernel_syncs_all_submitted_files(files: list[Opened]) -> None:
    async def run() -> None:
        syncs = AsyncFsync(asyncio.get_running_loop())
        ends = SyncResults()
        assert syncs.open()
        assert syncs.begin([(file, ends.note(number)) for number, file in enumerate(files)]) == 3
        assert not ends.errors
        await ends.wait(3)
        assert set(ends.errors.values()) == {None}
        syncs.close()

    asyncio.run(run())
    assert not any(file.synced for file in files)


def test_a_callback_does_not_wait_for_another_iteration(files: list[Opened]) -> None:
    loop, errors = Mock(), []
    syncs = AsyncFsync(loop)
    assert syncs.open()
    descriptor, on_readable = loop.add_reader.call_args.args
    syncs.begin([(files[0], errors.append)])
    with selectors.DefaultSelector() as selector:
        selector.register(descriptor, selectors.EVENT_READ)
        assert selector.select(30)
    on_readable()
    syncs.close()
    assert errors == [None]


def test_a_callback_that_raises_does_not_strand_the_others(files: list[Opened]) -> None:
    async def run() -> list[str]:
        loop, reported, ends = asyncio.get_running_loop(), [], SyncResults()
        loop.set_exception_handler(lambda _, context: reported.append(type(context["exception"]).__name__))
        syncs = AsyncFsync(loop)
        assert syncs.open()

        def fail(number: int, error: BaseException | None) -> None:
            ends.note(number)(error)
            raise LookupError

        syncs.begin([(file, partial(fail, number)) for number, file in enumerate(files)])
        syncs.close()
        await ends.wait(3)
        return reported

    assert asyncio.run(run()) == ["LookupError"] * 3


def test_a_failure_that_the_kernel_reports_reaches_the_caller_with_its_errno(files: list[Opened]) -> None:
    """An fsync fails only on a broken device. A write past the size limit is accepted too, and fails afterwards."""
    caio = import_module("caio.linux_aio")
    operations = SimpleNamespace(fdsync=lambda descriptor: caio.Operation.write(b"x", descriptor, 1 << 41))
    module = SimpleNamespace(Context=caio.Context, Operation=operations)

    async def run() -> BaseException | None:
        syncs, ends = AsyncFsync(asyncio.get_running_loop(), lambda name: module), SyncResults()
        limits = resource.getrlimit(resource.RLIMIT_FSIZE)
        assert syncs.open()
        resource.setrlimit(resource.RLIMIT_FSIZE, (1 << 40, limits[1]))
        try:
            assert syncs.begin([(files[0], ends.note(0))]) == 1
            await ends.wait(1)
        finally:
            resource.setrlimit(resource.RLIMIT_FSIZE, limits)
            syncs.close()
        return ends.errors[0]

    error = asyncio.run(run())
    assert isinstance(error, OSError)
    assert error.errno == errno.EFBIG


def test_threads_sync_the_first_files_and_the_kernel_the_others(files: list[Opened]) -> None:
    async def run(offload: LoopOffload) -> None:
        await sync_by_threads(offload, files[0])
        ends = SyncResults()
        offload.sync([(file, ends.note(number)) for number, file in enumerate(files)])
        await ends.wait(3)
        assert set(ends.errors.values()) == {None}

    run_with_offload(run)
    assert not any(file.synced for file in files)


def test_the_loop_does_not_wait_for_the_import_of_the_library(files: list[Opened]) -> None:
    may_import = threading.Event()

    def load(name: str) -> Any:
        assert may_import.wait(30)
        return import_module(name)

    async def run(offload: LoopOffload) -> None:
        offload._kernel = AsyncFsync(asyncio.get_running_loop(), load)
        ends = SyncResults()
        for number in range(SYNCED_BY_THREADS + 2):
            offload.sync([(files[0], ends.note(number))])
            await ends.wait(number + 1)
        may_import.set()
        await until(lambda: offload._kernel.is_open)

    run_with_offload(run)


@pytest.mark.slow
def test_a_signal_does_not_interrupt_the_wait_for_running_syncs() -> None:
    """A real fsync would end too soon, so the test waits a second for a completion that never comes."""
    syncs, received = AsyncFsync(Mock()), []
    assert syncs.open()
    before = signal.signal(signal.SIGUSR1, lambda number, _: received.append(number))
    try:
        with subprocess.Popen(["sh", "-c", f"sleep 0.2; kill -USR1 {os.getpid()}"]):
            assert syncs._process_completions(least=1, timeout_seconds=1) == 0
    finally:
        signal.signal(signal.SIGUSR1, before)
    assert received


def test_files_that_the_kernel_refuses_are_synced_by_threads(files: list[Opened], pipe: Opened) -> None:
    async def run(offload: LoopOffload) -> None:
        await sync_by_threads(offload, files[0])
        ends = SyncResults()
        offload.sync([(file, ends.note(number)) for number, file in enumerate([pipe, *files])])
        await ends.wait(4)
        error = ends.errors.pop(0)
        assert isinstance(error, OSError)
        assert error.errno == errno.EINVAL
        assert set(ends.errors.values()) == {None}

    run_with_offload(run)
    assert pipe.synced


def test_a_file_without_a_sync_descriptor_is_not_submitted(files: list[Opened]) -> None:
    async def run() -> None:
        syncs = AsyncFsync(asyncio.get_running_loop())
        ends = SyncResults()
        own = files[1].sync_descriptor
        files[1].sync_descriptor = -1
        assert syncs.open()
        assert syncs.begin([(file, ends.note(number)) for number, file in enumerate(files)]) == 1
        syncs.close()
        await ends.wait(1)
        files[1].sync_descriptor = own

    asyncio.run(run())


def test_syncs_beyond_the_queue_depth_are_not_submitted(files: list[Opened]) -> None:
    async def run() -> None:
        syncs = AsyncFsync(asyncio.get_running_loop())
        ends = SyncResults()
        assert syncs.open()
        assert syncs.begin([(files[0], ends.note(number)) for number in range(QUEUE_DEPTH + 5)]) == QUEUE_DEPTH
        syncs.close()
        await ends.wait(QUEUE_DEPTH)

    asyncio.run(run())


def test_missing_kernel_support_is_probed_only_once(files: list[Opened]) -> None:
    imported: list[str] = []

    def load(name: str) -> Any:
        imported.append(name)
        raise ImportError(f"{name} is not for this kernel")

    async def run() -> None:
        syncs = AsyncFsync(asyncio.get_running_loop(), load)
        assert not syncs.open()
        assert not syncs.open()
        assert not syncs.is_open
        syncs.close()

    asyncio.run(run())
    assert imported == ["caio.linux_aio"]


def test_closing_waits_for_running_syncs(files: list[Opened]) -> None:
    ends: list[BaseException | None] = []

    async def run(offload: LoopOffload) -> None:
        await sync_by_threads(offload, files[0])
        offload.sync([(file, ends.append) for file in files])

    async def stop() -> None:
        offload = LoopOffload(asyncio.get_running_loop())
        await run(offload)
        offload.close()
        offload.sync([(files[0], ends.append)])
        await asyncio.sleep(0)

    asyncio.run(stop())
    assert ends == [None] * 3


def test_the_queue_is_created_after_a_lack_of_descriptors_has_ended() -> None:
    async def scenario() -> None:
        kernel, limits = AsyncFsync(asyncio.get_running_loop()), resource.getrlimit(resource.RLIMIT_NOFILE)
        resource.setrlimit(resource.RLIMIT_NOFILE, (0, limits[1]))
        try:
            assert not kernel.open()
        finally:
            resource.setrlimit(resource.RLIMIT_NOFILE, limits)
        assert kernel.open()
        kernel.close()

    asyncio.run(scenario())
