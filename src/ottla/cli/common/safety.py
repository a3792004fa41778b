"""Guards against slips in a command's arguments, and --force, which overrides `ottla.client.admin.rules`."""

from __future__ import annotations

from collections.abc import Iterator, Mapping, Sequence
from contextlib import contextmanager
from typing import Final

import click

from ottla.client.admin.rules import UnsafeChange
from ottla.doubts import doubt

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


def check_retention(settings: Mapping[str, str | None]) -> None:
    """Doubt a limit that was probably meant in a larger unit, since the broker soon deletes what exceeds it."""
    for name, text in settings.items():
        if not (text := (text or "").strip()).isdecimal() or len(text) > 7:
            continue
        number, what = int(text), name.removeprefix("log.")
        is_round = number and number % (1000 if number < 60_000 else 60_000) == 0  # whole seconds or minutes
        if what == "retention.ms" and number < 3_600_000 and not is_round:
            doubt(f"{name}={text} deletes records after {number / 1000:g} seconds; if that is meant, add --force")
        if what in ("retention.bytes", "ottla.log.max.total.bytes", "ottla.cluster.max.total.bytes") and number < 2**20:
            doubt(f"{name}={text} keeps less than 1 MiB; if that is meant, add --force")
