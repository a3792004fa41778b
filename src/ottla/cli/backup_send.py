"""Runs the command of `ottla backup create --send`.

A shell reports only the last command of a pipeline, so `tar | gzip` would succeed although `tar` has failed, and the
job would then prune the good backups. A pipeline therefore runs with the option `pipefail`.
"""

import subprocess
import sys
from contextlib import suppress
from functools import cache
from typing import Final

import click

from ottla.cli.common.output import warn
from ottla.toolkit.errors import Refused

_SHELLS: Final = ("/bin/sh", "bash")
"""Debian 12's `sh` lacks `pipefail`."""
_PIPEFAIL: Final = ("-o", "pipefail", "-c")
_STANDARD_ERROR: Final = 2


def check_send_command(command: str) -> None:
    """Raise `click.UsageError` for an empty command, and warn if a failure could go unnoticed."""
    if not command.strip():
        raise click.UsageError("--send needs a command")
    if "|" in command and _find_shell() is None:
        warn("no shell here has `pipefail`, so only the last command of a pipeline in --send is checked")


def run_send_command(command: str) -> None:
    """Raise `Refused` if the command fails. It has no deadline, because a slow upload is healthy.

    Its output goes to stderr. On stdout it would follow the JSON of --json, which could then not be parsed.
    """
    sys.stdout.flush()
    shell = _find_shell() if "|" in command else None
    arguments = command if shell is None else [shell, *_PIPEFAIL, command]
    code = subprocess.run(arguments, shell=shell is None, stdout=_STANDARD_ERROR, check=False).returncode
    if code:
        raise Refused(f"the command of --send ended with exit code {code}, so the backup has not left the host")


@cache
def _find_shell() -> str | None:
    """On Windows, the command is written for cmd.exe, even if a bash is installed."""
    for shell in () if sys.platform == "win32" else _SHELLS:
        with suppress(OSError):
            if subprocess.run([shell, *_PIPEFAIL, ":"], capture_output=True, check=False).returncode == 0:
                return shell
    return None
