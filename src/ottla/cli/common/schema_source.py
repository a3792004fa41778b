"""Where a command gets a schema: from a file, or from the user's model, which is named as MODULE:NAME."""

import os
import re
import sys
from contextlib import redirect_stdout
from typing import Any, Final
lazy from pkgutil import resolve_name

import click

from ottla.toolkit.loading.options import Model
lazy from ottla.client.registry.serializers import declaration_of
lazy from ottla.client.runtime.foreign_errors import format_error

_MODEL_NAME: Final = re.compile(r"\w+(?:\.\w+)*:\w+(?:\.\w+)*")


class SchemaSource(click.Path):
    """A parameter that becomes a `Model`, or the path of a file. A file that exists is never taken for a model."""

    def __init__(self, *, allow_dash: bool = False) -> None:
        super().__init__(exists=True, dir_okay=False, allow_dash=allow_dash)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> Any:
        if os.path.exists(value) or (self.allow_dash and value == "-"):
            return super().convert(value, param, ctx)
        if not _MODEL_NAME.fullmatch(value):
            advice = "name a model as MODULE:NAME, such as app.models:Order"
            self.fail(f"File {click.format_filename(value)!r} does not exist; {advice}", param, ctx)
        # As in uvicorn, the current directory comes first. Afterwards it comes last, because a file of the user's, such
        # as `csv.py`, must not replace a module that the command has yet to import.
        directory = os.getcwd()
        sys.path.insert(0, directory)
        try:
            with redirect_stdout(sys.stderr):  # standard output is for the command's data
                return _load(value)
        finally:
            sys.path.append(directory)
            sys.path.remove(directory)


def _load(name: str) -> Model:
    try:
        value = resolve_name(name)
    except (Exception, SystemExit) as error:  # a module that calls `sys.exit(0)` must not make a check pass
        advice = "; run the command in your project's directory, with its packages installed"
        is_missing = isinstance(error, ModuleNotFoundError)
        raise click.BadParameter(f"cannot import {name}: {format_error(error)}{advice * is_missing}") from None
    if value is None:  # a serializer would take that for the subject's latest schema
        raise click.BadParameter(f"{name} is None; expected a model")
    try:
        declaration_of(name, value)
    except TypeError as error:
        raise click.BadParameter(str(error)) from None
    except Exception as error:  # Pydantic has errors of its own for a model without a JSON Schema
        raise click.BadParameter(f"cannot derive a schema from {name}: {format_error(error)}") from None
    return Model(name, value)
