"""Parse the command line by the rules of Kafka's script, whose messages scripts may search for."""

import re
from collections.abc import Sequence
from typing import Final

from ottla.cli.common.output import InvalidCommandLine
from ottla.cli.kafka_scripts.options import Options
from ottla.toolkit.errors import Refused

USAGE: Final = """\
Usage: kafka-topics --bootstrap-server HOST:PORT [--command-config FILE] ACTION

  --create    --topic NAME [--partitions N] [--replication-factor N] [--replica-assignment 1:2,2:3]
              [--config KEY=VALUE]... [--if-not-exists]
  --list      [--topic REGEX] [--exclude-internal]
  --describe  [--topic REGEX | --topic-id ID] [--if-exists] [--exclude-internal] [--topics-with-overrides]
              [--under-replicated-partitions] [--unavailable-partitions] [--under-min-isr-partitions]
              [--at-min-isr-partitions]
  --alter     --topic REGEX --partitions N [--replica-assignment 1:2,2:3] [--if-exists]
  --delete    --topic REGEX [--if-exists]

This is Ottla's version of Kafka's script. See also: ottla topics --help"""

ACTIONS: Final = ("list", "describe", "create", "alter", "delete")
PARTITION_FILTERS: Final = (
    "under-replicated-partitions",
    "under-min-isr-partitions",
    "at-min-isr-partitions",
    "unavailable-partitions",
)
_ACTIONS_OF: Final = {
    "config": ("create",),
    "partitions": ("create", "alter"),
    "replication-factor": ("create",),
    "replica-assignment": ("create", "alter"),
    **dict.fromkeys((*PARTITION_FILTERS, "topics-with-overrides"), ("describe",)),
    "if-exists": ("describe", "alter", "delete"),
    "if-not-exists": ("create",),
    "exclude-internal": ("list", "describe"),
}
"""The options that only some actions accept, in the order in which Kafka checks them."""
_CONFLICTS: Final = {
    "create": [("replica-assignment", "partitions"), ("replica-assignment", "replication-factor")],
    "describe": [(name, "topics-with-overrides") for name in PARTITION_FILTERS],
}
_WITH_VALUE: Final = frozenset(
    {"bootstrap-server", "command-config", "topic", "topic-id", "config", "delete-config", "partitions"}
    | {"replication-factor", "replica-assignment", "partition-size-limit-per-response"}
)
_OPTIONS: Final = _WITH_VALUE | {*ACTIONS, *_ACTIONS_OF, "help", "version"}


class Arguments(Options):
    """The options of `kafka-topics`. The methods that return a value raise `Refused` for an invalid one."""

    def __init__(self, words: Sequence[str]) -> None:
        super().__init__(words, _WITH_VALUE, _OPTIONS)

    def check(self) -> str:
        """Return the action. Raises `InvalidCommandLine` unless the options fit it."""
        actions = [name for name in ACTIONS if name in self]
        if not self._values:
            raise InvalidCommandLine("Create, delete, describe, or change a topic.")
        if len(actions) != 1:
            raise InvalidCommandLine(
                "Command must include exactly one action: --list, --describe, --create, --alter or --delete"
            )
        (action,) = actions
        self._check_required(action)
        misplaced = [(name, action) for name, allowed in _ACTIONS_OF.items() if action not in allowed]
        for first, second in (*misplaced, *_CONFLICTS.get(action, ())):
            if first in self and second in self:
                raise InvalidCommandLine(f'Option "[{first}]" can\'t be used with option "[{second}]"')
        return action

    def _check_required(self, action: str) -> None:
        if "bootstrap-server" not in self:
            raise InvalidCommandLine("--bootstrap-server must be specified")
        if action == "describe" and "if-exists" in self and "topic" not in self and "topic-id" not in self:
            raise InvalidCommandLine("--topic or --topic-id is required to describe a topic")
        if action not in ("list", "describe") and "topic" not in self:
            raise InvalidCommandLine('Missing required argument "[topic]"')
        if action == "alter" and "config" in self:
            raise InvalidCommandLine(
                'Option combination "[[bootstrap-server], [config]]" can\'t be used with option "[alter]" '
                "(To alter topic configurations, use: ottla configs set)"
            )
        if action == "alter" and "partitions" not in self:
            raise InvalidCommandLine('Missing required argument "[partitions]"')

    def integer(self, name: str) -> int | None:
        text = self.text(name)
        return None if text is None else _parse_integer(text, f"Cannot parse argument '{text}' of option {name}")

    def configs(self) -> list[tuple[str, str]]:
        pairs = [[part.strip() for part in text.split("=")] for text in self.texts("config")]
        if not all(len(pair) == 2 and pair[1] for pair in pairs):
            raise Refused(
                'requirement failed: Invalid topic config: all configs to be added must be in the format "key=val".'
            )
        return [(name, value) for name, value in pairs]

    def assignment(self) -> list[list[int]]:
        """Return the replicas of each partition; an empty list without the option."""
        text = (self.text("replica-assignment") or "").rstrip(",")
        partitions: list[list[int]] = []
        for number, part in enumerate(text.split(",") if text else ()):
            words = map(str.strip, part.rstrip(":").split(":"))
            replicas = [_parse_integer(word, f'For input string: "{word}"') for word in words]
            if repeated := ",".join(str(one) for one in sorted(set(replicas)) if replicas.count(one) > 1):
                raise Refused(f"Partition replica lists may not contain duplicate entries: {repeated}")
            if partitions and len(replicas) != len(partitions[0]):
                raise Refused(f"Partition {number} has different replication factor: {replicas}")
            partitions.append(replicas)
        return partitions


def _parse_integer(text: str, message: str) -> int:
    if not re.fullmatch(r"[+-]?0*[0-9]{1,10}", text) or not -(2**31) <= int(text) < 2**31:
        raise Refused(message)
    return int(text)
