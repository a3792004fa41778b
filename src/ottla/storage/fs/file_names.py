"""Tells a log's files from others in a partition directory, such as `gc.log` or macOS's `._*` files."""

from __future__ import annotations

import os
import re
from collections.abc import Iterable
from typing import Final

from ottla.model import METADATA_TOPIC

OFFSET_DIGITS: Final = 20
"""Digits of an offset in a file name."""
POSITIONS_NAME: Final = "jafka.positions"

_MAX_STEM: Final = f"{2**63 - 1:020d}"
_LOG_FILE: Final = (
    r"(?:[0-9]{20}(?:\.(?:log|index|timeindex|txnindex|snapshot|jafka)|-[0-9]{10}\.checkpoint)"
    r"|partition\.metadata|leader-epoch-checkpoint|quorum-state|recovery-point|flush-failed|corrupt"
    r"|resume-points|jafka\.positions)"
    r"(?:\.(?:deleted|cleaned|swap|tmp))*|(?:moved|probe)(?:\.tmp)+"
)


def file_offsets(names: Iterable[str], suffix: str) -> list[int]:
    """Return the sorted offsets of the files named `<20 digits><suffix>`."""
    length = OFFSET_DIGITS + len(suffix)
    stems = [name[:OFFSET_DIGITS] for name in names if len(name) == length and name.endswith(suffix)]
    return sorted([int(stem) for stem in stems if stem.isascii() and stem.isdecimal() and stem <= _MAX_STEM])


def is_log_file(name: str) -> bool:
    """True for a name that a broker creates in a partition directory."""
    return re.fullmatch(_LOG_FILE, name) is not None


def directory_mode(path: str) -> int:
    """Return the mode of a new directory. The metadata log's is private, because it holds credentials."""
    return 0o700 if os.path.basename(path) == f"{METADATA_TOPIC}-0" else 0o777
