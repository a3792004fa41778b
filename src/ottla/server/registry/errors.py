"""The API's errors.

Node's usual client passes on only an error's text, so programs compare that text. The common errors therefore have
the text of Confluent's registry, down to its punctuation.
"""

from enum import IntEnum


class Code(IntEnum):
    """An `error_code` of Confluent's API. Its first three digits are the HTTP status."""

    BAD_REQUEST = 400
    NOT_FOUND = 404
    METHOD_NOT_ALLOWED = 405
    INCOMPATIBLE = 409
    BODY_TOO_LARGE = 413
    UNSUPPORTED_MEDIA_TYPE = 415
    UNPROCESSABLE = 422
    INTERNAL = 500
    UNAUTHENTICATED = 40101
    FORBIDDEN = 40301
    NO_SUBJECT = 40401
    NO_VERSION = 40402
    NO_SCHEMA = 40403
    SUBJECT_SOFT_DELETED = 40404
    SUBJECT_NOT_SOFT_DELETED = 40405
    VERSION_SOFT_DELETED = 40406
    VERSION_NOT_SOFT_DELETED = 40407
    NO_CONFIG = 40408
    NO_MODE = 40409
    INVALID_SCHEMA = 42201
    INVALID_VERSION = 42202
    INVALID_LEVEL = 42203
    INVALID_MODE = 42204
    NOT_PERMITTED = 42205
    STILL_REFERENCED = 42206
    INVALID_SUBJECT = 42208
    SCHEMA_TOO_LARGE = 42209
    CONTEXT_NOT_EMPTY = 42211
    STORE_FAILED = 50001
    TIMED_OUT = 50002

    @property
    def status(self) -> int:
        return int(str(self.value)[:3])


class ApiError(Exception):
    """A request fails with this code and message."""

    def __init__(self, code: Code, message: str) -> None:
        super().__init__(message)
        self.code = code


class SubjectNotFound(ApiError):
    """The subject has no version, or lacks the config or mode that a request deletes."""

    def __init__(self, subject: str) -> None:
        super().__init__(Code.NO_SUBJECT, f"Subject '{subject}' not found.")


class SchemaNotFound(ApiError):
    """No schema matches. Only some paths name the id or GUID that was asked for."""

    def __init__(self, identifier: str = "") -> None:
        super().__init__(Code.NO_SCHEMA, f"Schema {identifier} not found" if identifier else "Schema not found")


class UnsuitableTopic(ApiError):
    """The topic's settings could lose schemas. Only an operator can correct them."""

    def __init__(self, message: str) -> None:
        super().__init__(Code.STORE_FAILED, message)
