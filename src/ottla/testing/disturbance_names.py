"""The names of the disturbances, as users choose them and as reports explain them."""

from collections.abc import Iterable
from typing import Final

from ottla.client.arguments.validation import unknown

LOST_ACK: Final = "lost-ack"
LOST_COMMIT: Final = "lost-commit"
EXPLANATIONS: Final = {
    LOST_ACK: (
        "The broker stored a batch but answered with an error, so a retry stored it twice. "
        "A correct application makes its producer idempotent (enable.idempotence=true), or tolerates the copy."
    ),
    LOST_COMMIT: (
        "The broker removed a member and refused its commit, so the uncommitted records arrive again. "
        "A correct application goes on polling, aborts an open transaction, and lets no record take effect twice."
    ),
}
NONE_HAPPENED: Final = "no disturbance happened, so this run has tested no more than an ordinary one"

type Choice = str | Iterable[str] | bool | None


def parse_disturbances(choice: Choice) -> frozenset[str]:
    """Return the names in `"all"`, `"none"`, a text with commas or a list. Raises `ValueError`."""
    if choice is None or isinstance(choice, bool):
        choice = "all" if choice else "none"
    if not isinstance(choice, Iterable):
        raise ValueError(f"disturb is {choice!r}; expected 'all', 'none', or names of disturbances")
    words = choice.split(",") if isinstance(choice, str) else choice
    names = {str(word).strip() for word in words} - {"", "none"}
    if mistyped := names - {"all", *EXPLANATIONS}:
        problem = unknown("disturbance", min(mistyped), ["all", *EXPLANATIONS])
        raise ValueError(f"{problem} (expected all, none, or any of {','.join(EXPLANATIONS)})")
    return frozenset(EXPLANATIONS if "all" in names else names)
