"""Finds the coordinator of a group or transactional id, and follows it when it moves."""

import asyncio
from collections.abc import Callable
from contextlib import suppress
from operator import attrgetter
from typing import Final

from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.client.network.connection import Connection
from ottla.client.network.retry import Reaction, reaction_to
from ottla.client.runtime.logs import client_logger
from ottla.client.runtime.outage import Outage, outage_from
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.common.protocol.messages.find_coordinator import FindCoordinatorRequest, FindCoordinatorResponse
from ottla.errors import (
    ConcurrentTransactions,
    CoordinatorLoadInProgress,
    CoordinatorNotAvailable,
    KafkaError,
    NetworkException,
    NotCoordinator,
    error_for_code,
)

_log = client_logger(__name__)


GROUP: Final = 0
TRANSACTION: Final = 1
BATCHED_KEYS_FROM: Final = 4
GROUP_CHANNEL: Final = "group"
"""A separate connection for membership requests, since JoinGroup can block it for minutes."""
LONG_ATTEMPTS: Final = 8
"""A coordinator failover normally needs fewer attempts; more are logged."""
FIRST_QUIET_SECONDS: Final = 60.0


class CoordinatorLink:
    """The route to the coordinator of one key."""

    def __init__(
        self, cluster: Cluster, key: str, key_type: int = GROUP, *, before_send: Callable[[], None] = lambda: None
    ) -> None:
        """`before_send` may raise to end a `call` whose request has become obsolete."""
        self._before_send = before_send
        self.cluster = cluster
        self.key = key
        self._key_type = key_type
        self._node_id: int | None = None
        self._warn_at = self._quiet_seconds = 0.0
        self.last_failure: Outage | None = None
        """The latest failed request, by which the status explains a join or commit that is still being retried."""

    def forget(self) -> None:
        """Rediscover the coordinator before the next request."""
        self._node_id = None

    async def connection(self, channel: str = "", deadline: float | None = None) -> Connection:
        """Return a connection to the coordinator, retrying until the loop time `deadline` or the API timeout."""
        if deadline is None:
            async with self.cluster.time_limit() as own_deadline:
                return await self.connection(channel, own_deadline)
        attempt = 0
        while True:
            try:
                if self._node_id is None:
                    self._node_id = await self._find()
                return await self.cluster.connection_to(self._node_id, channel)
            except KafkaError as error:
                self.forget()
                self.last_failure = outage_from(error)
                if reaction_to(error) is Reaction.GIVE_UP:
                    raise
                attempt += 1
                await self.cluster.pause(attempt, deadline, error)
                if isinstance(error, NetworkException):  # it may be the same node at another address
                    with suppress(KafkaError):
                        await self.cluster.refresh()

    async def call[M: Message](
        self,
        api_key: ApiKey,
        request: Message,
        response_type: type[M],
        error_code: Callable[[M], int] = attrgetter("error_code"),
        at_most: int | None = None,
    ) -> M:
        """Send a request, in version `at_most` or lower, until the response's `error_code` is not retriable.

        Raises the last retriable error after the API timeout.
        """
        attempt = 0
        async with self.cluster.time_limit() as deadline:
            while True:
                connection = await self.connection(deadline=deadline)
                self._before_send()
                try:
                    response = await connection.send(api_key, request, connection.version_for(api_key, at_most))
                    assert isinstance(response, response_type)
                    error = error_for_code(error_code(response))
                    if error is None or not error.retriable:
                        return response
                except NetworkException as lost:
                    error = lost
                attempt += 1
                await self.pause_after(error, attempt, deadline)

    async def _find(self) -> int:
        connection = await self.cluster.any_connection()
        version = connection.version_for(ApiKey.FIND_COORDINATOR)
        request = (
            FindCoordinatorRequest(key_type=self._key_type, coordinator_keys=[self.key])
            if version >= BATCHED_KEYS_FROM
            else FindCoordinatorRequest(key=self.key, key_type=self._key_type)
        )
        response = await connection.send(ApiKey.FIND_COORDINATOR, request, version, None)
        assert isinstance(response, FindCoordinatorResponse)
        row = response.coordinators[0] if response.coordinators else response
        raise_error(row.error_code)
        if row.node_id not in self.cluster.brokers:
            await self.cluster.refresh()
        return row.node_id

    def note(self, error: KafkaError) -> None:
        """Forget the coordinator if the error suggests that it has moved."""
        if isinstance(error, NotCoordinator | CoordinatorNotAvailable | NetworkException):
            self.forget()

    async def pause_after(self, error: KafkaError, attempt: int, deadline: float | None = None) -> None:
        """Back off before a retry. Raises `error` if it is permanent or `deadline` has passed.

        Without a deadline, a group member retries indefinitely and logs warnings, as Kafka's consumer does.
        """
        self.note(error)
        self.cluster.limits.note_error(error)
        self.last_failure = outage_from(error)
        is_transient = isinstance(error, NotCoordinator | CoordinatorNotAvailable | CoordinatorLoadInProgress)
        should_warn = isinstance(error, NetworkException) or (is_transient and attempt >= LONG_ATTEMPTS)
        if deadline is None and should_warn:
            self._warn(error)
        if not is_transient and reaction_to(error) is Reaction.GIVE_UP:
            raise error
        if deadline is not None:
            await self.cluster.pause(attempt, deadline, error, is_brief=isinstance(error, ConcurrentTransactions))
        else:
            await asyncio.sleep(self.cluster.retry_delay_seconds(attempt))

    def _warn(self, error: KafkaError) -> None:
        """Log an outage. The pause before the next warning doubles for as long as the outage lasts."""
        now = asyncio.get_running_loop().time()
        if now >= self._warn_at:
            is_new = now >= self._warn_at + 2 * self._quiet_seconds
            self._quiet_seconds = FIRST_QUIET_SECONDS if is_new else 2 * self._quiet_seconds
            self._warn_at = now + self._quiet_seconds
            _log.warning("group %s cannot be reached, retrying: %s", self.key, error)

    async def pause_or_report(self, error: KafkaError, attempt: int, report: Callable[[KafkaError], None]) -> None:
        """Back off for a group member, and pass a permanent error to `report` instead of raising it.

        A member never gives up, because even a refused login or a missing permission may be corrected.
        """
        try:
            await self.pause_after(error, attempt)
        except KafkaError:
            report(error)
            await asyncio.sleep(self.cluster.retry_delay_seconds(attempt))
