"""What the blocking clients share. `blocking` derives a method from its asyncio form, so the two cannot differ."""

import asyncio
import inspect
from abc import ABC, abstractmethod
from collections.abc import Awaitable, Callable, Collection, Coroutine, Iterable, Iterator
from contextlib import AbstractAsyncContextManager, AsyncExitStack, suppress
from functools import partial, wraps
from types import TracebackType
from typing import Any, Concatenate, Final, NoReturn, Self, overload

from ottla.client.arguments.validation import hot_path
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.loop_thread import LoopThread

RELEASE_SECONDS: Final = 5.0
"""How long closing a dropped client may take. It may wait for a listener, which no thread is left to run."""

_log = client_logger(__name__)
_dropped: set[str] = set()
"""The kinds of client for which a missing `close` has been logged."""


async def opened[OpenedT: AbstractAsyncContextManager[Any]](
    make: type[OpenedT], *arguments: object, **options: object
) -> OpenedT:
    """Create and start an asyncio client on the loop."""
    made = make(*arguments, **options)
    await made.__aenter__()
    return made


async def _invoke[T](function: Callable[..., T], *arguments: object) -> T:
    return function(*arguments)


def within(loop: LoopThread, block: AbstractAsyncContextManager[None]) -> Iterator[None]:
    """Enter an asynchronous context on the loop, yield once, and exit it.

    After Ctrl-C this thread cannot tell whether the context was entered or exited, so a stack on the loop records that.
    """
    stack = AsyncExitStack()
    try:
        loop.run(stack.enter_async_context(block))
        yield
        loop.run(stack.aclose())
    except BaseException as error:
        loop.run(stack.__aexit__(type(error), error, error.__traceback__))
        raise


class Facade[TargetT]:
    """The blocking form of an object that lives on the background loop."""

    _loop: LoopThread
    _target: TargetT

    def _on_loop[T](self, function: Callable[..., T], *arguments: object) -> T:
        return function(*arguments) if self._loop.is_current else self._loop.run(_invoke(function, *arguments))


@overload
def blocking[**P, T](
    method: Callable[Concatenate[Any, P], Coroutine[Any, Any, T]],
) -> Callable[Concatenate[Any, P], T]: ...
@overload
def blocking[**P, T](method: Callable[Concatenate[Any, P], T]) -> Callable[Concatenate[Any, P], T]: ...
def blocking(method: Callable[..., Any]) -> Callable[..., Any]:
    """Return a method of a `Facade` that runs its target's `method` on the loop, with the same signature."""
    is_async = inspect.iscoroutinefunction(method)

    @hot_path  # the target checks the arguments
    @wraps(method)
    def call(self: Facade[Any], *arguments: object, **options: object) -> Any:
        options = {name: _evaluated(value) for name, value in options.items()}
        work = partial(getattr(self._target, method.__name__), *map(_evaluated, arguments), **options)
        return self._loop.run(work()) if is_async else self._on_loop(work)

    return call


def _evaluated(argument: object) -> object:
    """Turn an argument such as a generator into a list. Its code may block, so it must not run on the loop."""
    return list(argument) if isinstance(argument, Iterable) and not isinstance(argument, Collection) else argument


async def _close_dropped(name: str, target: Any, release: Callable[[Any], Awaitable[None]]) -> None:
    cluster = getattr(target, "_cluster", None)
    if cluster is not None and cluster.is_closed:
        return
    if cluster is not None and cluster.is_connected and name not in _dropped:
        _dropped.add(name)
        _log.warning("closing a dropped %s; use `with` or `close`, and share one client between requests", name)
    try:
        await release(target)
    except Exception as error:
        _log.warning("closing a dropped %s: %s", name, error)


class Client[TargetT](Facade[TargetT], ABC):
    """A client that is closed at the end of a `with` block, or in the background if it is dropped while open."""

    @abstractmethod
    def close(self) -> None:
        """Close the client. In a forked child this does nothing, since the connections belong to the parent."""

    def __del__(self) -> None:
        if (target := vars(self).get("_target")) is not None:
            self._loop.start(partial(_close_dropped, type(self).__name__, target, self._release))

    @staticmethod
    async def _release(target: Any) -> None:
        """Close a dropped client as if an exception had left its `with` block, so no unfinished work is committed."""
        with suppress(TimeoutError):
            async with asyncio.timeout(RELEASE_SECONDS):
                await target.__aexit__(RuntimeError, RuntimeError("the client was dropped"), None)

    def __reduce__(self) -> NoReturn:
        raise TypeError("a client cannot be pickled; pass its address and create a client in each process")

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, traceback: TracebackType | None
    ) -> None:
        self.close()
