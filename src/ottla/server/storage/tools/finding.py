"""What the offline tools report."""

from typing import NamedTuple


class Finding(NamedTuple):
    """A problem in a file. `loses_bytes` is how much a repair removes, and `saved_as` where it has put them."""

    path: str
    problem: str
    loses_bytes: int = 0
    saved_as: str | None = None
