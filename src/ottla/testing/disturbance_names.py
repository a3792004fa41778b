"""The names of the disturbances, as users choose them and as reports explain them."""

from collections.abc import Iterable
from enum import StrEnum
from typing import Final

from ottla.client.arguments.validation import unknown

LOST_ACK: Final = "lost-ack"
LOST_COMMIT: Final = "lost-commit"
NAMES: Final = (LOST_ACK, LOST_COMMIT)
NONE_HAPPENED: Final = "no disturbance happened, so this run has tested no more than an ordinary one"

type Choice = str | Iterable[str] | bool | None

_BE_IDEMPOTENT: Final = (
    "A correct application makes its producer idempotent (enable.idempotence=true), or tolerates a retry's copy."
)


class Form(StrEnum):
    """A way in which a disturbance happens. Its text claims no effect, since the broker cannot know of one."""

    ERROR_AFTER_APPEND = f"The broker stored a batch, but answered NOT_ENOUGH_REPLICAS_AFTER_APPEND.\n{_BE_IDEMPOTENT}"
    CLOSE_AFTER_APPEND = (
        "The broker stored a batch with acks=1, and closed the connection. The client may log a lost connection.\n"
        f"{_BE_IDEMPOTENT} Idempotence needs acks=all."
    )
    REFUSED_COMMIT = (
        "The broker removed a member from the group, and refused its commit with UNKNOWN_MEMBER_ID.\n"
        "A correct application goes on polling, aborts an open transaction, and lets no record take effect twice."
    )
    REFUSED_ACCEPTANCE = (
        "The broker released a job's lock, and refused the job's acknowledgement with INVALID_RECORD_STATE.\n"
        "A correct application goes on polling, and lets no job take effect twice when it is delivered again."
    )


def parse_disturbances(choice: Choice) -> frozenset[str]:
    """Return the names in `"all"`, `"none"`, a text with commas or a list. Raises `ValueError`."""
    if choice is None or isinstance(choice, bool):
        choice = "all" if choice else "none"
    if not isinstance(choice, Iterable):
        raise ValueError(f"disturb is {choice!r}; expected 'all', 'none', or names of disturbances")
    words = choice.split(",") if isinstance(choice, str) else choice
    names = {str(word).strip() for word in words} - {"", "none"}
    if mistyped := names - {"all", *NAMES}:
        problem = unknown("disturbance", min(mistyped), ["all", *NAMES])
        raise ValueError(f"{problem} (expected all, none, or any of {','.join(NAMES)})")
    return frozenset(NAMES if "all" in names else names)
