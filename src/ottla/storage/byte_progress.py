"""The callbacks through which a long copy or check reports its progress. The command line draws a bar from them."""

from collections.abc import Callable
from typing import TypeAlias

Advance: TypeAlias = Callable[[int], None]
"""Receives each completed number of bytes."""
StartProgress: TypeAlias = Callable[[int], Advance]
"""Receives the total number of bytes, before the work begins."""
