"""Refuse a password that is a variable, such as `${ADMIN_PASSWORD}`, which nobody has replaced with its value."""

import re
from typing import Final

from ottla.common.config.values import UNRESOLVED_PLACEHOLDER, ConfigError

_WHOLE_VARIABLE: Final = (
    r"\$?\$\{.+\}|\$\([A-Z_][A-Z_0-9]*\)|\{\{.+\}\}|%[A-Z]+(_[A-Z0-9]+)*%|\$env:\w+"
    r"|\$([A-Z]+|[A-Z][A-Z0-9]*(_[A-Z0-9]+)+|PASSWORD[0-9]+|([a-z]+_)*password)"
)
"""As a shell, Kubernetes, a template or Windows writes it. A bare name must look like one, unlike `$K7XQ2`."""
_INNER_VARIABLE: Final = rf"\$\{{[A-Z][A-Z0-9_]{{2,}}\}}|{UNRESOLVED_PLACEHOLDER}"


def is_unexpanded(secret: str) -> bool:
    """Anyone who has seen the template knows such a secret."""
    if set(secret).isdisjoint("${%"):
        return False
    return bool(re.fullmatch(_WHOLE_VARIABLE, secret.strip().strip("\"'")) or re.search(_INNER_VARIABLE, secret))


def check_expanded(subject: str, secret: str) -> None:
    """Raise `ConfigError` if a secret with which clients would log in `is_unexpanded`."""
    if is_unexpanded(secret):
        raise ConfigError(
            f"{subject} is a variable that was not expanded; give the password itself. A broker's "
            "settings can also take it from ${env:NAME}, with config.providers"
        )
