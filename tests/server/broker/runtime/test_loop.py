"""The bridge to the event loop: timers know how late they are."""

import asyncio
import time

from ottla.common.clock import SystemClock
from ottla.server.broker.runtime.loop import LoopTimers


def test_timer_callbacks_see_the_lag_of_the_loop() -> None:
    lags: list[float] = []
    delays: list[float] = []

    async def run() -> None:
        clock = SystemClock()
        timers = LoopTimers(asyncio.get_running_loop(), clock)
        done = asyncio.Event()

        def due() -> None:
            lags.append(timers.lag_seconds)
            delays.append(clock.monotonic() - deadline)
            done.set()

        for held_up_seconds in (0.0, 0.3):
            done.clear()
            deadline = clock.monotonic() + 0.02
            timers.call_at(deadline, due)
            await asyncio.sleep(0)
            hold_up(held_up_seconds)
            await done.wait()
        timers.close()

    asyncio.run(run())

    assert lags[0] < delays[0] + 0.001
    assert 0.2 < lags[1] < delays[1] + 0.001


def test_a_callback_that_raises_stops_no_other_timer() -> None:
    async def run() -> None:
        loop = asyncio.get_running_loop()
        faults: list[str] = []
        loop.set_exception_handler(lambda _, context: faults.append(str(context["exception"])))
        clock = SystemClock()
        timers = LoopTimers(loop, clock)
        done = asyncio.Event()

        def fail() -> None:
            raise RuntimeError("a fault")

        timers.call_at(clock.monotonic(), fail)
        timers.call_at(clock.monotonic() + 0.005, done.set)
        await asyncio.wait_for(done.wait(), 10)
        timers.close()
        assert faults == ["a fault"]

    asyncio.run(run())


def hold_up(seconds: float) -> None:
    """Keep the loop from running, as a long computation does."""
    end = time.monotonic() + seconds
    while time.monotonic() < end:
        pass
