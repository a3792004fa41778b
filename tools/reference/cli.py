"""Generates `cli.md` from the command definitions."""

import textwrap
from argparse import SUPPRESS
from collections.abc import Iterator, Sequence
from inspect import cleandoc
from typing import Final

import click

from ottla.cli.common.options import ClientOption
from ottla.cli.serve.command import serve_parser
from ottla.client.config.properties import PROPERTIES
from ottla.common.inputs.mistakes import Mistake
from tools.reference.commands import example_lines, leaf_commands
from tools.reference.json_shapes import LINES, SHAPES, format_shape

HEAD: Final = """\
# The command line

Generated from the commands by `make docs`; `ottla COMMAND --help` shows the same
text. [Using the command line](../data/command-line.md) covers client properties, input formats, limits and signals.

Data goes to standard output and messages to standard error. Tables are aligned on a terminal and tab-separated
elsewhere, with `-` for a missing value.

`--json` output is stable: fields may be added but are never renamed. The schemas below show types instead of values:
`text`, `number`, `yes/no` (a boolean) or `any`, followed by `?` if nullable; `"*"` is any field name. A key, value or
header value that is not UTF-8 is base64-encoded in a field with the suffix `_base64`; `ottla decode` always uses hex.
`offset_at_time` and `error` may be absent when they do not apply.

| Exit code | Meaning |
|--:|---|
| 0 | Done |
| 1 | Failed or partly failed; each failure is reported in one line, with Kafka's error name |
| 2 | Usage error |
| 3 | Cluster unreachable; the message lists the addresses tried |
| 129, 130, 143 | Stopped by SIGHUP, Ctrl-C or SIGTERM |

Commands that connect to a cluster work with any Kafka-compatible one, and accept these options:
"""

LINE_CHARACTERS: Final = 116


def cli_page() -> str:
    """Return `cli.md`."""
    context = dict(leaf_commands())["cluster"]
    shared = [option.get_help_record(context) for option in context.command.params if isinstance(option, ClientOption)]
    return (
        HEAD
        + _options([record for record in shared if record])
        + "\n"
        + _serve_section()
        + "".join(_sections())
        + _mistakes_section()
        + _properties_section()
    )


def _sections() -> Iterator[str]:
    for path, context in leaf_commands():
        yield f"\n## ottla {path}\n\n{_prose(context.command)}\n\n"
        yield _usage([context.command_path, *context.command.collect_usage_pieces(context)])
        records = [
            record
            for parameter in context.command.params
            if isinstance(parameter, click.Option) and not isinstance(parameter, ClientOption)
            for record in [parameter.get_help_record(context)]
            if record is not None
        ]
        yield _options([(names, text) for names, text in records if names != "--json"])
        yield _json(path)
        yield _json(f"{path} --dry-run", "--dry-run --json")
        yield _examples(example_lines(context))


def _mistakes_section() -> str:
    rows = "".join(f"| `{mistake}` | {mistake.value} |\n" for mistake in Mistake)
    return f"\n## Likely mistakes of produce\n\n| Name for `--allow` | What would happen |\n|---|---|\n{rows}"


def _properties_section() -> str:
    rows = (
        f"| `{name}` | {', '.join(f'`{alias}`' for alias in row.aliases)} |\n"
        for name, row in sorted(PROPERTIES.items())
    )
    return "\n## Client properties\n\n| Property | Also accepted |\n|---|---|\n" + "".join(rows)


def _serve_section() -> str:
    parser = serve_parser()
    records = [
        (", ".join(action.option_strings) + (f" {action.metavar}" if action.metavar else ""), action.help or "")
        for action in parser._actions
        if action.option_strings and action.dest != "help" and action.help != SUPPRESS
    ]
    usage = " ".join(parser.format_usage().removeprefix("usage: ").split())
    lines = [line.strip() for line in (parser.epilog or "").splitlines() if line.startswith("  ")]
    return f"## ottla serve\n\n{parser.description}\n\n{_usage([usage])}{_options(records)}{_examples(lines)}"


def _prose(command: click.Command) -> str:
    """Return the command's help as Markdown, keeping preformatted blocks."""
    paragraphs = cleandoc(command.help or "").split("\n\n")
    return "\n\n".join(_paragraph(paragraph) for paragraph in paragraphs)


def _paragraph(paragraph: str) -> str:
    if not paragraph.startswith("\b"):
        return " ".join(paragraph.split())
    return "```text\n" + paragraph.removeprefix("\b\n") + "\n```"


def _usage(pieces: Sequence[str]) -> str:
    return f"```text\n{' '.join(pieces)}\n```\n"


def _options(records: Sequence[tuple[str, str]]) -> str:
    if not records:
        return ""
    return "\n" + "".join(f"* `{names}`: {text}\n" for names, text in records)


def _json(path: str, options: str = "--json") -> str:
    """Return the wrapped schema of the command's `--json` output."""
    shape = SHAPES.get(path)
    if shape is None:
        return ""
    lines = textwrap.wrap(format_shape(shape), LINE_CHARACTERS, break_long_words=False, break_on_hyphens=False)
    each = ", one object per line" if path in LINES else ""
    return f"\nWith `{options}`{each}:\n\n```text\n" + "\n".join(lines) + "\n```\n"


def _examples(lines: Sequence[str]) -> str:
    return "\n```sh\n" + "\n".join(lines) + "\n```\n" if lines else ""
