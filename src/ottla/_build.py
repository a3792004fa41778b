"""Detects whether the compiled or the pure Python build is installed."""

import sys
from importlib.machinery import EXTENSION_SUFFIXES
from importlib.util import find_spec
from typing import Final, Literal

from ottla._version import __version__

type BuildKind = Literal["compiled", "pure"]

WITNESS: Final = "ottla.common.records.batch"
"""The module to inspect. `setup.py` compiles either all hot modules or none."""


def build_kind(witness: str = WITNESS) -> BuildKind:
    """Return which build of the hot modules Python would import now."""
    spec = find_spec(witness)
    origin = spec.origin if spec is not None else None
    if origin is not None and origin.endswith(tuple(EXTENSION_SUFFIXES)):
        return "compiled"
    return "pure"


def version_line() -> str:
    """Return the output of `ottla --version`."""
    python = ".".join(map(str, sys.version_info[:3]))
    return f"ottla {__version__} ({build_kind()} build, Python {python})"
