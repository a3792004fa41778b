"""Detects whether the `tables` extra is installed, without importing its libraries."""

from importlib.util import find_spec

from ottla.common.schemas.extra import MissingExtra
lazy from ottla.common.system.extras import install_advice


def require_extra(module: str = "pyarrow") -> None:
    """Raise `MissingExtra`, whose one line names the install command, unless a module of the extra is installed."""
    if find_spec(module) is None:
        raise MissingExtra(f"tables need {module}; {install_advice('tables')}")
