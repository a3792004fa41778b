"""Dicts that know the name of their type. Two kinds of event may have the same fields, and differ only in that name."""

from collections.abc import Collection, Iterable, Mapping
from typing import Any

from ottla.common.inputs.wording import shortened
from ottla.common.schemas.mismatch import Mismatch


class BranchRecord(dict[str, Any]):
    """A decoded record that remembers its type's full name, so that it is encoded as the same branch again.

    Attributes:
        options: The names of all the records that its writer could choose from, if the writer had a choice.
    """

    name = ""
    options: Collection[str] = ()

    @property
    def is_chosen(self) -> bool:
        """Whether its writer chose the type among several. Otherwise any record in its place has that name."""
        return bool(self.options)


class ModelRecord(dict[str, Any]):
    """The fields of a model's instance. Unlike a plain dict, it never takes the first of several types that it fits.

    Attributes:
        names: The names of its class, followed by those of the base class that its field declares.
        rivals: The names of the other models in its union.
        twins: The names of those that only a name tells it apart from.
        tags: The fields whose values tell the models of that union apart, each with the values of the other models.
        preset: The fields whose default is not None. A reader gives them that default if a record lacks them.
    """

    names: tuple[str, ...] = ()
    rivals: Collection[str] = ()
    twins: Collection[str] = ()
    tags: Mapping[str, Collection[object]] = frozendict()
    preset: Collection[str] = ()

    @property
    def label(self) -> str:
        return self.names[0] if self.names else "value"

    def namesakes(self, full_names: Collection[str]) -> list[str]:
        """Return the types that are named like the model, or else like its base class."""
        for name in self.names:
            if found := [full_name for full_name in full_names if is_named(full_name, [name])]:
                return found
        return []

    def has_tag_of(self, full_name: str, defaults: Mapping[str, object]) -> bool:
        """Return whether a type, whose fields have these defaults, stands for the model's tag."""
        return any(_stands_for(full_name, defaults, tag, self[tag]) for tag in self.tags if tag in self)

    def check_tag(self, full_name: str, defaults: Mapping[str, object]) -> None:
        """Raise `Mismatch` for a type that stands for another model's tag."""
        for tag, values in self.tags.items():
            if any(value != self.get(tag) and _stands_for(full_name, defaults, tag, value) for value in values):
                raise Mismatch(f"a {self.label} cannot be stored as {shortened(full_name)}, which has another {tag}")

    def check_type(self, full_name: str, *, is_chosen: bool = False) -> None:
        """Raise `Mismatch` for a type that a reader would take for another model. See `BranchRecord.is_chosen`."""
        if self.rivals and is_named(full_name, self.rivals if is_chosen else self.twins):
            raise Mismatch(f"a {self.label} cannot be stored as {shortened(full_name)}, which names another model")

    def ambiguity(self, full_names: Iterable[str]) -> Mismatch:
        """Return the error for several types that all fit."""
        listed = shortened(" and ".join(full_names), 200)
        return Mismatch(f"a {self.label} fits {listed}; give its model the name of one, as class name or title")


def _stands_for(full_name: str, defaults: Mapping[str, object], tag: str, value: object) -> bool:
    """Return whether a tag's value is a type's name in any case, or the default of its field."""
    return str(value).lower() == full_name.rpartition(".")[2].lower() or (tag in defaults and defaults[tag] == value)


def is_named(full_name: str, names: Collection[str]) -> bool:
    """Return whether a type has one of these names, with or without its namespace."""
    return full_name in names or full_name.rpartition(".")[2] in names


def branch_record(full_name: str, fields: dict[str, Any], *, options: Collection[str] = ()) -> BranchRecord:
    record = BranchRecord(fields)
    record.name, record.options = full_name, options
    return record
