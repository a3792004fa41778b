"""Names the place in a schema or value that a message is about."""

from collections.abc import Iterable
from typing import Final

from ottla.common.inputs.wording import shortened

ROOT: Final = "(root)"
_LENGTH: Final = 200


def path_of(steps: Iterable[str | int]) -> str:
    """Join field names, array indexes and `[]`, which stands for all items, as in `lines[2].price`."""
    parts = (f"[{step}]" if isinstance(step, int) else step if step == "[]" else f".{step}" for step in steps)
    return shortened("".join(parts).removeprefix("."), _LENGTH) or ROOT
