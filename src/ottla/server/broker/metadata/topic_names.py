"""Legal, internal and colliding topic names.

Kafka's metric names do not distinguish `.` from `_`, so two topics that differ only in these cannot both exist.
Neither can, on Windows, two that differ only in case: they would share their directories.
"""

import re
from typing import Final

from ottla.common.system.system import IS_WINDOWS
from ottla.errors import InvalidTopicException
from ottla.model import METADATA_TOPIC, OFFSETS_TOPIC, SHARE_GROUP_STATE_TOPIC, TRANSACTION_TOPIC

INTERNAL_TOPICS: Final = frozenset({OFFSETS_TOPIC, TRANSACTION_TOPIC, SHARE_GROUP_STATE_TOPIC})

MAX_NAME_LENGTH: Final = 249
"""Keeps `NAME-PARTITION` within the length limit of a file name."""

_LEGAL_NAME: Final = re.compile(r"[a-zA-Z0-9._-]+")


def check_topic_name(name: str) -> None:
    """Raise `InvalidTopicException` if `name` is illegal."""
    if not name:
        raise InvalidTopicException("A topic name must not be empty.")
    if name in {".", ".."}:
        raise InvalidTopicException(f"Topic name is invalid: '{name}' is not allowed")
    if len(name) > MAX_NAME_LENGTH:
        raise InvalidTopicException(
            f"Topic name is invalid: the length of '{name}' is longer than the max allowed length {MAX_NAME_LENGTH}"
        )
    if _LEGAL_NAME.fullmatch(name) is None:
        raise InvalidTopicException(
            f"Topic name is invalid: '{name}' contains one or more characters other than ASCII alphanumerics, '.', '_' "
            "and '-'"
        )


def is_legal_topic_name(name: str) -> bool:
    """Return whether `name` is a legal topic name."""
    try:
        check_topic_name(name)
    except InvalidTopicException:
        return False
    return True


def check_not_internal(name: str) -> None:
    """Raise `InvalidTopicException` for a topic whose records only the broker may write and remove."""
    if name in INTERNAL_TOPICS:
        raise InvalidTopicException(f"{name} is an internal topic; clients cannot change its records")


class DirectoryNames:
    """The names in one request and the internal ones, which on Windows must differ in more than case."""

    def __init__(self) -> None:
        self._by_lower_case = {name: name for name in (*INTERNAL_TOPICS, METADATA_TOPIC)}

    def take(self, name: str) -> None:
        """Raise `InvalidTopicException` if `name` would share its directories."""
        if IS_WINDOWS and (other := self._by_lower_case.setdefault(name.lower(), name)) != name:
            raise InvalidTopicException(f"Topic '{name}' differs only in case from {other}, which Windows ignores")


def may_collide(name: str) -> bool:
    """Return whether another name has the same `collision_key`."""
    return IS_WINDOWS or "." in name or "_" in name


def collision_key(name: str) -> str:
    """Return a key that is equal for colliding names."""
    return (name.lower() if IS_WINDOWS else name).replace(".", "_")
