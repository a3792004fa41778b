"""Read a password from a file, a prompt or stdin, so that it does not show in the process list."""

import sys
from typing import BinaryIO

import click

from ottla.toolkit.manage.rules import MAX_PASSWORD_BYTES


def read_password(file: BinaryIO | None) -> str:
    """Return an empty string for input that is too long. Raises `click.UsageError` if it is not UTF-8."""
    if file is None and sys.stdin.isatty():
        return str(click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
    data = (file or sys.stdin.buffer).read(MAX_PASSWORD_BYTES + 1)
    try:
        return data.decode("utf-8-sig").rstrip("\r\n") if len(data) <= MAX_PASSWORD_BYTES else ""
    except UnicodeDecodeError:
        raise click.UsageError("the password is not UTF-8; save its file as UTF-8") from None
