"""The error of the encoders and decoders, which learns its place as it passes through the enclosing values."""

from ottla.common.schemas.model import InvalidValue
from ottla.common.schemas.paths import path_of


class Mismatch(Exception):
    """A value does not match its type."""

    def __init__(self, problem: str, path: tuple[str | int, ...] = ()) -> None:
        self.problem = problem
        self.path = path

    def inside(self, step: str | int | None) -> Mismatch:
        """Return this error as seen from the enclosing value, if there is one."""
        return self if step is None else type(self)(self.problem, (step, *self.path))

    def public(self, root: str | None = None) -> InvalidValue:
        """Return the error for callers. Its message names the place, starting at `root` if that is given."""
        place = path_of(self.path if root is None else (root, *self.path))
        return InvalidValue(f"{place}: {self.problem}", path=self.path, problem=self.problem)
