"""Positions in many partitions, in a form that fits the length to which proxies limit a URL."""

import zlib
from collections import OrderedDict
from hashlib import sha256
from typing import Final

from ottla.server.console.problems import Rejected

MAX_INLINE_LENGTH: Final = 1000
CAPACITY: Final = 1000
_STORED: Final = "~"


class CursorExpired(Rejected):
    """The console has restarted or has dropped a stored cursor."""

    def __init__(self) -> None:
        super().__init__("This position is no longer known. Apply the filter to start again.", 410)


class Cursors:
    """Passes short cursors through, and keeps the most recently used long ones under a digest."""

    def __init__(self) -> None:
        self._stored: OrderedDict[str, bytes] = OrderedDict()

    def shorten(self, cursor: str) -> str:
        """Return what stands for `cursor` in a URL."""
        if len(cursor) <= MAX_INLINE_LENGTH:
            return cursor
        name = _STORED + sha256(cursor.encode()).hexdigest()[:32]
        self._stored[name] = zlib.compress(cursor.encode(), 1)
        self._stored.move_to_end(name)
        if len(self._stored) > CAPACITY:
            self._stored.popitem(last=False)
        return name

    def expand(self, text: str) -> str:
        """Invert `shorten`. Raises `CursorExpired`."""
        if not text.startswith(_STORED):
            return text
        if text not in self._stored:
            raise CursorExpired
        self._stored.move_to_end(text)
        return zlib.decompress(self._stored[text]).decode()
