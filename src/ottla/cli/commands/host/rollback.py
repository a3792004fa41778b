"""What `contrib/install --rollback` needs to know of the data. The script runs this module as a program."""

from __future__ import annotations

import sys

from ottla.cli.commands.host.machine import SETTINGS, Machine
from ottla.config.required_groups import parse_groups
from ottla.config.topic_settings import REQUIRED_GROUPS
from ottla.engines.expected_logs import read_metadata
from ottla.storage.fs.read_only import read_only_filesystem


def find_topics_with_required_groups(machine: Machine) -> list[str] | None:
    """Return their names from a single broker's files, or None for a cluster or unreadable metadata.

    That needs no login, and the broker may be stopped.
    """
    if machine.read_properties(SETTINGS).get("ottla.cluster.database"):
        return None
    directories = machine.used_data_directories()
    for directory in directories:
        if (metadata := read_metadata(read_only_filesystem(), directory)) is not None:
            return sorted(topic.name for topic in metadata.topics() if parse_groups(topic.configs.get(REQUIRED_GROUPS)))
    return None if directories else []


if __name__ == "__main__":
    names = find_topics_with_required_groups(Machine())
    if names is None:
        sys.exit(1)
    print(", ".join(names))
