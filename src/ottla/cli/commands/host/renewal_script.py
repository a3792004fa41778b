"""The script /etc/ottla/copy-certificate, which certbot or the operator runs after a renewal."""

from __future__ import annotations

import re
import shlex
from pathlib import Path
from typing import Final

from ottla.cli.commands.host.machine import CHAIN, KEY, PROGRAM, SERVICE_USER, HostFile, Machine
from ottla.cli.common.output import warn

RENEWAL_SCRIPT: Final = "/etc/ottla/copy-certificate"

_HEADER: Final = "#!/bin/sh -e\n# Gives the broker its renewed certificate, which it loads without a restart.\n"
_COMMAND: Final = "ottla host certificate"
_CHECKED_COPY: Final = f"""\
if {PROGRAM} host certificate --help >/dev/null 2>&1; then
  exec {PROGRAM} host certificate --tls-cert FILE --tls-key FILE
fi
# After a rollback to a release without that command:
echo "ottla: warning: the installed release cannot check the certificate, so it is copied unchecked" >&2
"""
_PLAIN_COPY: Final = f"install -m 640 -g {SERVICE_USER} FILE FILE\n"
_ANY_FILE: Final = r"""(?:[\w@%+=:,./-]|'[^']*'|"'")+"""
"""What `shlex.quote` returns."""


def renewal_script(machine: Machine, chain: Path, key: Path) -> HostFile:
    """Return the script for the operator's files. It replaces a script that differs only in its paths or release."""
    text = _HEADER + _fill(_CHECKED_COPY, chain, key)
    for source, copy in ((key, Path(KEY)), (chain, Path(CHAIN))):
        if source != copy:
            text += _fill(_PLAIN_COPY, source, copy)
    return HostFile(RENEWAL_SCRIPT, text.encode(), 0o755, may_replace=_is_generated(machine.read(RENEWAL_SCRIPT)))


def warn_if_unchecked(machine: Machine) -> None:
    """Warn of a script that only copies, as that of release 0.10.0 does."""
    text = machine.read(RENEWAL_SCRIPT)
    if text and _COMMAND not in text:
        remedy = "run this once" if _is_generated(text) else "you have edited it, so make it run"
        warn(f"{RENEWAL_SCRIPT} does not check renewals; {remedy}: {_COMMAND} --tls-cert FILE --tls-key FILE")


def _fill(template: str, *files: Path) -> str:
    return template.replace("FILE", "{}").format(*(shlex.quote(str(file)) for file in files))


def _is_generated(text: str) -> bool:
    checked, plain = (re.escape(template).replace("FILE", _ANY_FILE) for template in (_CHECKED_COPY, _PLAIN_COPY))
    copies = re.findall(r"(?m)^install .* (\S+)$", text)
    return bool(re.fullmatch(f"{re.escape(_HEADER)}({checked})?({plain})*", text)) and set(copies) <= {KEY, CHAIN}
