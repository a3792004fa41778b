"""The callbacks through which a long copy or check reports its progress. The command line draws a bar from them."""

from collections.abc import Callable

type Advance = Callable[[int], None]
"""Receives each completed number of bytes."""
type StartProgress = Callable[[int], Advance]
"""Receives the total number of bytes, before the work begins."""
