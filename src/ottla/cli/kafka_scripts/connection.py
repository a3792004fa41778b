"""Reach the broker as Kafka's scripts do, with `--bootstrap-server` and `--command-config`."""

import asyncio
import os
from collections.abc import AsyncIterator
from contextlib import asynccontextmanager
from typing import Final

from ottla.cli.common.client_config import warn_ignored
from ottla.cli.common.options import CLIENT_ID
from ottla.cli.common.output import InvalidCommandLine, warn
from ottla.cli.kafka_scripts.options import Options
from ottla.client.admin.admin import Admin
from ottla.client.config.profiles import read_profile
from ottla.client.config.properties import ClientProperties
from ottla.client.errors import ClusterUnreachable, ConnectionLost
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.common.config.properties import read_properties
from ottla.common.inputs.doubts import Doubts
from ottla.errors import KafkaError

CONNECTION_OPTIONS: Final = ("bootstrap-server", "command-config")
API_TIMEOUT_MS: Final = 60_000
"""Kafka's default. Init services rely on it to wait for a broker that is still starting."""
RETRY_SECONDS: Final = 0.2


def new_admin(options: Options) -> Admin:
    file, bootstrap = options.text("command-config"), options.text("bootstrap-server") or ""
    profile = os.environ.get("OTTLA_PROFILE")
    properties = ClientProperties(
        read_profile(profile) if profile else {},
        {} if file is None else read_properties(file, warn),
        {"bootstrap.servers": bootstrap},  # SSL:// selects the protocol, as in the other commands
    )
    warn_ignored(properties)
    defaults = ClusterSettings(connection=ConnectionSettings(client_id=CLIENT_ID), api_timeout_ms=API_TIMEOUT_MS)
    return Admin(bootstrap, cluster=properties.cluster_settings(defaults))


async def connect(admin: Admin) -> None:
    """Retry until the API timeout. An attempt has its own retries, so later ones are cut off there."""
    deadline = admin.cluster.deadline()
    failure: KafkaError | None = None
    while True:
        try:
            async with asyncio.timeout_at(None if failure is None else deadline):
                await asyncio.sleep(0 if failure is None else RETRY_SECONDS)
                return await admin.start()
        except (ClusterUnreachable, ConnectionLost) as error:
            failure = error
        except TimeoutError as error:
            raise failure or error from None


@asynccontextmanager
async def connected(options: Options) -> AsyncIterator[Admin]:
    """Yield a connected client. A likely mistake only draws a warning, because Kafka's scripts stop at none."""
    if "bootstrap-server" not in options:
        raise InvalidCommandLine("--bootstrap-server must be specified")
    admin = new_admin(options)
    try:
        with Doubts(warn).applied():
            await connect(admin)
            yield admin
    finally:
        await admin.close()
