"""Timeouts behave as in Python 3.11.3 and later, on every supported version."""

import asyncio
from contextlib import suppress

import pytest

from ottla.system.timeouts import timeout_after, timeout_at

pytestmark = pytest.mark.parametrize("cancellations", [0, 1, 2])


def run_as_cleanup(cleanup, cancellations):
    async def main():
        for _ in range(cancellations):
            asyncio.current_task().cancel()
            with suppress(asyncio.CancelledError):
                await asyncio.Future()
        return await cleanup()

    return asyncio.run(main())


@pytest.mark.parametrize("timeout", [timeout_after, timeout_at])
def test_an_expiry_raises_timeout_error_and_keeps_the_earlier_cancellations(timeout, cancellations):
    async def cleanup():
        with pytest.raises(TimeoutError):
            async with timeout(0):
                await asyncio.Future()
        return asyncio.current_task().cancelling()

    assert run_as_cleanup(cleanup, cancellations) == cancellations


@pytest.mark.parametrize("seconds", [None, 0])
def test_a_further_cancellation_is_raised_even_if_the_timeout_expires_with_it(seconds, cancellations):
    async def cleanup():
        async with timeout_after(seconds):
            asyncio.current_task().cancel()
            await asyncio.Future()

    with pytest.raises(asyncio.CancelledError):
        run_as_cleanup(cleanup, cancellations)


def test_of_two_timeouts_that_expire_together_the_outer_one_raises(cancellations):
    async def cleanup():
        async with timeout_after(0):
            with suppress(TimeoutError):
                async with timeout_after(0):
                    await asyncio.Future()

    with pytest.raises(TimeoutError):
        run_as_cleanup(cleanup, cancellations)
