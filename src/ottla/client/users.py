"""Released import path of `ottla.client.admin.users`."""

from ottla.client.admin.users import (
    DEFAULT,
    DEFAULT_ENTITY,
    DEFAULT_ITERATIONS,
    EXACT,
    SALT_BYTES,
    QuotaEntity,
    ScramCredential,
    ScramMechanism,
    Users,
    salted,
)

__all__ = [
    "DEFAULT",
    "DEFAULT_ENTITY",
    "DEFAULT_ITERATIONS",
    "EXACT",
    "SALT_BYTES",
    "QuotaEntity",
    "ScramCredential",
    "ScramMechanism",
    "Users",
    "salted",
]
