"""The command registry. A command's module is imported on first use, which keeps help and completion fast."""

import os
import sys
from collections.abc import Sequence
from importlib import import_module
from typing import Final, NamedTuple

import click
lazy from click.shell_completion import CompletionItem, shell_complete

from ottla.cli.common.process import raise_on_interrupt
from ottla.cli.common.signals import INTERRUPTED
from ottla.cli.habits import common_option_length, option_remedy, similar_command
lazy from ottla._build import version_line
lazy from ottla.cli.common.output import FAILED, describe_invalid, describe_os_error, say, say_error
lazy from ottla.cli.serve.command import main
lazy from ottla.common.config.redaction import hide_stray_secrets

PROGRAM: Final = "ottla"
COMPLETE_VARIABLE: Final = "_OTTLA_COMPLETE"
"""Set by a shell to request completions."""


class Entry(NamedTuple):
    """A command's location and its summary in the overview."""

    module: str
    attribute: str
    summary: str


COMMANDS: Final = {
    "serve": Entry("ottla.cli.registry", "serve", "Run a broker."),
    "run": Entry("ottla.testing.command", "run", "Run a command with a temporary broker."),
    "console": Entry("ottla.cli.commands.console", "console", "Serve the web console for a cluster."),
    "registry": Entry("ottla.cli.commands.schema_registry", "registry", "Serve a schema registry for a cluster."),
    "topics": Entry(
        "ottla.cli.commands.topics", "topics", "Create, list, describe, alter, grow, trim and delete topics."
    ),
    "produce": Entry("ottla.cli.commands.produce.command", "produce", "Send lines, files or JSON to a topic."),
    "consume": Entry("ottla.cli.commands.consume.command", "consume", "Read records from topics."),
    "sql": Entry("ottla.cli.commands.sql", "sql", "Query topics with SQL."),
    "export": Entry("ottla.cli.commands.export", "export", "Write a topic to a CSV or Parquet file."),
    "schemas": Entry(
        "ottla.cli.commands.schemas", "schemas", "List, show, register, check, compare and delete schemas."
    ),
    "groups": Entry(
        "ottla.cli.commands.groups", "groups", "Show groups, members and lag; reset offsets; delete groups."
    ),
    "transactions": Entry("ottla.cli.commands.transactions", "transactions", "List, describe and abort transactions."),
    "configs": Entry(
        "ottla.cli.commands.configs", "configs", "Get, set and unset settings of topics, brokers and groups."
    ),
    "acls": Entry("ottla.cli.commands.acls", "acls", "Add, list, delete and explain ACLs."),
    "users": Entry("ottla.cli.commands.users", "users", "Create, list and delete SCRAM users."),
    "quotas": Entry("ottla.cli.commands.quotas", "quotas", "List, set and unset client quotas."),
    "cluster": Entry("ottla.cli.commands.cluster", "cluster", "Show brokers, features and API versions."),
    "mirror": Entry("ottla.cli.commands.mirror", "mirror", "Copy a cluster with identical offsets; promote the copy."),
    "ping": Entry("ottla.cli.commands.ping", "ping", "Measure a broker's round-trip time and show its API versions."),
    "ready": Entry("ottla.cli.commands.ready", "ready", "Wait until a cluster serves clients."),
    "decode": Entry(
        "ottla.cli.commands.decode", "decode", "Show the records that a consumer would read from a log file."
    ),
    "commitlog": Entry(
        "ottla.cli.commands.commitlog", "commitlog", "Append to, read and check plain commit log files."
    ),
    "perf": Entry("ottla.cli.commands.perf.command", "perf", "Measure throughput and latency with a bounded load."),
    "backup": Entry("ottla.cli.commands.backup", "backup", "Create, verify and restore a backup of a single broker."),
    "storage": Entry("ottla.cli.commands.storage", "storage", "Inspect, verify and repair a log directory."),
    "dump-log": Entry("ottla.cli.commands.dump_log", "dump_log", "Dump segments, indexes, snapshots and checkpoints."),
    "security": Entry("ottla.cli.commands.security", "security", "Set up TLS, SASL and ACLs for development."),
    "host": Entry("ottla.cli.commands.host.command", "host", "Set up or restore a production host with systemd."),
    "profiles": Entry("ottla.cli.commands.profiles", "profiles", "Manage named sets of client properties."),
    "completion": Entry("ottla.cli.completion", "completion", "Print the completion script for a shell."),
}


