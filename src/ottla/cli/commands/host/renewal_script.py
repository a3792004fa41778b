"""The script /etc/ottla/copy-certificate, which certbot or the operator runs after a renewal."""

import re
import shlex
from pathlib import Path
from typing import Final

from ottla.cli.commands.host.machine import PROGRAM, HostFile, Machine

RENEWAL_SCRIPT: Final = "/etc/ottla/copy-certificate"

_HEADER: Final = "#!/bin/sh -e\n# Gives the broker its renewed certificate, which it loads without a restart.\n"
_COMMAND: Final = f"exec {PROGRAM} host certificate --tls-cert {{}} --tls-key {{}}\n"
_ANY_FILE: Final = r"""(?:[\w@%+=:,./-]|'[^']*'|"'")+"""
"""What `shlex.quote` returns."""


def renewal_script(machine: Machine, chain: Path, key: Path) -> HostFile:
    """Return the script for the operator's files. It replaces a script that differs only in its paths."""
    text = _HEADER + _COMMAND.format(shlex.quote(str(chain)), shlex.quote(str(key)))
    return HostFile(RENEWAL_SCRIPT, text.encode(), 0o755, may_replace=_is_generated(machine.read(RENEWAL_SCRIPT)))


def _is_generated(text: str) -> bool:
    command = _ANY_FILE.join(map(re.escape, _COMMAND.split("{}")))
    return bool(re.fullmatch(re.escape(_HEADER) + command, text))
