"""Lets compiled code return a coroutine that is not compiled."""

from collections.abc import Awaitable, Callable
from typing import TypeVar

T = TypeVar("T")


async def as_coroutine(start: Callable[[], Awaitable[T]]) -> T:
    """Call `start` only when awaited. Unlike a future, the result suits `create_task` and belongs to no event loop."""
    return await start()
