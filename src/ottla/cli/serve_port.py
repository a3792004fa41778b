"""A port that a child process serves for `ottla serve`."""

from __future__ import annotations

import asyncio
import logging
from abc import ABC, abstractmethod
from typing import Self

from ottla.cli.serve_listeners import OwnListeners
from ottla.health.health import Health
from ottla.server import Server, StartError
from ottla.web.link import Calls
from ottla.web.listening import CannotListen, listen
from ottla.web.supervisor import supervise


class ChildPort(ABC):
    """Runs the module `worker` while the context is active. Raises `ConfigError` or `StartError`."""

    def __init__(self, server: Server, flag: str, address: str, worker: str, log: logging.Logger) -> None:
        self._server = server
        self._listeners = OwnListeners(server)
        self._worker = worker
        self._log = log
        self.health = Health()
        """The failures of the process, which starts before the broker."""
        try:
            self._socket = listen(flag, address)
        except CannotListen as error:
            raise StartError(str(error)) from None
        self._target: asyncio.Future[object] = asyncio.get_running_loop().create_future()

    async def __aenter__(self) -> Self:
        calls: Calls = {"target": lambda: asyncio.shield(self._target), "certificate": self._listeners.certificate}
        calls = {**calls, **self._calls()}
        self._supervisor = asyncio.create_task(supervise(self._worker, self._socket, calls, self._log, self.health))
        await asyncio.sleep(0)  # spawn the process before recovery occupies the loop
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._supervisor.cancel()
        await asyncio.wait([self._supervisor])
        self._socket.close()

    @abstractmethod
    def _calls(self) -> Calls:
        """Return what the process may call, besides `target` and `certificate`."""

    @abstractmethod
    def announce(self) -> list[str]:
        """Tell the process that the broker has started, and return the lines for stdout."""
