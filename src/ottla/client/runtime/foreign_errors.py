"""Reads and annotates the application's exceptions, without failing on their unusual attributes.

A frozen dataclass refuses new attributes. An error that forwards its attributes to a dict raises `KeyError` for a
missing one, which breaks `getattr`, `add_note` and, in older Pythons, the formatting of its traceback.
"""

import traceback


def attribute_of(holder: object, name: str) -> object:
    """Return an attribute, or None if reading it fails."""
    try:
        return getattr(holder, name)
    except Exception:
        return None


def add_note(error: BaseException, note: str) -> None:
    """Add a note to an error's traceback, like `BaseException.add_note`."""
    try:
        error.add_note(note)
    except Exception:
        vars(error).setdefault("__notes__", [note])


def format_error(error: BaseException) -> str | None:
    """Return an error's type and text, or None if Python cannot format it or one of its causes."""
    try:
        return "".join(traceback.format_exception_only(error)).strip()
    except Exception:
        return None