class Commands(click.Group):
    """A group that loads its commands from `COMMANDS`."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        entry = COMMANDS.get(cmd_name)
        if entry is None:
            return None
        command: click.Command = getattr(import_module(entry.module), entry.attribute)
        raise_on_interrupt()
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """Write the overview without importing any command."""
        with formatter.section("Commands"):
            formatter.write_dl([(name, entry.summary) for name, entry in COMMANDS.items()])

    def shell_complete(self, ctx: click.Context, incomplete: str) -> list[CompletionItem]:
        """Complete a command's name, or one of our own options, without importing any command."""
        names = [name for name in COMMANDS if name.startswith(incomplete)]
        options = click.Command.shell_complete(self, ctx, incomplete)
        return [CompletionItem(name, help=COMMANDS[name].summary) for name in names] + options


def _show_version(ctx: click.Context, parameter: click.Parameter, is_set: bool) -> None:
    if is_set:
        click.echo(version_line())
        ctx.exit()


@click.command(
    cls=Commands,
    epilog="Exit codes: 0 done, 1 failed or partly failed, 2 usage error, 3 cluster unreachable.",
    context_settings={"help_option_names": ["-h", "--help"], "max_content_width": 100},
)
@click.option(
    "-V", "--version", is_flag=True, is_eager=True, expose_value=False, callback=_show_version, help="Show the version."
)
def cli() -> None:
    """Ottla: a Kafka-compatible broker, and a command line for any Kafka-compatible cluster.

    Select the cluster with -b HOST:PORT, --profile NAME or OTTLA_BOOTSTRAP. The default is localhost:9092.
    """


def run_command(words: Sequence[str]) -> int:
    """Run one command and return its exit code. Raises `BrokenPipeError` if stdout's reader has exited."""
    completing = os.environ.get(COMPLETE_VARIABLE)
    if completing:
        return shell_complete(cli, {}, PROGRAM, COMPLETE_VARIABLE, completing)
    try:
        reached, words = _find_command(words)
        if reached.command.no_args_is_help and words == reached.command_path.split()[1:]:  # click 8.1 would succeed
            for line in reached.get_help().splitlines():
                say(line)
            return click.UsageError.exit_code
        with cli.make_context(PROGRAM, list(words)) as context:
            cli.invoke(context)
    except click.exceptions.Exit as ended:
        return ended.exit_code
    except click.Abort, KeyboardInterrupt:
        return INTERRUPTED
    except BrokenPipeError:
        raise
    except (click.ClickException, OSError, ValueError) as error:
        return _report_error(error, words)
    return 0


def _find_command(words: Sequence[str]) -> tuple[click.Context, list[str]]:
    """Return the command that the words name, and the words with options such as -b moved behind that name.

    Raises `click.UsageError` for an unknown command that resembles a known one.
    """
    context = click.Context(cli, info_name=PROGRAM, **cli.context_settings)
    names, moved, rest = list[str](), list[str](), list(words)
    while rest and isinstance(group := context.command, click.Group) and not group.invoke_without_command:
        if length := common_option_length(rest[0]):
            moved += rest[:length]
            del rest[:length]
        elif (command := group.get_command(context, rest[0])) is not None:
            names.append(rest.pop(0))
            context = click.Context(command, context, names[-1])
        elif meant := similar_command(rest[0], group.list_commands(context)):
            raise click.UsageError(f"no such command {rest[0]!r}; did you mean {meant!r}?", context)
        else:
            break
    lacks_verb = isinstance(context.command, click.Group) and not context.command.invoke_without_command
    return context, [*names, *([] if lacks_verb else moved), *rest]  # without a verb, only help or an error follows


def _report_error(error: click.ClickException | OSError | ValueError, words: Sequence[str]) -> int:
    if isinstance(error, OSError):
        say_error(describe_os_error(error))
        return FAILED
    if isinstance(error, ValueError):
        say_error(describe_invalid(error))
        return click.UsageError.exit_code
    say_error(_one_line(error, words))
    return error.exit_code


def _one_line(error: click.ClickException, words: Sequence[str]) -> str:
    context = error.ctx if isinstance(error, click.UsageError) else None
    options = [] if context is None else [parameter.name or "" for parameter in context.command.params]
    message = error.format_message()
    if context is not None and isinstance(error, click.NoSuchOption):
        known = [name for parameter in context.command.params for name in parameter.opts]
        if ours := option_remedy(context.command_path, error.option_name, known):
            message = f"no such option {error.option_name}; use {ours}"
    text = " ".join(hide_stray_secrets(message, words, options).split()).rstrip(".")
    if context is None:
        return text
    return f"{text[:1].lower()}{text[1:]}; see: {context.command_path} --help"


@click.command(add_help_option=False, context_settings={"ignore_unknown_options": True})
@click.argument("arguments", nargs=-1, type=click.UNPROCESSED)
def serve(arguments: tuple[str, ...]) -> None:
    """Run a broker; see `ottla serve --help`."""
    sys.exit(main(list(arguments)))
