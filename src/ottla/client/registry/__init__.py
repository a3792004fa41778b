"""A client, serializers and a record decoder for any Confluent-compatible schema registry.

They need the `schemas` extra, whose libraries are imported on first use.
"""

from typing import TYPE_CHECKING, Final

from ottla.lazy_exports import lazy_exports
from ottla.schemas.model import InvalidSchema, InvalidValue, Reference, SchemaType

if TYPE_CHECKING:
    from ottla.client.registry.client import RegistryClient
    from ottla.client.registry.decoder import Decoded, RecordDecoder, Undecoded
    from ottla.client.registry.errors import RegistryError, RegistryUnavailable
    from ottla.client.registry.model import RegisteredSchema, Schema, SubjectVersion, Verdict
    from ottla.client.registry.serializers import RegistryDeserializer, RegistrySerializer, SubjectStrategy
    from ottla.client.registry.settings import RegistrySettings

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

_MODULES: Final = {
    "Decoded": "decoder",
    "RecordDecoder": "decoder",
    "RegisteredSchema": "model",
    "RegistryClient": "client",
    "RegistryDeserializer": "serializers",
    "RegistryError": "errors",
    "RegistrySerializer": "serializers",
    "RegistrySettings": "settings",
    "RegistryUnavailable": "errors",
    "Schema": "model",
    "SubjectStrategy": "serializers",
    "SubjectVersion": "model",
    "Undecoded": "decoder",
    "Verdict": "model",
}

__getattr__ = lazy_exports(__name__, _MODULES)
