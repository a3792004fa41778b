"""Other names of commands run them."""

import click
import pytest

from ottla.cli.aliases import COMMAND_ALIASES, VERB_ALIASES, resolve_aliases
from ottla.cli.registry import COMMANDS, cli


def test_aliases_run_their_commands_without_a_warning(ottla):
    assert ottla("topic", "create", "ls").code == 0
    assert ottla("topic", "ls") == ottla("topics", "list")
    assert ottla("topic", "show", "ls") == ottla("topics", "describe", "ls")
    assert ottla("version") == ottla("--version")
    assert ottla("help") == ottla("--help")
    assert ottla("help", "topic", "rm") == ottla("topics", "delete", "--help")
    assert "did you mean 'topics'?" in ottla("help", "topcs").err


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("--profile user topic -v --bootstrap=help ls", "--profile user topics -v --bootstrap=help list"),
        ("topic rm help ls", "topics delete help ls"),
        ("consumer ls", "consume ls"),
        ("consume help", "consume help"),
        ("run ls", "run ls"),
        ("quotas rm", "quotas rm"),
        ("topics --ls", "topics --ls"),
        ("backup help create", "backup create --help"),
        ("help run make", "run --help"),
        ("help produce t --key", "produce --help"),
        ("help topics delete --yes -- t", "topics delete --help"),
        ("help help", "--help"),
        ("-b", "-b"),
        ("", ""),
    ],
)
def test_only_the_command_and_its_verb_are_resolved(typed, meant):
    assert resolve_aliases(typed.split()) == meant.split()


def test_each_alias_names_a_command_and_hides_none():
    commands = {name: cli.get_command(click.Context(cli), name) for name in COMMANDS}
    verbs = {name: set(command.commands) for name, command in commands.items() if isinstance(command, click.Group)}
    assert verbs.keys() == VERB_ALIASES.keys()
    levels = [({*commands, "--version"}, COMMAND_ALIASES), *((verbs[name], VERB_ALIASES[name]) for name in verbs)]
    for names, aliases in levels:
        assert names >= set(aliases.values())
        assert names.isdisjoint([*aliases, "help"])
