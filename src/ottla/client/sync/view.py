"""The blocking `TableView`. Its reads go straight to the values, and do not involve the event loop."""

from collections.abc import Iterable
from typing import Any

from ottla.client.arguments.validation import checked_arguments
from ottla.client.consumer.fetch_settings import FetchSettings
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.runtime.loop_thread import shared_loop
from ottla.client.serializers import Deserializer, PreparedDeserializer
from ottla.client.sync.base import Client, blocking, opened
from ottla.client.view import view as async_view
from ottla.common.clock import Clock


class _ViewWithThreads(async_view.TableView):
    """All blocking clients share one event loop, so a deserializer that blocked it would stop their heartbeats."""

    _uses_threads = True


@checked_arguments
class TableView[KeyT = Any, ValueT = Any](
    Client[async_view.TableView[KeyT, ValueT]], async_view.LiveMapping[KeyT, ValueT]
):
    """A blocking `ottla.client.TableView`, which documents the arguments and errors. It loads its topic on creation.

    The deserializers run on another thread, one at a time, and may block. A view does not survive a fork: in the child,
    every read raises `RuntimeError`.
    """

    def __init__(
        self,
        bootstrap: str | Iterable[str],
        topic: str,
        *,
        key_deserializer: Deserializer[KeyT] | PreparedDeserializer[KeyT] | None = None,
        value_deserializer: Deserializer[ValueT] | PreparedDeserializer[ValueT] | None = None,
        settings: FetchSettings | None = None,
        cluster: ClusterSettings | None = None,
        clock: Clock | None = None,
        require_compaction: bool = True,
    ) -> None:
        self._loop = shared_loop()
        self._target = self._loop.run(
            opened(
                _ViewWithThreads,
                bootstrap,
                topic,
                key_deserializer=key_deserializer,
                value_deserializer=value_deserializer,
                settings=settings,
                cluster=cluster,
                clock=clock,
                require_compaction=require_compaction,
            )
        )

    start = blocking(async_view.TableView.start)
    refresh = blocking(async_view.TableView.refresh)

    def close(self) -> None:
        """Blocking form of `ottla.client.TableView.close`."""
        if self._loop.is_alive:
            self._loop.run(self._target.close())

    def _live_values(self) -> dict[KeyT, ValueT]:
        if not self._loop.is_alive:  # after a fork, nothing would update the values
            self._loop.check_usable()
        return self._target._live_values()
