"""The schema registry of the running command, and the references that commands take."""

from collections.abc import Iterable
from dataclasses import replace
from typing import Any, Final

import click

from ottla.cli.common.client_config import client_properties
from ottla.cli.common.options import DEFAULT_BOOTSTRAP, DEFAULT_REGISTRY
from ottla.client.registry.client import RegistryClient
from ottla.client.registry.settings import RegistrySettings
from ottla.common.schemas.extra import MissingExtra
from ottla.common.schemas.model import Reference
from ottla.toolkit.manage.registry_calls import split_version

_SETTINGS: Final = RegistrySettings(request_timeout_ms=10_000, max_retries=1)
"""Less patient than a program's, because a user is waiting."""


def registry_url() -> str | None:
    """Return the running command's registry. A local one is no default for another cluster, whose ids it lacks."""
    properties = client_properties()
    url = properties.get("schema.registry.url")
    return None if url is None and properties.bootstrap != DEFAULT_BOOTSTRAP else url or DEFAULT_REGISTRY


def registry_client(**defaults: Any) -> RegistryClient:
    """Return a client for the running command's registry. Raises `click.ClickException` or `ConfigError`."""
    if (url := registry_url()) is None:
        raise click.UsageError("name the cluster's registry with --registry URL, OTTLA_REGISTRY or schema.registry.url")
    try:
        return RegistryClient(url, settings=client_properties().registry_settings(replace(_SETTINGS, **defaults)))
    except MissingExtra as error:
        raise click.ClickException(str(error)) from None


async def resolve_references(registry: RegistryClient, pairs: Iterable[str]) -> list[Reference]:
    """Parse NAME=SUBJECT[:VERSION], looking up the latest version where none is given."""
    references = []
    for pair in pairs:
        name, _, target = pair.partition("=")
        if not (name and target):
            raise click.BadParameter(f"expected NAME=SUBJECT[:VERSION], got {pair!r}", param_hint="--reference")
        subject, version = split_version(target)
        references.append(
            Reference(name, subject, (await registry.version(subject)).version if version is None else version)
        )
    return references
