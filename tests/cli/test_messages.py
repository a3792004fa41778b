"""Every command and option that a message, a help text or a console page names does exist."""

import ast
import re
from functools import cache
from pathlib import Path

import pytest

import ottla
from ottla.cli.registry import COMMANDS
from ottla.cli.serve.command import serve_parser
from tools.reference.commands import leaf_commands

SOURCE = Path(__file__).parents[2] / "src" / ottla.__name__
OPTION = re.compile(r"(?<![\w-])--[a-z][a-z0-9-]*[a-z0-9](?![\w{-]|\.\w)")
COMMAND_LINE = re.compile(r"(?:^|[`(>]|: |\| |\b(?:[Rr]un|[Uu]se|[Ss]ee|with) )ottla ([a-z][^`;,|<)\n]*)")
FOREIGN_MODULES = ("cli/kafka_scripts/", "cli/habits.py")
"""They are about the options of other tools."""
FOREIGN_OPTIONS = {
    "--add-scram": "kafka-storage",
    "--reset-offsets": "kafka-consumer-groups",
    "--to-current": "kafka-consumer-groups",
    "--max": "fish",
    "--ottla-disturb": "pytest",
    "--lazy-apps": "uWSGI",
    "--now": "systemctl",
    "--no-install-recommends": "apt-get",
    "--no-start": "contrib/install",
    "--rollback": "contrib/install",
}
EXCUSED = {
    ("cli/commands/consume/selecting.py", "--to"): "of `groups reset`, whose name is inserted",
    ("toolkit/loading/json_input.py", "--decode"): "of `consume`",
    ("cli/commands/profiles.py", "--profile"): "of the commands that connect",
    ("cli/commands/quotas.py", "--default"): "the start of three options",
    ("cli/commands/ready.py", "--health-socket"): "of `serve`",
    ("cli/serve/http.py", "ottla metrics"): "no command line",
    ("client/registry/pydantic_models/schema_copy.py", "ottla choice"): "no command line",
}


@cache
def options_by_command():
    """A group, such as `topics`, has the options of all its verbs."""
    found = {"serve": set(serve_parser()._option_string_actions)}
    for path, context in leaf_commands():
        names = {name for one in context.command.get_params(context) for name in (*one.opts, *one.secondary_opts)}
        for key in (path, path.split()[0]):
            found.setdefault(key, set()).update(names)
    return found


def texts_of(source):
    """Yield a module's strings, with `{}` for each inserted value. Only a command's docstring is shown to users."""
    nodes = list(ast.walk(ast.parse(source)))
    helps = {node.body[0] for node in nodes if isinstance(node, ast.FunctionDef) and is_command(node)}
    hidden = {node.value for node in nodes if isinstance(node, ast.Expr) and node not in helps}
    for node in nodes:
        if isinstance(node, ast.JoinedStr):
            hidden.update(node.values)
            yield "".join(part.value if isinstance(part, ast.Constant) else "{}" for part in node.values)
        elif isinstance(node, ast.Constant) and isinstance(node.value, str) and node not in hidden:
            yield node.value


def is_command(function):
    return any(re.match(r"\w+\.(command|group)\(", ast.unparse(one)) for one in function.decorator_list)


def unknown_names(text, own_command=None):
    """Yield what a text names in vain. An option must be one of the module's `own_command`, or of one in the text."""
    known = options_by_command()
    for line in COMMAND_LINE.findall(text):
        name, verb, *_ = [*line.split(" -- ")[0].rstrip(". ").split(), ""]
        has_verb = verb[:1].islower() and any(path.startswith(f"{name} ") for path in known)
        path = f"{name} {verb.rstrip('.')}" if has_verb else name
        if path not in known:
            yield f"ottla {path}"
        else:
            yield from (
                f"ottla {path} {one}" for one in OPTION.findall(line.split(" -- ")[0]) if one not in known[path]
            )
    named = [name for name in known if name == own_command or re.search(rf"(`|ottla ){name}\b", text)]
    valid = set(FOREIGN_OPTIONS).union(*(known[name] for name in (named if own_command else known)))
    if " " in text:  # a word alone is an argument for another program, or declares an option
        yield from (one for one in OPTION.findall(text) if one not in valid)


def command_of(file):
    """Return the command that a module, or the package of that name, implements."""
    module = ".".join(("ottla", *file.relative_to(SOURCE).with_suffix("").parts))
    module = module.replace("ottla.toolkit.loading.", "ottla.cli.commands.produce.")
    owners = (name for name, entry in COMMANDS.items() if f"{module}.".startswith(entry.module.removesuffix("command")))
    return next((name for name in owners if module.startswith("ottla.cli.commands.")), None)


@pytest.mark.slow
def test_messages_name_only_commands_and_options_that_exist():
    unknown = []
    for file in sorted([*SOURCE.rglob("*.py"), *SOURCE.rglob("*.html")]):
        place, source = file.relative_to(SOURCE).as_posix(), file.read_text(encoding="utf-8")
        if not place.startswith(FOREIGN_MODULES) and re.search(r"ottla [a-z]|--[a-z]", source):
            texts = texts_of(source) if file.suffix == ".py" else [source]
            unknown += [(place, name) for text in texts for name in unknown_names(text, command_of(file))]
    assert [one for one in unknown if one not in EXCUSED] == []


@pytest.mark.parametrize(
    ("text", "unknown"),
    [
        ("use `ottla erase`", "ottla erase"),
        ("try: ottla topics make orders", "ottla topics make"),
        ("see `ottla topics list --key a`", "ottla topics list --key"),
        ("add --until end", "--until"),
    ],
)
def test_a_wrong_name_is_found(text, unknown):
    assert next(unknown_names(text, "produce")) == unknown
