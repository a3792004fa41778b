"""Named profiles: client properties files in `$XDG_CONFIG_HOME/ottla/profiles` (default: under `~/.config`)."""

from __future__ import annotations

import os
import re
from collections.abc import Mapping
from pathlib import Path

from ottla.config.properties import format_properties, read_properties
from ottla.config.values import ConfigError


def profile_names() -> list[str]:
    """Return the names of all profiles, sorted."""
    return sorted(path.stem for path in _directory().glob("*.properties") if _is_valid(path.stem))


def profile_path(name: str) -> Path:
    """Return the path of a profile, which need not exist. Raises `ConfigError` for an invalid name."""
    if not _is_valid(name):
        raise ConfigError(f"invalid profile name {name!r}; use letters, digits, '.', '_' and '-'")
    return _directory() / f"{name}.properties"


def read_profile(name: str) -> dict[str, str]:
    """Return a profile's properties. Raises `ConfigError` if it is missing or malformed, `OSError` if unreadable."""
    try:
        return read_properties(profile_path(name))
    except FileNotFoundError:
        available = ", ".join(profile_names()) or "none"
        raise ConfigError(f"profile {name!r} does not exist in {_directory()} (available: {available})") from None


def write_profile(name: str, properties: Mapping[str, str]) -> None:
    """Create or replace a profile atomically, readable only by its owner. Raises `ConfigError` or `OSError`."""
    from tempfile import TemporaryDirectory

    path = profile_path(name).resolve()
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with TemporaryDirectory(dir=path.parent) as staging:
        staged = Path(staging, path.name)
        staged.touch(mode=0o600)
        staged.write_text(format_properties(properties), encoding="utf-8")
        staged.replace(path)


def _is_valid(name: str) -> bool:
    return re.fullmatch(r"\w[\w.-]*", name) is not None


def _directory() -> Path:
    return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "ottla", "profiles")
