"""Named profiles: client properties files in `$XDG_CONFIG_HOME/ottla/profiles` (default: under `~/.config`)."""

import os
import re
from collections.abc import Mapping
from pathlib import Path
from urllib.parse import unquote

from ottla.common.config.properties import decode_properties, format_properties, read_properties
from ottla.common.config.values import ConfigError
lazy from ottla.common.system.whole_files import replacing


def profile_names() -> list[str]:
    """Return the names of all profiles, sorted. Raises `ConfigError` without a home directory."""
    return sorted(path.stem for path in _directory().glob("*.properties") if _is_valid(path.stem))


def profile_path(name: str) -> Path:
    """Return the path of a profile, which need not exist. Raises `ConfigError` if it can have none."""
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
    """Create or replace a profile atomically, readable only by its owner. Raises `ConfigError` or `OSError`.

    Relative file names are stored as absolute ones, so that the profile works in every directory.
    """
    text = format_properties({key: _with_absolute_paths(key, value, properties) for key, value in properties.items()})
    decode_properties(text.encode())  # refuse what could not be read back
    path = profile_path(name).resolve()
    path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
    with replacing(path, is_secret=True) as file:
        file.write(text.encode())


def _with_absolute_paths(key: str, value: str, properties: Mapping[str, str]) -> str:
    patterns = [
        rf"(\$\{{{re.escape(provider)}:)([^}}:]+)(?=:)"
        for provider in properties.get("config.providers", "").replace(",", " ").split()
    ]
    if key.endswith(".location") and value != "probe":  # librdkafka's name for the system's CAs
        patterns.append(r"^()(.+)$")
    elif key.endswith(".allowed.paths"):
        patterns.append(r"(^|,)([^,]+)")
    elif key == "sasl.jaas.config":
        patterns.append(r"""(\bssl\.\w+\.location\s*=\s*["'])([^"']+)""")
    elif key.endswith(".url") and re.match(r"file:[^/$]", value):
        return Path(_absolute(unquote(value.removeprefix("file:")))).as_uri()
    for pattern in patterns:
        value = re.sub(pattern, lambda found: found[1] + _absolute(found[2].strip()), value)
    return value


def _absolute(path: str) -> str:
    """Symbolic links are kept, because renewing a certificate often changes their target."""
    return path if not path or path.startswith("${") else str(Path(os.path.expanduser(path)).absolute())


def _is_valid(name: str) -> bool:
    return re.fullmatch(r"\w[\w.-]*", name) is not None


def _directory() -> Path:
    try:
        return Path(os.environ.get("XDG_CONFIG_HOME") or Path.home() / ".config", "ottla", "profiles")
    except RuntimeError:  # as in a container that runs under an arbitrary user id
        raise ConfigError(
            "profiles are kept in the home directory, but this user has none; set HOME or XDG_CONFIG_HOME"
        ) from None
