"""A mypy plugin that reports `Steps` which never run, usually because `yield from` is missing.

Calling a generator function executes none of its body, so a discarded `log.wait_durable()` silently skips the wait.
Steps that are assigned to a variable and never used are reported by ruff (F841).
"""

import ast
from collections.abc import Callable, Iterator
from functools import cache
from pathlib import Path

from mypy.errorcodes import ErrorCode
from mypy.nodes import CallExpr
from mypy.options import Options
from mypy.plugin import FunctionContext, MethodContext, Plugin
from mypy.plugins.default import DefaultPlugin
from mypy.types import Instance, Type, flatten_nested_unions, get_proper_types

DISCARDED_STEPS = ErrorCode("discarded-steps", "Check that every generator is run", "General")


class StepsPlugin(Plugin):
    """Checks every call, except those that mypy has its own hook for: a call gets only one."""

    def __init__(self, options: Options) -> None:
        super().__init__(options)
        self._default = DefaultPlugin(options)

    def get_function_hook(self, fullname: str) -> Callable[[FunctionContext], Type]:
        return self._default.get_function_hook(fullname) or _check_call

    def get_method_hook(self, fullname: str) -> Callable[[MethodContext], Type]:
        return self._default.get_method_hook(fullname) or _check_call


def _check_call(call: FunctionContext | MethodContext) -> Type:
    results = get_proper_types(flatten_nested_unions([call.default_return_type]))
    is_generator = any(isinstance(one, Instance) and one.type.fullname == "typing.Generator" for one in results)
    if is_generator and isinstance(call.context, CallExpr):
        position = (call.context.end_line, getattr(call.context.callee, "name", ""))
        if position in _discarded_calls(Path(call.api.path).read_bytes()):
            call.api.fail("These steps never run; use `yield from`", call.context, code=DISCARDED_STEPS)
    return call.default_return_type


@cache
def _discarded_calls(source: bytes) -> set[tuple[int | None, str]]:
    """Return the calls whose result is dropped, yielded as an object or only tested for truth.

    A call is identified by its last line and its name, because mypy's columns differ from ast's after non-ASCII text.
    """
    calls: list[ast.Call] = []
    for node in ast.walk(ast.parse(source)):
        match node:
            case ast.Expr(value) | ast.Yield(value) | ast.Assign([ast.Name("_")], value) | ast.UnaryOp(_, value):
                calls += _calls(value)
            case ast.If(test) | ast.While(test) | ast.IfExp(test) | ast.Assert(test):
                calls += _calls(test)
    return {(call.end_lineno, getattr(call.func, "attr", "") or getattr(call.func, "id", "")) for call in calls}


def _calls(expression: ast.expr | None) -> Iterator[ast.Call]:
    """Yield the calls whose result can be the expression's value."""
    match expression:
        case ast.Call():
            yield expression
        case ast.IfExp(_, body, otherwise):
            yield from _calls(body)
            yield from _calls(otherwise)
        case ast.BoolOp(_, operands):
            for operand in operands:
                yield from _calls(operand)


def plugin(version: str) -> type[Plugin]:
    return StepsPlugin
