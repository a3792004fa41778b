"""Read the small files that settings refer to: key stores, JAAS files and secrets."""

import os
import stat
from typing import Final

from ottla.common.config.properties import decode_text
from ottla.common.config.values import ConfigError

MAX_FILE_BYTES: Final = 16 * 1024 * 1024


def read_file(setting: str, path: str) -> bytes:
    """Return a file's content. Raises `ConfigError`, naming `setting`, if it is unreadable or too large."""
    try:
        status = os.stat(path)
        if stat.S_ISREG(status.st_mode) and status.st_size <= MAX_FILE_BYTES:  # a pipe or device could block forever
            with open(path, "rb") as file:
                return file.read()
    except OSError as error:
        raise ConfigError(f"{setting}: cannot read {path}: {error.strerror}") from None
    except ValueError:
        raise ConfigError(f"{setting}: {path!r} is not a valid path") from None
    raise ConfigError(f"{setting}: {path} must be a regular file of at most {MAX_FILE_BYTES >> 20} MiB")


def read_text(setting: str, path: str) -> str:
    """Return a text file's content, decoded by `decode_text`. Raises `ConfigError`."""
    data = read_file(setting, path)
    try:
        return decode_text(data)
    except ConfigError as error:
        raise ConfigError(f"{setting}: {path}: {error}") from None
