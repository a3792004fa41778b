"""Work that hangs on a thread is noticed, and does not keep other work from getting one."""

import asyncio
import sys
import threading

import pytest

from ottla.common.health.waits import AWAITED_SECONDS, BACKGROUND_SECONDS, AwaitedWork
from ottla.server.broker.runtime import threads
from ottla.server.broker.runtime.loop import LoopOffload
from tests.support.polling import until


def run(scenario):
    async def main():
        offload, released = LoopOffload(asyncio.get_running_loop()), threading.Event()
        try:
            await scenario(offload, released)
        finally:
            released.set()
            offload.close()

    asyncio.run(main())


def overdue_after(waits, seconds):
    for _ in range(seconds + 2):
        waits.tick()
    return [(wait.what, wait.is_awaited) for wait in waits.overdue()]


def test_jobs_that_hang_do_not_occupy_all_threads(monkeypatch):
    monkeypatch.setattr(threads, "STUCK_SECONDS", 0.01)

    async def scenario(offload, released):
        ended = []
        for _ in range(5 * threads.THREADS):
            offload.submit(released.wait, ended.append)
        for count in (1, 2):
            offload.submit(lambda: None, ended.append)
            await until(lambda count=count: len(ended) == count)

    run(scenario)


def test_repeated_reads_of_a_hung_disk_leave_threads_for_other_work(monkeypatch):
    monkeypatch.setattr(threads, "STUCK_SECONDS", 0.01)
    monkeypatch.setattr(threads, "MAX_THREADS", 12)
    monkeypatch.setattr(threads, "MAX_JOBS_OF_KIND", 10)

    async def scenario(offload, released):
        ended = []
        for _ in range(30):
            offload.submit(AwaitedWork("a read in /hung", released.wait), ended.append)
        offload.submit(AwaitedWork("a read in /healthy", lambda: None), ended.append)
        await until(lambda: ended)
        released.set()
        await until(lambda: len(ended) == 31)
        offload.submit(AwaitedWork("a read in /hung", released.wait), ended.append)
        await until(lambda: len(ended) == 32)

    run(scenario)


def test_a_burst_of_jobs_shares_a_few_threads_and_close_runs_the_rest(monkeypatch):
    monkeypatch.setattr(threads, "STUCK_SECONDS", 1000)
    started = []

    async def scenario(offload, released):
        for _ in range(100):
            offload.submit(lambda: (started.append(None), released.wait()), lambda _: None)
        await until(lambda: len(started) >= threads.THREADS)
        assert len(started) == threads.THREADS

    run(scenario)
    assert len(started) == 100


def test_work_that_clients_wait_for_is_tracked_until_its_callback():
    async def scenario(offload, released):
        ended = []
        offload.submit(AwaitedWork("a read from disk", released.wait), ended.append)
        assert overdue_after(offload.waits, AWAITED_SECONDS) == [("a read from disk", True)]
        released.set()
        await until(lambda: ended)
        assert offload.waits.overdue() == []

    run(scenario)


def test_any_other_work_is_tracked_under_its_name():
    async def scenario(offload, released):
        offload.submit(released.wait, lambda _: None)
        await until(
            lambda: overdue_after(offload.waits, BACKGROUND_SECONDS) == [("background work (Event.wait)", False)]
        )

    run(scenario)


@pytest.mark.skipif(sys.platform != "linux", reason="needs the CPU time of another thread")
def test_background_work_whose_system_calls_return_is_never_overdue():
    steps, stepped = threading.Semaphore(0), threading.Semaphore(0)

    def delete_many_files():
        for _ in range(2 * BACKGROUND_SECONDS):
            stepped.release()
            steps.acquire()

    async def scenario(offload, _):
        offload.submit(delete_many_files, lambda _: None)
        overdue = []
        for _ in range(2 * BACKGROUND_SECONDS):
            stepped.acquire()
            offload.waits.tick()
            overdue += offload.waits.overdue()
            steps.release()
        assert not overdue

    run(scenario)
