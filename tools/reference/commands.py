"""Lists the commands and their examples, for the reference page and for checks of a release."""

from collections.abc import Iterator, Sequence

import click

from ottla.cli.registry import COMMANDS, cli


def leaf_commands() -> Iterator[tuple[str, click.Context]]:
    """Yield the path (`topics create`) and context of every runnable command, in registry order."""
    root = click.Context(cli, info_name="ottla", **cli.context_settings)
    for name in COMMANDS:
        command = cli.get_command(root, name)
        assert command is not None
        if name == "serve":
            continue  # uses argparse
        context = click.Context(command, parent=root, info_name=name)
        if not isinstance(command, click.Group):
            yield name, context
            continue
        if command.invoke_without_command:
            yield name, context
        for verb in command.commands.values():
            yield f"{name} {verb.name}", click.Context(verb, parent=context, info_name=verb.name)


def example_lines(context: click.Context) -> Sequence[str]:
    """Return the examples in a command's help."""
    lines = (context.command.epilog or "").splitlines()
    return [line.strip() for line in lines if line.startswith("  ")]
