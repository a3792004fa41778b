"""What commands share to catch a slip in their arguments."""

from collections.abc import Sequence
from typing import Final

import click

force_option: Final = click.option("--force", is_flag=True, help="Confirm a likely mistake.")
"""For a command that needs to know whether --force is given. All others get the option from `strict_option`."""


def number_among(names: Sequence[str]) -> str | None:
    """Return a number that follows the name of a topic, where an option may have been left out."""
    return names[-1] if names[-1].isdecimal() and not names[0].isdecimal() else None
