"""The error of a search."""


class SearchError(Exception):
    """A filter or field path is invalid, or a record exceeds a limit. The message is for the user."""
