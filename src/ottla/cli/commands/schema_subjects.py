"""Notices a topic's name in place of its subject, under which no serializer would look for the topic's schemas."""

import asyncio
import shlex
from contextlib import suppress
from typing import Final

from ottla.cli.common.client_config import client_properties
from ottla.cli.common.options import DEFAULT_BOOTSTRAP, DEFAULT_REGISTRY, cluster_settings
from ottla.cli.common.schema_registry import registry_url
from ottla.client.admin.admin import Admin
from ottla.client.registry.client import RegistryClient, unless_missing
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.common.inputs.doubts import doubt
from ottla.common.protocol.primitives import EncodeError
from ottla.errors import KafkaError

LOOKUP_SECONDS: Final = 2.0
_SUFFIXES: Final = ("-value", "-key")


async def check_subject(registry: RegistryClient, subject: str) -> None:
    """Doubt a subject that does not exist, if a topic has that name. What cannot be looked up is no doubt."""
    if await _exists(registry, subject) is not False:
        return
    meant = None
    for suffix in _SUFFIXES:
        if meant is None and await _exists(registry, subject + suffix):
            meant = subject + suffix
    if meant is None and not subject.endswith(_SUFFIXES) and await _is_topic(subject):
        meant = f"{subject}-value"
    if meant is not None:
        doubt(f"{subject!r} is the name of a topic, and not of its subject; write {shlex.quote(meant)}")


async def _exists(registry: RegistryClient, subject: str) -> bool | None:
    """Return None if the registry refuses to say. Raises `RegistryUnavailable`."""
    try:
        return bool(await unless_missing(registry.versions(subject, deleted=True)))
    except RegistryUnavailable:
        raise
    except RegistryError:
        return None


async def _is_topic(name: str) -> bool:
    bootstrap = client_properties().bootstrap or DEFAULT_BOOTSTRAP
    if bootstrap == DEFAULT_BOOTSTRAP and registry_url() != DEFAULT_REGISTRY:
        return False  # the user has named only a registry, which need not belong to the local cluster
    with suppress(KafkaError, EncodeError, TimeoutError):
        async with asyncio.timeout(LOOKUP_SECONDS), Admin(bootstrap, cluster=cluster_settings()) as admin:
            await admin.describe_topic(name)
            return True
    return False
