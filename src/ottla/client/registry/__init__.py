"""A client, serializers and a record decoder for any Confluent-compatible schema registry.

They need the `schemas` extra, whose libraries are imported on first use.
"""

from ottla.common.schemas.model import InvalidSchema, InvalidValue, Reference, SchemaType
lazy from ottla.client.registry.client import RegistryClient
lazy from ottla.client.registry.decoder import Decoded, RecordDecoder, Undecoded
lazy from ottla.client.registry.errors import RegistryError, RegistryUnavailable
lazy from ottla.client.registry.model import RegisteredSchema, Schema, SubjectVersion, Verdict
lazy from ottla.client.registry.serializers import RegistryDeserializer, RegistrySerializer, SubjectStrategy
lazy from ottla.client.registry.settings import RegistrySettings

__all__ = [
    "Decoded",
    "InvalidSchema",
    "InvalidValue",
    "RecordDecoder",
    "Reference",
    "RegisteredSchema",
    "RegistryClient",
    "RegistryDeserializer",
    "RegistryError",
    "RegistrySerializer",
    "RegistrySettings",
    "RegistryUnavailable",
    "Schema",
    "SchemaType",
    "SubjectStrategy",
    "SubjectVersion",
    "Undecoded",
    "Verdict",
]
