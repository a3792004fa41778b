"""Compare `--json` output with its documented shape."""

from typing import Final

from tools.reference.json_shapes import BASE64_SUFFIX, Shape

KINDS: Final[dict[str, tuple[type, ...]]] = {"text": (str,), "number": (int, float), "yes/no": (bool,)}


def misfit(shape: Shape, value: object, where: str = "", absent: tuple[str, ...] = ()) -> str | None:
    """Return where and how a value is not what a shape says, None where it is."""
    if isinstance(shape, str):
        if value is None:
            return None if shape.endswith("?") or shape == "any" else f"{where} is null"
        kinds = KINDS.get(shape.removesuffix("?"), (object,))
        is_other = isinstance(value, bool) and bool not in kinds and shape != "any"
        return f"{where} is {value!r}, not {shape}" if is_other or not isinstance(value, kinds) else None
    if value is None:
        return None  # a list or an object that is not known
    if isinstance(shape, list):
        if not isinstance(value, list):
            return f"{where} is no list"
        found = (misfit(shape[0], one, f"{where}[{index}]", absent) for index, one in enumerate(value))
        return next((text for text in found if text is not None), None)
    if not isinstance(value, dict):
        return f"{where} is no object"
    names = {name.removesuffix(BASE64_SUFFIX) for name in value}
    if "*" not in shape and (names - shape.keys() or shape.keys() - names - set(absent)):
        return f"{where} has {sorted(names)}, not {sorted(shape)}"
    found = (
        misfit(shape.get(name, shape.get("*", "text")), one, f"{where}.{name}", absent) for name, one in value.items()
    )
    return next((text for text in found if text is not None), None)
