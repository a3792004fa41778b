"""How a tool tells its user what it is doing. The caller decides where the lines go."""

from collections.abc import Callable
from typing import NamedTuple


class Reporter(NamedTuple):
    """Each callback takes one line. `say` is for progress and remarks, and `warn` for possible harm."""

    say: Callable[[str], None]
    warn: Callable[[str], None]
