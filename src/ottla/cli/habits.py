"""What users of other Kafka tools type, and how it is spelled here. `aliases.py` has the names that just run."""

from collections.abc import Collection
from typing import Final
lazy from difflib import get_close_matches

SPELLINGS: Final = {
    # Commands
    "consume": ("console-consumer", "tail", "read", "-C"),
    "produce": ("console-producer", "send", "write", "-P"),
    "cluster": ("broker", "brokers", "-L"),
    "reset": ("reset-offsets",),
    "forget": ("delete-offsets",),
    "list": ("ls",),
    "delete": ("rm", "remove"),
    # Options
    "--bootstrap HOST:PORT": ("--bootstrap-server", "--bootstrap-servers", "--broker-list", "--brokers", "--broker"),
    "--from start": ("--from-beginning",),
    "--from WHERE": ("--offset", "-o"),
    "--from -N": ("--tail",),
    "--to WHERE": ("--to-earliest", "--to-latest", "--to-offset", "--to-datetime", "--shift-by"),
    "--until end": ("-e", "--exit"),
    "--count N": ("--max-messages", "-c"),
    "--filter TEXT": ("--grep",),
    "--proto FILE": ("--proto-file",),
    "--message NAME": ("--proto-type",),
    "--committed": ("--isolation-level",),
    "--group GROUP": ("-G",),
    "--json": ("-J",),
    "--key-separator TEXT": ("-K",),
    "--validate-only": ("--dry-run",),
    "-X KEY=VALUE": ("--consumer-property", "--producer-property", "--command-property"),
    "--config FILE": ("--consumer.config", "--producer.config"),
}
"""Each of our spellings, and those of other tools. The error for one of theirs names ours."""

OTHER_WAYS: Final = {
    ("export", "a FILE name that ends with .csv or .parquet"): ("--csv", "--parquet", "--format"),
    ("produce", "--key TEXT for one key, or --key-separator TEXT to split lines"): ("-k",),
    ("topics alter", "ottla topics grow NAME PARTITIONS"): ("--partitions",),
    ("topics grow", "ottla topics grow NAME PARTITIONS"): ("--partitions",),
}
"""A command with its remedy for options that no option of ours replaces."""

_WITH_VALUE: Final = ("-b", "--bootstrap", "-X", "-F", "--config", "--command-config", "--profile", "--registry")
_WITHOUT_VALUE: Final = ("-v", "--verbose", "--use-bootstrap-address", "--json", "--strict", "--no-strict")


def our_spelling(word: str, known: Collection[str]) -> str | None:
    """Return what to type for an unknown command or option, if that is among those that are `known` in its place."""
    if word in ("--topic", "-t") and not {"topic", "topics", "name", "names"}.isdisjoint(known):  # its arguments
        return "the name alone, as an argument"
    return next((ours for ours, others in SPELLINGS.items() if word in others and ours.split()[0] in known), None)


def option_remedy(command_path: str, option: str, known: Collection[str]) -> str | None:
    """Return what to use instead of an option that a command, such as `ottla topics alter`, does not have."""
    for (command, remedy), options in OTHER_WAYS.items():
        if option in options and command_path.endswith(f" {command}"):
            return remedy
    return our_spelling(option, known)


def similar_command(word: str, known: Collection[str]) -> str | None:
    """Return the command that an unknown word probably means. Kafka's tools spell commands as in --list."""
    if word.startswith("-"):
        name = word.removeprefix("--")
        return name if name in known else our_spelling(name, known)
    return our_spelling(word, known) or next(iter(get_close_matches(word, known, n=1, cutoff=0.7)), None)


def common_option_length(word: str) -> int:
    """Return how many words an option takes that may also precede the command, or 0 for any other word."""
    name = word.partition("=")[0] if word.startswith("--") else word[:2]
    if name in (*_WITH_VALUE, *SPELLINGS["--bootstrap HOST:PORT"]):
        return 2 if name == word else 1
    return int(word in _WITHOUT_VALUE)
