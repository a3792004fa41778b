"""Kafka's config providers (KIP-421): resolve `${provider:[path:]key}` from files and environment variables.

Placeholders are resolved once, at startup, and only in the broker's properties. They have no effect in a static JAAS
file or in a dynamic config.
"""

import os
import re
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Final

from ottla.common.config.files import read_text
from ottla.common.config.properties import check_utf8, parse_properties
from ottla.common.config.values import ConfigError

_PACKAGE: Final = "org.apache.kafka.common.config.provider."
_PLACEHOLDER: Final = re.compile(r"\$\{(?P<provider>[^}:]*):(?:(?P<path>[^}:]*):)?(?P<key>[^}]*)\}")

type _Lookup = Callable[[str, str, str], str | None]
"""Takes the setting being resolved, a path and a key."""


def resolve_placeholders(properties: Mapping[str, str]) -> dict[str, str]:
    """Return `properties` with placeholders replaced, and without the `config.providers.*` entries.

    Raises:
        ConfigError: A provider is unsupported or has no value for a placeholder. Kafka keeps such a placeholder as
            text, which would make it the password.
    """
    aliases = (properties.get("config.providers") or "").replace(",", " ").split()
    providers = {alias: _provider(alias, properties) for alias in aliases}

    def replace(setting: str, match: re.Match[str]) -> str:
        lookup = providers.get(match["provider"])
        if lookup is None:
            return match[0]
        value = lookup(setting, match["path"] or "", match["key"])
        if value is None:
            raise ConfigError(f"{setting}: the config provider has no value for {match[0]}")
        return value

    return {
        name: _PLACEHOLDER.sub(partial(replace, name), text)
        for name, text in properties.items()
        if not name.startswith("config.providers.")
    }


def _provider(alias: str, properties: Mapping[str, str]) -> _Lookup:
    prefix = f"config.providers.{alias}"
    class_name = properties.get(f"{prefix}.class", "").strip()
    allowed_paths = properties.get(f"{prefix}.param.allowed.paths", "")
    if class_name == _PACKAGE + "FileConfigProvider":
        return partial(_from_file, allowed_paths)
    if class_name == _PACKAGE + "DirectoryConfigProvider":
        return partial(_from_directory, allowed_paths)
    if class_name == _PACKAGE + "EnvVarConfigProvider":
        try:
            allowed = re.compile(properties.get(f"{prefix}.param.allowlist.pattern", ".*"))
        except re.error as error:
            raise ConfigError(f"{prefix}.param.allowlist.pattern: {error}") from None
        return lambda setting, path, key: os.environ.get(key) if not path and allowed.fullmatch(key) else None
    raise ConfigError(
        f"{prefix}.class: {class_name!r} is not supported; "
        f"expected {_PACKAGE}FileConfigProvider, DirectoryConfigProvider or EnvVarConfigProvider"
    )


def _from_file(allowed_paths: str, setting: str, path: str, key: str) -> str | None:
    value = parse_properties(_read_allowed(allowed_paths, setting, path)).get(key)
    check_utf8(value or "", f"{setting}: {key} in {path}")
    return value


def _from_directory(allowed_paths: str, setting: str, path: str, key: str) -> str:
    value = _read_allowed(allowed_paths, setting, os.path.join(path, key))
    check_utf8(value, f"{setting}: {key} in {path}")
    return value


def _read_allowed(allowed_paths: str, setting: str, path: str) -> str:
    roots = [Path(root.strip()).resolve() for root in allowed_paths.split(",") if root.strip()]
    if roots and not any(Path(path).resolve().is_relative_to(root) for root in roots):
        raise ConfigError(f"{setting}: {path} is outside the config provider's allowed.paths")
    return read_text(setting, path)
