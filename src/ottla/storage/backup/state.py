"""The files that keep a broker from damaging a backup or a restored copy of it.

`ottla-backup-state` says what a log directory is, unless it is an ordinary one. `.ottla-retention` has the static
settings under which the broker kept more than it would by default, because the properties file is not in a backup.
`.ottla-keep-expired` lists the topics whose retention the first start after a restore turns off.
"""

from __future__ import annotations

import logging
from collections.abc import Iterable, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Final

from ottla.config.broker_config import BrokerConfig
from ottla.config.broker_settings import BROKER_SETTINGS
from ottla.config.values import Value
from ottla.storage.fs.files import FileSystem
from ottla.storage.logdir.directory import DirectoryError

STATE_FILE: Final = "ottla-backup-state"
RETENTION_FILE: Final = ".ottla-retention"
KEEP_EXPIRED_FILE: Final = ".ottla-keep-expired"
_SHORTER: Final = "# shorter: "
"""Begins a line with a setting that keeps less than its default. Losing it is harmless, so no start needs it."""
_RETENTION_SETTINGS: Final = (
    {"log.retention.ms": 1, "log.retention.minutes": 60_000, "log.retention.hours": 3_600_000},
    {"log.cleanup.policy": 1},
    {"log.cleaner.enable": 1},
    {"log.cleaner.delete.retention.ms": 1},
    {"log.cleaner.min.compaction.lag.ms": 1},
    {"offsets.retention.minutes": 1},
)
"""Each with its synonyms in order of precedence, and their units. The last one has the default."""

_log = logging.getLogger(__name__)


class CopyState(StrEnum):
    INCOMPLETE_BACKUP = "incomplete backup"
    BACKUP = "backup"
    INCOMPLETE_RESTORE = "incomplete restore"
    RESTORED = "restored"
    """Until a broker has started on it."""


def read_state(filesystem: FileSystem, directory: str) -> str | None:
    """Return a `CopyState`, other text if the file is damaged, or None for an ordinary directory. Raises `OSError`."""
    path = f"{directory}/{STATE_FILE}"
    return filesystem.read(path).decode("ascii", "replace").strip() if filesystem.exists(path) else None


def write_state(filesystem: FileSystem, directory: str, state: CopyState) -> None:
    filesystem.replace(f"{directory}/{STATE_FILE}", f"{state}\n".encode())


def check_usable(filesystem: FileSystem, directories: Iterable[str], *, is_read_only: bool = False) -> bool:
    """Raise `DirectoryError` for an incomplete copy, or a backup that would change. Returns True after a restore."""
    is_restored = False
    for path in directories:
        state = None
        with suppress(PermissionError):  # opening the directory reports it, with the remedy
            state = read_state(filesystem, path)
        if state == CopyState.RESTORED:
            is_restored = True
        elif state in (CopyState.INCOMPLETE_BACKUP, CopyState.INCOMPLETE_RESTORE):
            command = "create" if state == CopyState.INCOMPLETE_BACKUP else "restore"
            raise DirectoryError(f"{path} is an {state}; run `ottla backup {command}` again, or remove it")
        elif state is not None and not is_read_only:
            raise DirectoryError(
                f"{path} is a backup, which must not change; make a data directory from it with "
                "`ottla backup restore`, or read it with `ottla serve --read-only`"
            )
    return is_restored


def forget_restore(filesystem: FileSystem, directories: Sequence[str]) -> None:
    """Make them ordinary directories for good, or a later start would fence the new clients. Raises `OSError`."""
    for path in directories:
        filesystem.remove(f"{path}/{KEEP_EXPIRED_FILE}")
        filesystem.remove(f"{path}/{STATE_FILE}")
        filesystem.sync_directory(path)


def write_kept_topics(filesystem: FileSystem, directory: str, topics: Iterable[str]) -> None:
    text = "".join(f"{topic}\n" for topic in topics)
    filesystem.replace(f"{directory}/{KEEP_EXPIRED_FILE}", text.encode())


