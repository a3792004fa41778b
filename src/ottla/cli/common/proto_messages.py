"""The messages that --proto selects."""

import click

from ottla.toolkit.errors import Refused
from ottla.toolkit.loading.local_proto import AmbiguousMessage, LocalMessage, read_messages
from ottla.toolkit.loading.options import ProtoOptions


def load_messages(options: ProtoOptions) -> dict[str, LocalMessage]:
    """Return the messages for "key" and "value", as far as the options select them. Raises `click.ClickException`."""
    try:
        return read_messages(options)
    except AmbiguousMessage as error:
        raise click.UsageError(str(error)) from None
    except Refused as error:
        raise click.ClickException(str(error)) from None
