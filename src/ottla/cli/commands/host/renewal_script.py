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
_ANY_COMMAND: Final = _ANY_FILE.join(map(re.escape, _COMMAND.split("{}")))


def renewal_script(machine: Machine, chain: Path, key: Path) -> HostFile:
    """Return the script for the operator's files. It replaces a script that differs only in its paths."""
    text = _HEADER + _command(chain, key)
    is_generated = re.fullmatch(re.escape(_HEADER) + _ANY_COMMAND, machine.read(RENEWAL_SCRIPT)) is not None
    return HostFile(RENEWAL_SCRIPT, text.encode(), 0o755, may_replace=is_generated)


def renews_from_other_files(machine: Machine, chain: Path, key: Path) -> bool:
    """Return whether the stored script names other files. A script with its paths in variables names none."""
    commands = re.findall(_ANY_COMMAND, machine.read(RENEWAL_SCRIPT))
    return bool(commands) and _command(chain, key) not in commands


def _command(chain: Path, key: Path) -> str:
    return _COMMAND.format(shlex.quote(str(chain)), shlex.quote(str(key)))
