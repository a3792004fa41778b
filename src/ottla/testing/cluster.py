"""A bare in-process broker with few changed defaults. `EmbeddedBroker` adds helpers and faults."""

import tempfile
from collections.abc import AsyncIterator, Iterator, Mapping
from contextlib import AsyncExitStack, asynccontextmanager, closing, contextmanager

from ottla.client.arguments.validation import conform
from ottla.common.clock import Clock
from ottla.server.broker.broker import Broker
from ottla.server.server import Server
from ottla.server.storage.fs.files import LocalFileSystem
from ottla.testing.arguments import to_properties, to_settings
from ottla.testing.backend.addresses import client_address, client_listener
from ottla.testing.backend.config import parse_config, setting_warnings
from ottla.testing.backend.loop_thread import BrokerThread
from ottla.testing.backend.settings import TEST_SETTINGS
from ottla.testing.clock import ManualClock
from ottla.testing.warn import warn_without_failing

__all__ = ["TEST_SETTINGS", "RunningBroker", "broker_in_thread", "running_broker"]


class RunningBroker:
    """A broker started by `running_broker` or `broker_in_thread`.

    Attributes:
        server: The server. Use it only on the broker's event loop.
        directory: The first log directory.
    """

    __slots__ = ("_clock", "directory", "server")

    def __init__(self, server: Server, directory: str, clock: Clock | None) -> None:
        self.server = server
        self.directory = directory
        self._clock = clock

    @property
    def address(self) -> str:
        """The `host:port` for `bootstrap.servers`."""
        config = self.server.config
        listener = self.server.listeners[config.listeners.index(client_listener(config))]
        return client_address(listener.host, listener.port)

    @property
    def broker(self) -> Broker:
        """The broker's state. Use it only on the broker's event loop."""
        return self.server.broker

    def advance(self, seconds: float) -> None:
        """Move the `ManualClock` and run the timers that fall due. Call it on the broker's event loop.

        Args:
            seconds: How far to move the clock.

        Raises:
            AssertionError: The broker has no `ManualClock`.
            ValueError: `seconds` is negative.
        """
        assert isinstance(self._clock, ManualClock), "only a manual clock can be moved; pass one or use EmbeddedBroker"
        self._clock.advance(seconds)
        self.server.timers.run_due(self._clock.monotonic())


class _TemporaryFiles(LocalFileSystem):
    __slots__ = ()

    def is_temporary(self) -> bool:
        return True


@asynccontextmanager
async def running_broker(
    settings: Mapping[str, object] | None = None, *, clock: Clock | None = None
) -> AsyncIterator[RunningBroker]:
    """Run a broker on the current event loop.

    Args:
        settings: Broker settings that override `TEST_SETTINGS`. Without `log.dirs`, the data is temporary.
            A setting that has no effect on a test broker causes a `UserWarning`.
        clock: The broker's clock; the system's by default.

    Yields:
        The broker, ready for clients.

    Raises:
        ConfigError: A setting is invalid or misspelt.
        StartError: A port or directory cannot be used.
    """
    conform("clock", clock, Clock | None)
    given = to_settings("settings", settings)
    with _properties(given) as properties:
        config = parse_config(properties, allows_foreign=True)
        for warning in setting_warnings(config, given, has_registry=False):
            warn_without_failing(UserWarning(warning))
        server = Server(config, clock=clock, filesystem=_TemporaryFiles())
        server.timers.stalls.is_logged = False
        await server.start()
        try:
            yield RunningBroker(server, server.config.log_dirs[0], clock)
        finally:
            await server.stop()


@contextmanager
def broker_in_thread(settings: Mapping[str, object] | None = None) -> Iterator[RunningBroker]:
    """Run a broker on its own thread, for synchronous tests and clients.

    Args:
        settings: As for `running_broker`.

    Yields:
        The broker, ready for clients.

    Raises:
        RuntimeError: The broker did not start. The original error is its cause.
    """
    settings = to_settings("settings", settings)
    with closing(BrokerThread()) as thread:
        stack = AsyncExitStack()
        try:
            running = thread.run(stack.enter_async_context(running_broker(settings)))
        except Exception as error:
            raise RuntimeError(f"the broker did not start: {error}") from error
        try:
            yield running
        finally:
            thread.run(stack.aclose())


@contextmanager
def _properties(settings: Mapping[str, object]) -> Iterator[dict[str, str]]:
    """Add the defaults, and a temporary log directory unless one is given."""
    properties = to_properties({**TEST_SETTINGS, **settings})
    if "log.dirs" in properties or "log.dir" in properties:
        yield properties
        return
    with tempfile.TemporaryDirectory(prefix="ottla-test-", ignore_cleanup_errors=True) as directory:
        yield {**properties, "log.dirs": directory}
