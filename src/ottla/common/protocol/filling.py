"""Initialize struct fields. Separate from `schema`, which mypyc cannot compile."""

from collections.abc import Callable


def set_fields(
    target: object,
    values: dict[str, object],
    constants: dict[str, object],
    factories: list[tuple[str, Callable[[], object]]],
) -> None:
    """Set the given fields and default the rest. Raises `AttributeError` for an unknown field."""
    for name, value in (constants | values).items():
        setattr(target, name, value)
    for name, make in factories:
        if name not in values:
            setattr(target, name, make())
