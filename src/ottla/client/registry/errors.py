"""Errors of a schema registry. They are not `KafkaError`s, because the cluster is unaffected."""

from http import HTTPStatus
from typing import Final

SUBJECT_NOT_FOUND: Final = 40401
INVALID_SCHEMA: Final = 42201


class RegistryError(Exception):
    """The registry refused a request.

    Attributes:
        status: The HTTP status, such as 409 for an incompatible schema; 0 if there was no response.
        code: The registry's error code, such as 40401 for an unknown subject; 0 if it gave none.
    """

    def __init__(self, message: str, status: int = 0, code: int = 0) -> None:
        super().__init__(message)
        self.status = status
        self.code = code

    @property
    def is_not_found(self) -> bool:
        """Whether the registry says that the subject, version, schema or setting does not exist."""
        return self.status == HTTPStatus.NOT_FOUND and self.code // 100 == HTTPStatus.NOT_FOUND


class RegistryUnavailable(RegistryError):
    """No URL gave a usable response, even after retries. A request that changes the registry may have been applied."""
