"""The errors of a search. Their messages are for the user."""

from typing import Final

TOO_DEEP: Final = "it is nested too deeply"


class SearchError(Exception):
    """A filter or field path is invalid."""


class Unexaminable(Exception):
    """The answer depends on a part of a record that could not be decoded or exceeds a limit."""
