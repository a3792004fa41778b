"""Options and error handling for commands that use a cluster's database and store instead of a broker."""

import os
from collections.abc import AsyncIterator, Callable, Coroutine, Mapping
from contextlib import asynccontextmanager, closing
from functools import wraps
from importlib.util import find_spec
from typing import Any, Final

import click

from ottla.cli.common.output import FAILED, UNREACHABLE, run, say_error
from ottla.toolkit.errors import Refused
lazy from ottla.common.config.broker_config import parse_overrides
lazy from ottla.common.config.environment import environment_properties
lazy from ottla.common.config.properties import read_properties
lazy from ottla.common.config.providers import resolve_placeholders
lazy from ottla.common.system.extras import install_advice
lazy from ottla.server.broker.metadata.refusal import MetadataRefused
lazy from ottla.server.cluster.database.failover import naming_missing_standby
lazy from ottla.server.cluster.database.stalled_sessions import ending_stalled_sessions
lazy from ottla.server.cluster.errors import ClusterError, ServiceError
lazy from ottla.server.cluster.services import Services, open_services
lazy from ottla.server.cluster.store_owner import rule_out_former_primary, rule_out_stale_promotion
lazy from ottla.server.engines.base import StartError

DATABASE: Final = "ottla.cluster.database"
STORE: Final = "ottla.cluster.store"


def with_broker_settings(command: Callable[..., Coroutine[Any, Any, int]]) -> Callable[..., None]:
    """Add --properties and -o, and run the command with the resulting broker `settings`."""

    async def work(properties: str | None, overrides: tuple[str, ...], **arguments: Any) -> int:
        settings = _read_settings(properties, overrides)
        if not all(map(find_spec, ("asyncpg", "obstore"))):
            raise Refused(f"this command needs asyncpg and obstore; {install_advice('cluster')}")
        try:
            return await command(settings=settings, **arguments)
        except (ClusterError, MetadataRefused, StartError) as error:
            say_error(str(error))
            return UNREACHABLE if isinstance(error, ServiceError) else FAILED

    @click.option("--properties", metavar="FILE", help=f"A broker's properties file, with {DATABASE} and {STORE}.")
    @click.option("-o", "--override", "overrides", multiple=True, metavar="KEY=VALUE", help="Set a broker setting.")
    @wraps(command)
    def invoke(**arguments: Any) -> None:
        run(work(**arguments))

    return invoke


def _read_settings(path: str | None, overrides: tuple[str, ...]) -> dict[str, str]:
    merged = {**environment_properties(os.environ), **(read_properties(path) if path else {})}
    settings = {name: value.strip() for name, value in (merged | parse_overrides(overrides)).items()}
    if settings.get("config.providers"):
        settings = resolve_placeholders(settings)
    for name in (DATABASE, STORE):
        if not settings.get(name):
            variable = f"KAFKA_{name.upper().replace('.', '_')}"
            raise click.UsageError(f"{name} is not set; use -o, --properties or {variable}, as for a broker")
    return settings


@asynccontextmanager
async def existing_cluster(settings: Mapping[str, str]) -> AsyncIterator[Services]:
    """Connect to a cluster without creating one. Raises `ClusterError`."""
    services = await open_services(settings[DATABASE], settings[STORE], create_as=None)
    with closing(services.database):
        with closing(services.database.session()) as session:
            await rule_out_former_primary(services, session)
            await rule_out_stale_promotion(services, session)
        async with naming_missing_standby(services.database), ending_stalled_sessions(services.database):
            yield services
