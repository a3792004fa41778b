"""Guards against slips in a command's arguments, and --force, which overrides `ottla.client.admin.rules`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import click

from ottla.client.admin.rules import UnsafeChange
from ottla.inputs.doubts import doubt

force_option: Final = click.option("--force", is_flag=True, help="Apply a change that is refused as a likely mistake.")


@contextmanager
def unless_forced(force: bool) -> Iterator[None]:
    """Turn a failed check into a usage error, or ignore it with --force."""
    try:
        yield
    except UnsafeChange as error:
        if not force:
            raise click.UsageError(f"{error} (--force applies it anyway)") from None


def check_names(names: Sequence[str], remedy: str) -> None:
    """Doubt a number that follows the name of a topic, where an option was probably left out."""
    if names[-1].isdecimal() and not names[0].isdecimal():
        doubt(f"{names[-1]} is taken as the name of another topic; {remedy}")
