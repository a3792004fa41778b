"""Routing of admin requests to the controller or to all brokers, and helpers for per-item results."""

import asyncio
from collections.abc import Mapping

from ottla.client.errors import ConnectionLost, raise_error
from ottla.client.network.cluster import Cluster
from ottla.client.requests.results import or_raise
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.codec import Message
from ottla.errors import KafkaError, LeaderNotAvailable, NotController, UnknownTopicOrPartition, error_for_code


async def ask_controller[M: Message](cluster: Cluster, api_key: ApiKey, request: Message, response_type: type[M]) -> M:
    """Send a request to the controller named in the metadata. With KRaft, that is a broker that forwards it."""
    attempt = 0
    async with cluster.time_limit() as deadline:
        while True:
            controller = cluster.controller_id
            node_id = controller if controller in cluster.brokers else None
            error: KafkaError = NotController()
            try:
                connection = await (cluster.any_connection() if node_id is None else cluster.connection_to(node_id))
                response = await connection.call(api_key, request, response_type)
                if not _is_from_wrong_controller(response):
                    return response
            except (ConnectionLost, LeaderNotAvailable) as lost:
                error = lost
            attempt += 1
            await cluster.pause(attempt, deadline, error)
            await cluster.refresh()


async def call_all_brokers[M: Message](
    cluster: Cluster, api_key: ApiKey, request: Message, response_type: type[M]
) -> dict[int, M]:
    """Return every broker's response by node id, or raise its top-level error.

    After a retriable error all brokers are queried again, since others may have taken over from the failed one.
    """

    async def call(node_id: int) -> tuple[int, M]:
        connection = await cluster.connection_to(node_id)
        response = await connection.call(api_key, request, response_type)
        raise_error(getattr(response, "error_code", 0))
        return node_id, response

    attempt = 0
    async with cluster.time_limit() as deadline:
        while True:
            await cluster.refresh()
            try:
                return dict(await asyncio.gather(*map(call, cluster.brokers)))
            except KafkaError as error:
                if not error.retriable:
                    raise
                attempt += 1
                await cluster.pause(attempt, deadline, error)


def _is_from_wrong_controller(response: Message) -> bool:
    rows = getattr(response, "topics", None) or getattr(response, "responses", None) or getattr(response, "results", [])
    codes = [getattr(response, "error_code", 0), *(getattr(row, "error_code", 0) for row in rows)]
    return NotController.code in codes


async def known_node(cluster: Cluster, node_id: int | None) -> int | None:
    """Return `node_id` once it is in the metadata. Raises `LeaderNotAvailable` for an unknown broker."""
    if node_id is not None and node_id not in cluster.brokers:
        await cluster.refresh()
        if node_id not in cluster.brokers:
            raise LeaderNotAvailable(f"the cluster has no broker {node_id}")
    return node_id


def named_error(code: int, message: str | None, subject: object) -> KafkaError | None:
    """Return an item's error, naming `subject` if the broker sent no message."""
    error = error_for_code(code, message)
    return type(error)(f"{subject}: {error.sentence}") if error is not None and message is None else error


def only[K, R](results: Mapping[K, R | KafkaError]) -> R:
    """Return the one result, or raise it."""
    if not results:
        raise UnknownTopicOrPartition("the response contains no result")
    return or_raise(next(iter(results.values())))
