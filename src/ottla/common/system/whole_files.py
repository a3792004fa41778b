"""Write a file for the user, who never sees a part of it."""

import os
import secrets
import shutil
from collections.abc import Iterator
from contextlib import contextmanager
from functools import partial
from pathlib import Path
from typing import BinaryIO


@contextmanager
def replacing(path: str | os.PathLike[str], *, is_secret: bool = False) -> Iterator[BinaryIO]:
    """Provide a new file, which gets the name `path` only if the block ends without an error.

    The file gets the permissions of the file that it replaces, and a symbolic link is followed. If the file
    `is_secret`, only its owner can read it, and it replaces the link itself.
    """
    target = Path(path if is_secret else os.path.realpath(path))
    temporary = target.with_name(f".{target.name[:100]}.{secrets.token_hex(4)}.tmp")
    try:
        with open(temporary, "xb", opener=partial(os.open, mode=0o600 if is_secret else 0o666)) as file:
            if target.exists() and not is_secret:  # a private file must stay private
                shutil.copymode(target, temporary)
            yield file
            file.flush()
            os.fsync(file.fileno())
        temporary.replace(target)
    finally:
        temporary.unlink(missing_ok=True)
