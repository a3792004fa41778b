"""Dicts that know the name of their type. Two kinds of event may have the same fields, and differ only in that name."""

from __future__ import annotations

from collections.abc import Collection, Iterable
from typing import Any

from ottla.schemas.json_text import shortened
from ottla.schemas.mismatch import Mismatch


class BranchRecord(dict[str, Any]):
    """A decoded record that remembers its type's full name, so that it is encoded as the same branch again."""

    name = ""


class ModelRecord(dict[str, Any]):
    """The fields of a model's instance. Unlike a plain dict, it never takes the first of several types that it fits.

    Attributes:
        names: The names of its class, followed by those of the base class that its field declares.
        rivals: The names of the other models in its union.
        tags: The fields whose values tell the models of that union apart.
    """

    names: tuple[str, ...] = ()
    rivals: Collection[str] = ()
    tags: Collection[str] = ()

    @property
    def label(self) -> str:
        return self.names[0] if self.names else "value"

    def namesakes(self, full_names: Collection[str]) -> list[str]:
        """Return the types that are named like the model, or else like its base class."""
        for name in self.names:
            if found := [full_name for full_name in full_names if is_named(full_name, [name])]:
                return found
        return []

    def check_type(self, full_name: str) -> None:
        """Raise `Mismatch` for a type that a reader would take for another model."""
        if is_named(full_name, self.rivals):
            raise Mismatch(f"a {self.label} cannot be stored as {shortened(full_name)}, which names another model")

    def ambiguity(self, full_names: Iterable[str]) -> Mismatch:
        """Return the error for several types that all fit."""
        listed = shortened(" and ".join(full_names), 200)
        return Mismatch(f"a {self.label} fits {listed}; give its model the name of one, as class name or title")


def is_named(full_name: str, names: Collection[str]) -> bool:
    """Return whether a type has one of these names, with or without its namespace."""
    return full_name in names or full_name.rpartition(".")[2] in names


def branch_record(full_name: str, fields: dict[str, Any]) -> BranchRecord:
    record = BranchRecord(fields)
    record.name = full_name
    return record
