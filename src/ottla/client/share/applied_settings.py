"""Finds out when a leader has applied the group's settings that it already shows.

Apache Kafka takes in one image of its metadata after another. It first publishes the image, so that DescribeConfigs
shows the group's new settings. It then creates the logs of new topics, which can take seconds, and only then applies
the settings. A first fetch in between starts the queue at the end of the partition, and skips its jobs for good.

So a later image proves that the settings apply. The `finalized_features_epoch` in ApiVersions is the offset of a
broker's image, and it rises about twice a second, because Kafka's controller writes a record even when it is idle.

Ottla applies a setting as soon as it shows it, and its epoch stands still while it is idle. Its ApiVersions looks like
Kafka's, so it is recognized by its health report, which every client may ask for.
"""

import asyncio
from typing import Final, NamedTuple

from ottla._version import __version__
from ottla.client.admin.configs import ConfigResource
from ottla.client.admin.settings import read_settings
from ottla.client.errors import raise_error
from ottla.client.network.cluster import Cluster
from ottla.client.network.negotiation import SOFTWARE_NAME
from ottla.client.runtime.logs import client_logger
from ottla.common.health.report import REPORT_ENTRY
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.api_versions import ApiVersionsRequest, ApiVersionsResponse
from ottla.errors import KafkaError

_log = client_logger(__name__)

PATIENCE_SECONDS: Final = 30.0


class _Wait(NamedTuple):
    epoch: int
    deadline: float


class AppliedSettings:
    """One member's waits for a later image, at most one for each leader."""

    def __init__(self, cluster: Cluster, group_id: str) -> None:
        self._cluster = cluster
        self._group_id = group_id
        self._waits: dict[int, _Wait] = {}
        self.settled_nodes: set[int] = set()
        """The leaders whose wait is over, or that need none."""

    async def begin_wait(self, node_id: int) -> None:
        """Call this after the leader has shown the settings. An epoch from before could belong to an older image."""
        if await self._is_ottla(node_id):
            self.settled_nodes.add(node_id)
        else:
            epoch = await self._read_epoch(node_id)
            self._waits[node_id] = _Wait(epoch, asyncio.get_running_loop().time() + PATIENCE_SECONDS)

    async def is_waiting(self, node_id: int) -> bool:
        """Return whether a wait has begun, and the leader still has the same image."""
        if (wait := self._waits.get(node_id)) is None:
            return False
        if await self._read_epoch(node_id) <= wait.epoch:
            if asyncio.get_running_loop().time() < wait.deadline:
                return True
            _log.warning(
                "share group %s fetches from broker %d, although that broker has not confirmed the group's settings "
                "within %.0f s; jobs that are already waiting may be skipped, so check the cluster's controllers",
                self._group_id,
                node_id,
                PATIENCE_SECONDS,
            )
        del self._waits[node_id]
        self.settled_nodes.add(node_id)
        return False

    async def _is_ottla(self, node_id: int) -> bool:
        try:
            entries = await read_settings(self._cluster, ConfigResource.broker(node_id), [REPORT_ENTRY], node_id)
        except KafkaError as error:
            if error.retriable:
                raise
            return False  # Kafka wants a permission for this request
        return REPORT_ENTRY in entries

    async def _read_epoch(self, node_id: int) -> int:
        request = ApiVersionsRequest(client_software_name=SOFTWARE_NAME, client_software_version=__version__)
        response = await self._cluster.call(ApiKey.API_VERSIONS, request, ApiVersionsResponse, node_id)
        raise_error(response.error_code)
        return response.finalized_features_epoch
