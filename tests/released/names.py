"""Record the documented names and flags of a release in `names.json`: `python -m tests.released.names`."""

import enum
import importlib
import inspect
import json
import re
from pathlib import Path

from click import Context
from click.testing import CliRunner

from ottla.cli.registry import cli
from ottla.cli.serve.command import serve_parser
from tools.reference.commands import leaf_commands
from tools.reference.python import PUBLIC_MODULES

NAMES = Path(__file__).with_name("names.json")


def parameters(function):
    """Return [name, kind, has a default] for each parameter, or None if there is no signature."""
    if isinstance(function, enum.EnumType):  # its signature is Python's own, and differs between versions
        return None
    try:
        return [
            [p.name, p.kind.name, p.default is not p.empty] for p in inspect.signature(function).parameters.values()
        ]
    except TypeError, ValueError:
        return None


def python_names():
    surface = {}
    for path in PUBLIC_MODULES:
        module = importlib.import_module(path)
        own = [
            n for n, v in vars(module).items() if n[0] != "_" and callable(v) and getattr(v, "__module__", "") == path
        ]
        for name in getattr(module, "__all__", own):
            value = getattr(module, name)
            surface[f"{path}:{name}"] = None if path == "ottla.errors" else parameters(value)
            if inspect.isclass(value):
                surface |= {f"{path}:{name}.{m}": parameters(getattr(value, m)) for m in vars(value) if m[0] != "_"}
    return surface


def flags(command):
    if command == "serve":
        text = serve_parser().format_help()
    else:
        found = cli
        for word in command.split():
            found = found.get_command(Context(found), word)
        found._help_option = None  # click caches it, without `-h` if another test has run the command by itself
        text = CliRunner().invoke(cli, [*command.split(), "--help"]).stdout
    options = re.split(r"(?im)^options:$", text)[-1]  # the description may mention flags of other programs
    return sorted(set(re.findall(r"(?:^  |, | / )(--?[a-zA-Z][\w-]*)", options, re.MULTILINE)))


def command_flags():
    return {command: flags(command) for command in ("serve", *(name for name, _ in leaf_commands()))}


if __name__ == "__main__":
    NAMES.write_text(json.dumps({"python": python_names(), "flags": command_flags()}, sort_keys=True) + "\n")
