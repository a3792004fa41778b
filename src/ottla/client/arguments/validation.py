"""Checks public arguments and settings against their annotations, so that a mistake is reported at the call.

An unambiguous equivalent is converted: a plain tuple to a named one, a number or name to an enum member, `1e6` to an
integer. Anything else raises `TypeError` or `ValueError`. Annotations are evaluated on first use, so the types of
checked parameters must be imported at run time. `Annotated[T, converter]` replaces the check of `T`.
A `Literal` beside an enum lists its names for type checkers, and is not checked.
"""

import inspect
import math
import operator
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import fields
from enum import Enum
from functools import cache, partial, wraps
from numbers import Real
from types import FunctionType, MethodDescriptorType, NoneType
from typing import Annotated, Any, Final, Literal, TypeAliasType, Union, cast, get_args, get_origin
lazy from difflib import get_close_matches

from ottla.common.config.values import INT32_MAX, INT64_MAX, ConfigError
from ottla.common.inputs.times import ExactTime
from ottla.common.protocol.primitives import EncodeError

type Converter = Callable[[str, Any], Any]
"""Takes the name to use in error messages and a value; returns the value in its annotated type."""

NON_NEGATIVE: Final = (0, INT64_MAX)
POSITIVE: Final = (1, INT64_MAX)
NON_NEGATIVE_INT32: Final = (0, INT32_MAX)
POSITIVE_INT32: Final = (1, INT32_MAX)


def wrong_type(name: str, value: object, expected: str) -> TypeError:
    """Return the error for an argument. It omits the value, which may be a secret."""
    error = TypeError(f"{name} has type {type(value).__name__}; expected {expected}")
    vars(error).update(argument=name, expected=expected)  # a union combines the errors of its options
    return error


def nearest(name: str, known: Iterable[str], similarity: float = 0.5) -> str | None:
    """Return the most similar known name, ignoring case and separators."""
    by_letters = {_letters(candidate): candidate for candidate in known}
    matches = get_close_matches(_letters(name), by_letters, n=1, cutoff=similarity)
    return by_letters[matches[0]] if matches else None


def _letters(name: str) -> str:
    return "".join(filter(str.isalnum, name.lower()))


def unknown(kind: str, name: object, known: Iterable[str]) -> str:
    """Return the error message for an unknown name."""
    match = nearest(str(name), known)
    return f"unknown {kind} {name!r}" + (f"; did you mean {match!r}?" if match else "")


def checked_arguments[ClassT: type](cls: ClassT) -> ClassT:
    """Check the arguments of a class's constructor and public methods, except those marked `hot_path`."""
    for name, method in list(vars(cls).items()):
        is_public = name == "__init__" or not name.startswith("_")
        if is_public and inspect.isfunction(method) and not hasattr(method, "is_hot_path"):
            setattr(cls, name, _checked(method))
    return cls


def hot_path[FunctionT: Callable[..., Any]](method: FunctionT) -> FunctionT:
    """Exempt a method that may run for every record from `checked_arguments`. It must reject bad input itself."""
    vars(method)["is_hot_path"] = True
    return method


def check_fields(instance: Any) -> None:
    """Check and convert the fields of a frozen dataclass."""
    for field in fields(instance):
        value = getattr(instance, field.name)
        if value is not field.default and (convert := _field_converter(instance.__class__, field.name)):
            object.__setattr__(instance, field.name, convert(field.name, value))


def check_settings(settings: Any, **limits: tuple[int, int]) -> None:
    """Like `check_fields`, with inclusive limits for sizes and durations.

    For those, infinity or a float beyond 64 bits stands for the upper limit.
    """
    for field in fields(settings):
        value = getattr(settings, field.name)
        if field.name in limits and value is not field.default:
            low, high = limits[field.name]
            value = _number(field.name, value)
            if isinstance(value, float) and value > INT64_MAX:
                value = high
            if not low <= value <= high:
                raise ConfigError(f"{field.name} is {value}; expected {low} to {high}")
            object.__setattr__(settings, field.name, math.ceil(value) if field.type is int else value)
    check_fields(settings)


def conform(name: str, value: object, annotation: Any) -> Any:
    """Return one argument in its annotated type."""
    return _converter(annotation)(name, value)


# ---- signatures


