"""Keep records from the other users of a machine, who could otherwise read the files whatever the ACLs say."""

import os
import stat
from collections.abc import Iterator
from contextlib import contextmanager


@contextmanager
def closed_to_others() -> Iterator[None]:
    """Give other users no access to what this process and its children create. The group's access stays as it is."""
    umask = os.umask(0o077)  # the only way to read it
    os.umask(umask | stat.S_IRWXO)
    try:
        yield
    finally:
        os.umask(umask)


def is_open_to_others(path: str) -> bool:
    """Whether a file exists, and has a mode that lets every user read it."""
    try:
        return bool(os.stat(path).st_mode & stat.S_IROTH)
    except OSError:
        return False
