"""The --force option, which overrides the rules in `ottla.client.admin.rules`."""

from __future__ import annotations

from collections.abc import Iterator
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
