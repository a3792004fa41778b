"""Read a password from a file, a prompt or stdin, so that it does not show in the process list."""

from __future__ import annotations

import sys
from typing import BinaryIO

import click

from ottla.client.admin.rules import MAX_PASSWORD_BYTES


def read_password(file: BinaryIO | None) -> str:
    """Return an empty string for input that is too long or not text."""
    if file is None and sys.stdin.isatty():
        return str(click.prompt("Password", hide_input=True, confirmation_prompt=True, err=True))
    data = (file or sys.stdin.buffer).read(MAX_PASSWORD_BYTES + 1)
    encoding = "utf-16" if data.startswith((b"\xff\xfe", b"\xfe\xff")) else "utf-8-sig"
    try:
        return data.decode(encoding).rstrip("\r\n") if len(data) <= MAX_PASSWORD_BYTES else ""
    except UnicodeDecodeError:
        return ""
