"""Detects whether the `schemas` extra is installed, without importing its libraries."""

from importlib.util import find_spec
from typing import Final

lazy from ottla.common.system.extras import install_advice

_MODULES: Final = ("avro", "jsonschema", "httpx", "grpc_tools")


class MissingExtra(ImportError):
    """The libraries of the `schemas` extra are not installed."""


def require_extra(modules: tuple[str, ...] = _MODULES) -> None:
    """Raise `MissingExtra`, whose one line names the install command, unless these modules are installed."""
    if not all(map(find_spec, modules)):
        raise MissingExtra(f"schemas need further libraries; {install_advice('schemas')}")
