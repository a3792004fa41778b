"""A port that a child process serves for `ottla serve`."""

import asyncio
import logging
from abc import ABC, abstractmethod
from typing import TYPE_CHECKING, NamedTuple, Self

from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.https import find_tls_login, names_key_store
from ottla.common.health.health import Health
from ottla.server.server import Server, StartError
from ottla.server.web.link import Calls
from ottla.server.web.listening import CannotListen, listen, url_of
from ottla.server.web.supervisor import supervise
lazy from ottla.server.broker.runtime.work_queue import WorkQueue
lazy from ottla.server.dialects.certificate_watch import CertificateWatch
lazy from ottla.server.web.tls import server_tls, tls_properties

if TYPE_CHECKING:
    from ottla.common.security.tls.server import ServerTls


class PortTls(NamedTuple):
    """A port's key store: as settings for the child process, and as the broker has loaded it."""

    key_store: dict[str, str]
    loaded: ServerTls


def load_port_tls(config: BrokerConfig, port: str) -> PortTls:
    """Load the key store of the port `http` or `registry`, or else that of the TLS logins. Raises `ConfigError`."""
    key_store = tls_properties(config.for_listener(port).raw)
    if not names_key_store(key_store) and (login := find_tls_login(config.listeners)):
        key_store = tls_properties(config.for_listener(login.name).raw)
    return PortTls(key_store, server_tls(f"ottla.{port}.tls or --{port}-tls", key_store))


class ChildPort(ABC):
    """Runs the module `worker` while the context is active. Raises `ConfigError` or `StartError`."""

    def __init__(
        self, server: Server, flag: str, address: str, worker: str, log: logging.Logger, tls: PortTls | None
    ) -> None:
        self._tls = tls
        self._server = server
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
        calls: Calls = {
            "target": lambda: asyncio.shield(self._target),
            "certificate": lambda listener: self._server.own_listeners().certificate(listener),
        }
        calls = {**calls, **self._calls()}
        key_store = None if self._tls is None else self._tls.key_store
        self._supervisor = asyncio.create_task(
            supervise(self._worker, self._socket, calls, self._log, self.health, key_store)
        )
        await asyncio.sleep(0)  # spawn the process before recovery occupies the loop
        return self

    async def __aexit__(self, *exception: object) -> None:
        self._supervisor.cancel()
        await asyncio.wait([self._supervisor])
        self._socket.close()

    @property
    def url(self) -> str:
        return url_of(self._socket, uses_tls=self._tls is not None)

    def report_problems(self) -> None:
        """Make the failures of the process and of its key store problems of the broker, which must have started."""
        broker = self._server.broker
        broker.health.add_check(self.health.problems)
        if self._tls is not None:
            watch = CertificateWatch(self.url, self._tls.loaded, None, broker.health, WorkQueue(broker.offload))
            broker.health.add_refresh(watch.refresh)

    @abstractmethod
    def _calls(self) -> Calls:
        """Return what the process may call, besides `target` and `certificate`."""

    @abstractmethod
    def announce(self) -> list[str]:
        """Tell the process that the broker has started, and return the lines for stdout."""
