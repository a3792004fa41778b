"""Lets compiled code return a coroutine that is not compiled."""

from collections.abc import Awaitable, Callable


async def as_coroutine[T](start: Callable[[], Awaitable[T]]) -> T:
    """Call `start` only when awaited. Unlike a future, the result suits `create_task` and belongs to no event loop."""
    return await start()
