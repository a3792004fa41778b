"""Guards against slips in a command's arguments, and --force, which overrides `ottla.client.admin.rules`."""

from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from typing import Final

import click

from ottla.client.admin.rules import UnsafeChange

force_option: Final = click.option("--force", is_flag=True, help="Apply a change that is refused as a likely mistake.")


@contextmanager
def unless_forced(force: bool) -> Iterator[None]:
    """Turn a failed check into a usage error, or ignore it with --force."""
    try:
        yield
    except UnsafeChange as error:
        if not force:
            raise click.UsageError(f"{error} (--force applies it anyway)") from None


def number_among(names: Sequence[str]) -> str | None:
    """Return a number that follows the name of a topic, where an option may have been left out."""
    return names[-1] if names[-1].isdecimal() and not names[0].isdecimal() else None