def _checked(method: Callable[..., Any]) -> Callable[..., Any]:
    code = method.__code__  # the annotations may name the class, which does not exist yet
    if code.co_argcount + code.co_kwonlyargcount == 1 and not code.co_flags & inspect.CO_VARARGS:
        return method
    signature = cache(partial(inspect.signature, method))

    @cache
    def converter_of(name: str) -> Converter:
        parameter = signature().parameters[name]
        convert = _declared(parameter.annotation, parameter.default)
        return partial(_items, convert) if parameter.kind is parameter.VAR_POSITIONAL else convert

    @wraps(method)
    def call(*arguments: object, **options: object) -> Any:
        __tracebackhide__ = True
        try:
            bound = signature().bind(*arguments, **options)
        except TypeError as error:
            problem = _unknown_keyword(options, signature().parameters) or error
            raise TypeError(f"{method.__qualname__}(): {problem}") from None
        for name, value in bound.arguments.items():
            if name != "self":
                bound.arguments[name] = converter_of(name)(name, value)
        return method(*bound.args, **bound.kwargs)

    @wraps(method)
    async def call_async(*arguments: object, **options: object) -> Any:
        __tracebackhide__ = True
        return await call(*arguments, **options)

    return call_async if inspect.iscoroutinefunction(method) else call


def _unknown_keyword(options: Iterable[str], parameters: Mapping[str, inspect.Parameter]) -> str | None:
    known = [name for name, one in parameters.items() if name != "self" and one.kind is not one.VAR_POSITIONAL]
    return next((unknown("option", name, known) for name in options if name not in known), None)


@cache
def _field_converter(cls: Any, name: str) -> Converter | None:
    """Return None for a field that an application's subclass adds."""
    owner = next(base for base in reversed(cls.__mro__) if name in getattr(base, "__dataclass_fields__", ()))
    field = owner.__dataclass_fields__[name]
    return _declared(field.type, field.default) if owner.__module__.startswith("ottla.") else None


def _declared(annotation: object, default: object) -> Converter:
    """Return the converter of a parameter or field. None may stand for an empty default."""
    convert = _converter(annotation)
    if default in ("", ()):
        return lambda name, value: default if value is None else convert(name, value)
    return convert


@cache
def _converter(annotation: Any) -> Converter:
    origin, parts = get_origin(annotation), get_args(annotation)
    if isinstance(alias := origin or annotation, TypeAliasType):
        return _converter(alias.__value__)
    if origin is None:
        return _SIMPLE.get(annotation) or _class_converter(annotation)
    if origin is Annotated:
        return cast("Converter", parts[1])
    if origin is Union:
        options = [_converter(part) for part in parts if part is not NoneType and get_origin(part) is not Literal]
        return partial(_union, options, NoneType in parts)
    if origin is Callable:
        return check_callback if parts[1] is object else _function
    if origin is type or hasattr(origin, "__parameters__"):  # type parameters are left to type checkers
        return _class_converter(origin)
    if issubclass(origin, Mapping):
        return partial(_mapping, _converter(parts[0]), _converter(parts[1]))
    return partial(_items, _converter(parts[0]))


def _class_converter(cls: Any) -> Converter:
    if issubclass(cls, Enum):
        return partial(_member, cls)
    if hasattr(cls, "_fields"):
        hints, defaults = cls.__annotations__, cls._field_defaults
        converters = {field: _declared(hints[field], defaults.get(field)) for field in cls._fields}
        return partial(_named_tuple, cls, converters)
    if hasattr(cls, "__dataclass_fields__"):
        return partial(_instance, cls, ())
    methods = [name for name, member in vars(cls).items() if isinstance(member, FunctionType | MethodDescriptorType)]
    interface = [name for name in methods if name == "__call__" or name[0] != "_"]
    return partial(_instance, cls, interface)


# ---- converters


def _boolean(name: str, value: object) -> bool:
    if not hasattr(value, "__bool__"):  # any text or list would count as true
        raise wrong_type(name, value, "True or False")
    return bool(value)


def _integer(name: str, value: Any) -> int:
    try:
        number = int(value) if isinstance(value, float) and value.is_integer() else operator.index(value)
    except TypeError:
        raise wrong_type(name, value, "an integer") from None
    if not -INT64_MAX - 1 <= number <= INT64_MAX:
        raise EncodeError(f"{name} is {number}; expected an integer that fits in 64 bits")
    return value if isinstance(value, ExactTime) else number


def _number(name: str, value: Any) -> Any:
    if not isinstance(value, Real):
        raise wrong_type(name, value, "a number")
    if math.isnan(value):
        raise ValueError(f"{name} is NaN; expected a number")
    return value


def _text(name: str, value: object) -> str:
    if not isinstance(value, str):
        raise wrong_type(name, value, "a string")
    value.encode()  # a lone surrogate must fail here, not in a request shared with other calls
    return value