def read_kept_topics(filesystem: FileSystem, directory: str) -> list[str]:
    """Raises `OSError`."""
    path = f"{directory}/{KEEP_EXPIRED_FILE}"
    return filesystem.read(path).decode("ascii", "replace").split() if filesystem.exists(path) else []


def format_retention(config: BrokerConfig) -> str:
    """Return a `name=value` line for each setting that keeps more data than its default, and a comment if less."""
    lines = []
    for synonyms in _RETENTION_SETTINGS:
        name = _find_explicit(config, synonyms)
        if name is None:
            continue
        last = [*synonyms][-1]
        default = _amount(BROKER_SETTINGS[last].effective_default, synonyms[last])
        amount = _amount(config.get(name), synonyms[name])
        if amount != default:
            prefix = _SHORTER if amount < default else ""
            lines.append(f"{prefix}{name}={config.raw[name].strip()}\n")
    return "".join(lines)


def required_settings(stored: str) -> list[str]:
    """Return the `name=value` lines without which the first start after a restore is refused."""
    return [line for line in stored.splitlines() if not line.startswith(_SHORTER)]


def original_settings(stored: str) -> dict[str, str]:
    """Return all retention settings in which the original broker differed from the defaults."""
    pairs = (line.removeprefix(_SHORTER).partition("=") for line in stored.splitlines())
    return {name: value for name, _, value in pairs if any(name in synonyms for synonyms in _RETENTION_SETTINGS)}


def read_retention(filesystem: FileSystem, directory: str) -> str:
    """Return what `store_retention` has stored. Raises `OSError`."""
    path = f"{directory}/{RETENTION_FILE}"
    return filesystem.read(path).decode("utf-8", "replace") if filesystem.exists(path) else ""


def check_retention(stored: str, config: BrokerConfig, *, is_restored: bool) -> None:
    """Warn of stored settings that are gone. After a restore, raise `DirectoryError`, and warn of lower ones."""
    absent, changed = [], []
    for line in required_settings(stored):
        old_name, _, text = line.partition("=")
        for synonyms in [one for one in _RETENTION_SETTINGS if old_name in one]:
            old = _amount(BROKER_SETTINGS[old_name].parse_stored(text), synonyms[old_name])
            if (name := _find_explicit(config, synonyms)) is None:
                absent.append(line)
            elif _amount(config.get(name), synonyms[name]) < old:
                changed.append(f"{name}={config.raw[name].strip()} instead of {line}")
    if absent and is_restored:
        raise DirectoryError(
            "this data was restored from a broker with other retention settings, and the defaults would delete some of "
            f"it; start with that broker's properties file, or with -o {' -o '.join(absent)} (any value is accepted)"
        )
    if absent:
        _log.warning("the last run had %s; the default retention now applies, and deletes more", ", ".join(absent))
    if changed and is_restored:
        _log.warning("the restored data gets a shorter retention than it had: %s", ", ".join(changed))


def store_retention(filesystem: FileSystem, directory: str, config: BrokerConfig) -> None:
    """Bring `.ottla-retention` up to date. A full disk must not prevent startup, so a failure is only logged."""
    try:
        if (text := format_retention(config)) != read_retention(filesystem, directory):
            filesystem.replace(f"{directory}/{RETENTION_FILE}", text.encode())
    except OSError as error:
        _log.warning("cannot store the retention settings, which a restore of this directory checks: %s", error)


def _find_explicit(config: BrokerConfig, synonyms: Iterable[str]) -> str | None:
    return next((name for name in synonyms if config.explicit(name) is not None), None)


def _amount(value: Value, unit: int) -> float:
    """Return a number that is larger for a value that keeps more."""
    if isinstance(value, bool):  # log.cleaner.enable, which keeps more if it is off
        return not value
    if isinstance(value, int):  # a time, which is unlimited if negative
        return float("inf") if value < 0 else value * unit
    return isinstance(value, tuple) and "delete" not in value  # log.cleanup.policy
