"""Reads a share group's delivery limit, by which a worker knows that a job is in its last delivery.

Apache Kafka tells the limit only to a user with DESCRIBE_CONFIGS on the group. Ottla tells it to every user who may
read the group.
"""

import asyncio
import math
from contextlib import suppress
from typing import Final

from ottla.client.admin.configs import ConfigResource
from ottla.client.admin.settings import read_settings
from ottla.client.network.cluster import Cluster
from ottla.client.runtime.logs import client_logger
from ottla.client.share.group_setup import LIMIT_SETTING
from ottla.client.worker.throttle import Throttle
from ottla.errors import KafkaError

_log = client_logger(__name__)

LOWEST_LIMIT: Final = 2
"""No group can have a lower limit, so a first delivery is never the last."""
LOOKUP_SECONDS: Final = 4.0
FRESH_SECONDS: Final = 10.0
"""How long the result of a lookup is used. An operator can change the limit while workers run."""


class DeliveryLimit:
    """Asks the broker only on demand, so a worker whose jobs are all in their first delivery never asks."""

    def __init__(self, cluster: Cluster, group_id: str, throttle: Throttle) -> None:
        self._cluster = cluster
        self._group_id = group_id
        self._throttle = throttle
        self._loop = asyncio.get_running_loop()
        self._limit: int | None = None
        self._asked_at = -math.inf
        self._asking = asyncio.Lock()
        """Makes the jobs of one fetch share one request."""

    async def read(self) -> int | None:
        """Return the number of deliveries after which the broker gives up a job, or None if it has never told us."""
        async with self._asking:
            if self._loop.time() - self._asked_at >= FRESH_SECONDS:
                self._limit = await self._ask_broker() or self._limit
                self._asked_at = self._loop.time()
        return self._limit

    def warn_of_unknown_limit(self) -> None:
        message = (
            "cannot read %s of group %s, so each job that is delivered again gets a provisional dead letter; "
            "check for DESCRIBE_CONFIGS on the group"
        )
        self._throttle.remind(_log, message, LIMIT_SETTING, self._group_id)

    async def _ask_broker(self) -> int | None:
        with suppress(KafkaError, TimeoutError):
            async with asyncio.timeout(LOOKUP_SECONDS):
                settings = await read_settings(self._cluster, ConfigResource.group(self._group_id), [LIMIT_SETTING])
            if LIMIT_SETTING in settings and (limit := settings[LIMIT_SETTING].value):
                return int(limit)
        return None
