"""Other names that run a command, such as `topic ls` for `topics list`.

An alias means exactly what its command does. A name that may mean something else only gets a hint, from `habits.py`:
Kafka's `reset-offsets`, for example, shows a preview, whereas `groups reset` changes the offsets.
Its `delete-offsets` requires a topic, whereas `groups forget` without one deletes the offsets of all topics.

Shell completion offers no aliases, only the names that `--help` lists.
"""

from collections.abc import Mapping, Sequence
from typing import Final

from ottla.cli.habits import common_option_length

COMMAND_ALIASES: Final = {
    "acl": "acls",
    "backups": "backup",
    "completions": "completion",
    "config": "configs",
    "consumer": "consume",
    "consumer-group": "groups",
    "consumer-groups": "groups",
    "group": "groups",
    "producer": "produce",
    "profile": "profiles",
    "quota": "quotas",
    "read": "consume",
    "schema": "schemas",
    "send": "produce",
    "topic": "topics",
    "transaction": "transactions",
    "user": "users",
    "version": "--version",
    "write": "produce",
}

_LIST: Final = {"ls": "list"}
_DELETE: Final = {"rm": "delete", "remove": "delete"}
VERB_ALIASES: Final[Mapping[str, Mapping[str, str]]] = {
    "acls": {**_LIST, **_DELETE, "create": "add"},
    "backup": {},
    "cluster": {},
    "commitlog": {},
    "configs": {"describe": "get", "show": "get"},
    "groups": {**_LIST, **_DELETE, "show": "describe"},
    "host": {},
    "mirror": {},
    "perf": {"consumer": "consume", "producer": "produce"},
    "profiles": {**_LIST, **_DELETE, "describe": "show"},
    "quotas": _LIST,
    "schemas": {**_LIST, **_DELETE, "describe": "show"},
    "security": {},
    "storage": {},
    "topics": {**_LIST, **_DELETE, "show": "describe"},
    "transactions": {**_LIST, "show": "describe"},
    "users": {**_LIST, **_DELETE},
}
"""Every command that has verbs. After any other command comes an argument: `consume ls` reads the topic `ls`."""


def resolve_aliases(words: Sequence[str]) -> list[str]:
    """Return a command line with our names for its command and verb. `help` before either one becomes `--help`."""
    names, resolved, rest = list[str](), list[str](), list(words)
    wants_help = False
    while rest and (aliases := _aliases_after(names)) is not None:
        if length := common_option_length(rest[0]):
            resolved += rest[:length]
            del rest[:length]
        elif rest[0].startswith("-"):
            break
        elif (word := rest.pop(0)) == "help":
            wants_help = True
        else:
            names.append(aliases.get(word, word))
            resolved.append(names[-1])
    # Arguments are dropped from a request for help, or `help run make` would run `make --help`.
    return [*names, "--help"] if wants_help else [*resolved, *rest]


def _aliases_after(names: Sequence[str]) -> Mapping[str, str] | None:
    """Return the aliases for the word that follows `names`, or None if that word is an argument."""
    return VERB_ALIASES.get(" ".join(names)) if names else COMMAND_ALIASES
