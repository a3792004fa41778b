"""The background tasks that obtain what a producer needs before it can send a batch."""

import asyncio
from collections.abc import Callable, Coroutine
from typing import Any

from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.network.retry import REFUSED_LOGIN, Reaction, reaction_to
from ottla.client.producer.idempotence import Sequencing
from ottla.client.runtime.logs import client_logger
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.init_producer_id import InitProducerIdRequest, InitProducerIdResponse
from ottla.errors import KafkaError, UnknownServerError
from ottla.model import TopicPartition

_log = client_logger(__name__)


class Readiness:
    """Obtains the prerequisites for sending. Calls `wake` after each attempt.

    The prerequisites are a partition's leader, a connection to that leader, and a producer id. If retrying is unlikely
    to cure an error, `on_refusal` is called with the error and the broker that it concerns, if any. `give_up` is called
    with an unexpected error, which ends the producer.
    """

    def __init__(
        self,
        cluster: Cluster,
        sequencing: Sequencing,
        *,
        wake: Callable[[], None],
        give_up: Callable[[KafkaError], None],
        on_refusal: Callable[[KafkaError, int | None], None] = lambda error, node_id: None,
    ) -> None:
        self.last_error: KafkaError | None = None
        """The error of the latest failed attempt. A successful connection clears it."""
        self._on_refusal = on_refusal
        self._cluster = cluster
        self._sequencing = sequencing
        self._wake = wake
        self._give_up = give_up
        self._connecting: dict[int, asyncio.Task[None]] = {}
        self._refreshing: asyncio.Task[None] | None = None
        self._identifying: asyncio.Task[None] | None = None
        self._failures = 0
        self._refresh_at = 0.0

    def connection_to_leader(self, partition: TopicPartition) -> Connection | None:
        """Return the open connection to the leader, or start obtaining it and return None."""
        leader = self._cluster.leader_of(partition)
        if leader is None:
            self.refresh()
            return None
        connection = self._cluster.open_connection_to(leader)
        if connection is None and not _is_running(self._connecting.get(leader)):
            self._connecting[leader] = self._start(self._connect(leader))
        return connection

    def has_producer_id(self) -> bool:
        """Return whether batches can be sequenced. If not, start requesting a producer id."""
        if not self._sequencing.needs_id:
            return True
        if not _is_running(self._identifying):
            self._identifying = self._start(self._request_producer_id())
        return False

    def refresh(self) -> None:
        """Schedule a metadata refresh, subject to the retry backoff."""
        if not _is_running(self._refreshing):
            self._refreshing = self._start(self._refresh_metadata())

    async def close(self) -> None:
        """Cancel the background tasks."""
        tasks = [*self._connecting.values()]
        tasks += [task for task in (self._refreshing, self._identifying) if task is not None]
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _start(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        task = asyncio.get_running_loop().create_task(work, eager_start=False)
        task.add_done_callback(self._finished)
        return task

    def _finished(self, task: asyncio.Task[None]) -> None:
        """Fail the producer if a task raised unexpectedly, so that no caller hangs."""
        if task.cancelled():  # perhaps by the application, and before its first step
            self._wake()
        elif (error := task.exception()) is not None:
            self._give_up(UnknownServerError(f"the producer failed: {error!r}"))

    async def _connect(self, node_id: int) -> None:
        try:
            await self._cluster.connection_to(node_id)
            self.last_error = None
        except KafkaError as error:
            await self._react_to(error, node_id)
        finally:
            del self._connecting[node_id]
            self._wake()

    async def _refresh_metadata(self) -> None:
        try:
            await self._refresh_after_pause()
        finally:
            self._refreshing = None
            self._wake()

    async def _react_to(self, error: KafkaError, node_id: int | None = None) -> None:
        """Back off and refresh metadata.

        A refusal fails only the records that are waiting. Later records try again, because an operator may have
        corrected the credentials or permissions by then.
        """
        if isinstance(error, REFUSED_LOGIN) and not isinstance(self.last_error, REFUSED_LOGIN):
            _log.warning("the producer cannot log in: %s", error)
        self.last_error = error
        self._cluster.limits.note_error(error)
        if reaction_to(error) is Reaction.GIVE_UP:
            self._on_refusal(error, node_id)
        await self._refresh_after_pause()

    async def _refresh_after_pause(self) -> None:
        loop = asyncio.get_running_loop()
        wait = self._refresh_at - loop.time()
        if wait > 0:
            await asyncio.sleep(wait)
        try:
            await self._cluster.refresh()
            self._failures = 1
        except KafkaError as error:
            self._failures += 1
            self.last_error = self.last_error or error
        self._refresh_at = loop.time() + self._cluster.retry_delay_seconds(self._failures)

    async def _request_producer_id(self) -> None:
        """Get a producer id from any broker."""
        request = InitProducerIdRequest(transactional_id=None, transaction_timeout_ms=2**31 - 1)
        try:
            response = await self._cluster.call(ApiKey.INIT_PRODUCER_ID, request, InitProducerIdResponse)
            raise_error(response.error_code)
            self._sequencing.identify(response.producer_id, response.producer_epoch)
        except KafkaError as error:
            await self._react_to(error)
        finally:
            self._identifying = None
            self._wake()


def _is_running(task: asyncio.Task[None] | None) -> bool:
    return task is not None and not task.done()