def _bytes(name: str, value: Any) -> bytes:
    try:
        return value if isinstance(value, bytes) else bytes(memoryview(value))
    except TypeError:
        raise wrong_type(name, value, "bytes") from None


def _function(name: str, value: object) -> object:
    if not callable(value):
        raise wrong_type(name, value, "a function")
    return value


def check_callback(name: str, value: object) -> object:
    """Check a function whose result is discarded, so that the body of an `async def` would never run."""
    code = getattr(value, "__code__", None)  # several times faster than `inspect.iscoroutinefunction`
    if code.co_flags & inspect.CO_COROUTINE if code else inspect.iscoroutinefunction(_function(name, value)):
        raise TypeError(f"{name} is never awaited; expected a plain function instead of `async def`")
    return value


def _member(cls: type[Enum], name: str, value: object) -> Enum:
    key = value.name if isinstance(value, Enum) and not isinstance(value, str) else value
    if not isinstance(key, str | int):
        raise wrong_type(name, value, cls.__name__)
    for member in cls:
        if member.name == key.upper() if isinstance(key, str) else member.value == key:
            return member
    raise ValueError(f"{name} is {value!r}; expected one of {', '.join(cls.__members__)}")


def _named_tuple(cls: Any, converters: Mapping[str, Converter], name: str, value: Any) -> object:
    if type(value) is not cls:
        if isinstance(value, cls) and type(value).__module__ == cls.__module__ and vars(value):
            return value  # our own subclass carries more than its fields
        required = len(converters) - len(cls._field_defaults) or 1  # as a filter, () would select everything
        if all(hasattr(value, field) for field in converters):  # another library's type, in any field order
            value = [getattr(value, field) for field in converters]
        elif type(value) not in (tuple, list) or not required <= len(value) <= len(converters):
            raise wrong_type(name, value, f"{cls.__name__}({', '.join(converters)})")
    pairs = zip(converters.items(), value, strict=False)
    return cls(*[convert(f"{field} of {name}", item) for (field, convert), item in pairs])


def _instance(cls: type, interface: Collection[str], name: str, value: object) -> object:
    """Accept an instance, or a duck-typed object that has a method of `interface`."""
    if cls in value.__class__.__mro__:
        return value
    if isinstance(value, type) or not any(hasattr(value, method) for method in interface):
        raise wrong_type(name, value, f"an instance of {cls.__name__}")
    return value


def _items(convert: Converter, name: str, value: object) -> Collection[object]:
    if isinstance(value, str | bytes | bytearray) or not isinstance(value, Iterable):
        raise wrong_type(name, value, f"a list of {name.rpartition(' ')[2].replace('_', ' ')}")
    if name == "bootstrap" and isinstance(value, Mapping):
        _refuse_properties(value)
    item_name = f"an item of {name}"
    items = [convert(item_name, item) for item in value]
    return tuple(items) if isinstance(value, tuple) else items


def _refuse_properties(bootstrap: Mapping[object, object]) -> None:
    """Refuse the dict that confluent-kafka's clients take. As a list, its keys would be looked up as host names."""
    if any(_letters(str(key)) in ("bootstrapservers", "metadatabrokerlist") for key in bootstrap):
        raise TypeError(
            'bootstrap is a dict of properties; expected addresses, such as "localhost:9092". '
            "ottla.client.ClientProperties(properties) converts such a dict into `bootstrap` and the other arguments"
        )


def _mapping(convert_key: Converter, convert_value: Converter, name: str, value: Any) -> dict[object, object]:
    if not hasattr(value, "items"):
        raise wrong_type(name, value, "a dict")
    key_name = f"a key of {name}"
    return {convert_key(key_name, key): convert_value(f"{name}[{key}]", item) for key, item in value.items()}


def _union(options: Iterable[Converter], is_optional: bool, name: str, value: object) -> object:
    if value is None and is_optional:
        return None
    errors: list[TypeError] = []
    for convert in options:
        try:
            return convert(name, value)
        except TypeError as error:
            errors.append(error)
    nested = next((one for one in errors if vars(one).get("argument") != name), None)
    if nested is not None:
        raise nested
    expected = dict.fromkeys(vars(one)["expected"] for one in errors)
    raise wrong_type(name, value, " or ".join(expected))


_SIMPLE: Final[Mapping[object, Converter]] = {
    Any: lambda _, value: value,
    bool: _boolean,
    bytes: _bytes,
    float: _number,
    int: _integer,
    str: _text,
}
