"""Generic classes whose subclasses may name `typing.Generic` first, as in `class Typed(Generic[T], Producer)`.

Programs did so before the clients had type parameters. Python rejects that order of bases if `Producer` itself inherits
from `typing.Generic`. So the client's public classes use this module's `Generic`, which is that of `typing` for type
checkers, and an unrelated class with the same behaviour at run time.
"""

import typing
from types import GenericAlias
from typing import TYPE_CHECKING, Any, NamedTuple, TypeVar

T = TypeVar("T")


class _GenericTuple(NamedTuple, typing.Generic[T]):
    """A generic named tuple gets a copy of `Generic.__class_getitem__` that needs only a class's `__parameters__`."""


if TYPE_CHECKING:
    from typing import Generic as Generic  # noqa: PLC0414
else:

    class Generic:
        __slots__ = ()

        def __class_getitem__(cls, arguments: Any) -> Any:
            if cls is Generic:  # a declaration of type parameters
                return GenericAlias(cls, arguments)
            return _GenericTuple.__class_getitem__.__func__(cls, arguments)

        def __init_subclass__(cls, **options: Any) -> None:
            cls.__parameters__ = GenericAlias(cls, vars(cls).get("__orig_bases__", ())).__parameters__
            super().__init_subclass__(**options)


def generic_tuple(cls: type[T]) -> type[T]:
    """Replace `typing.Generic` in a named tuple, whose definition accepts no other base."""
    cls.__bases__ = (tuple, Generic)
    return cls
