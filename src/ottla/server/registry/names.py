"""Subject names. One that starts with `:.name:` is in that context, and any other is in the default context."""

import re
from typing import Final

from ottla.server.registry.errors import ApiError, Code

DEFAULT_CONTEXT: Final = "."
GLOBAL_SCOPE: Final = ":.__GLOBAL:"
"""Holds the config and mode that all contexts fall back to."""
ALL_CONTEXTS: Final = ":*:"
MAX_NAME_LENGTH: Final = 1000

_UNPRINTABLE: Final = re.compile(r"[\x00-\x1f\x7f-\x9f]")


def split(subject: str, default: str = DEFAULT_CONTEXT) -> tuple[str, str]:
    """Return a subject's context and its name within it."""
    if not subject.startswith(":."):
        return default, subject
    context, _, name = subject[1:].partition(":")
    return context, name


def join(context: str, name: str = "") -> str:
    """Invert `split`. Without a name, the result is the scope of the context's own config and mode."""
    return name if context == DEFAULT_CONTEXT else f":{context}:{name}"


def qualify(subject: str, default: str = DEFAULT_CONTEXT) -> str:
    """Return the stored spelling of a subject, which is in the context `default` unless it names one."""
    return join(*split(subject, default))


def has_prefix(subject: str, prefix: str) -> bool:
    """Return whether a subject is in the prefix's context and starts with the rest of it."""
    context, name = split(subject)
    if prefix.startswith(ALL_CONTEXTS):
        return name.startswith(prefix.removeprefix(ALL_CONTEXTS))
    wanted_context, start = split(prefix)
    return context == wanted_context and name.startswith(start)


def check_scope(scope: str) -> None:
    """Raise `ApiError` unless a config or mode may be stored under this name."""
    if len(scope) > MAX_NAME_LENGTH:
        raise ApiError(Code.INVALID_SUBJECT, f"The subject has {len(scope)} characters; the limit is {MAX_NAME_LENGTH}")
    if _UNPRINTABLE.search(scope) or scope.startswith(ALL_CONTEXTS):
        raise _invalid_subject(scope)
    if split(scope)[1].startswith(":.") or qualify(scope) != scope:  # replay would take it for another subject
        raise ApiError(Code.INVALID_SUBJECT, f"The subject {scope!r} names more than one context")


def check_subject(subject: str) -> None:
    """Raise `ApiError` unless schemas may be registered under this name."""
    check_scope(subject)
    if not split(subject)[1] or subject.startswith(GLOBAL_SCOPE):
        raise _invalid_subject(subject)


def _invalid_subject(name: str) -> ApiError:
    return ApiError(Code.INVALID_SUBJECT, f"The specified subject '{name}' is not a valid.")  # Confluent's wording
