"""Notices a new version of an Avro schema that changes a field's unit, which registries accept."""

from ottla.client.registry.client import LATEST, RegistryClient, unless_missing
from ottla.client.registry.errors import RegistryError, RegistryUnavailable
from ottla.client.registry.model import Schema
from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.common.inputs.wording import some
from ottla.common.schemas.compatibility import Level
from ottla.common.schemas.model import InvalidSchema, SchemaType
lazy from ottla.common.schemas.avro.units import changed_units


async def check_units(registry: RegistryClient, subject: str, schema: Schema, version: int | str = LATEST) -> None:
    """Doubt a schema that counts a field in another unit than `version` does, unless the subject has it already.

    The level NONE allows the change. What does not exist, may not be read or cannot be parsed is no doubt.
    Raises `RegistryUnavailable`.
    """
    if schema.type is not SchemaType.AVRO:
        return
    try:
        previous = await registry.version(subject, version)
        old, new = [await registry.parse(each, subject=subject) for each in (previous.schema, schema)]
        changes = [f"{found.path} {found.message}" for found in changed_units(old, new)]
        if not changes:
            return
        registered = await unless_missing(registry.lookup(subject, schema))
        if registered is None and await registry.compatibility(subject) != Level.NONE:
            doubt(
                f"the schema changes {some(changes)}, so a program that reads one version's records with the other "
                "version gets wrong values; add a new field instead",
                name=Mistake.WRONG_SCHEMA,
            )
    except RegistryUnavailable:
        raise
    except RegistryError, InvalidSchema:
        return
