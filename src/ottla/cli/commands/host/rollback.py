"""Lists the `ottla.*` settings that were set at run time, for `contrib/install --rollback`, which runs this module.

The arguments and the environment are those of the service's `ottla serve`, since either can say where the metadata is.
Each line of the output has a setting's name and the place where it is set, such as `ottla.required.groups of topic
orders`. The exit code is 1 if the metadata cannot be read.

This module cannot move: if the current release is broken, the script runs the previous release's copy.
"""

import asyncio
import sys
from collections.abc import Iterator, Sequence

from ottla.cli.serve.command import serve_parser
from ottla.cli.serve.config import read_storage_config
from ottla.common.config.resource_type import ResourceType
from ottla.server.broker.metadata.restore_mark import NO_BROKER
from ottla.server.broker.metadata.state import MetadataState
from ottla.server.engines.expected_logs import read_metadata
from ottla.server.storage.fs.read_only import read_only_filesystem
from ottla.server.storage.partitions.registry import directory_paths
lazy from ottla.server.cluster.control.metadata_log import load_state
lazy from ottla.server.cluster.database.sessions import Database
lazy from ottla.server.cluster.limits import COMMAND_LIMITS


def find_dynamic_settings(serve_arguments: Sequence[str]) -> list[str] | None:
    """Return the lines of the output, or None if no log directory has readable metadata.

    This reads the metadata where it is stored, so it needs no login, and the broker may be running or stopped.
    """
    config = read_storage_config(serve_parser().parse_args(serve_arguments))
    if database_url := config.text("ottla.cluster.database"):
        return sorted(_describe_settings(asyncio.run(_read_cluster_metadata(database_url))))
    for directory in directory_paths(config):
        if (metadata := read_metadata(read_only_filesystem(), directory)) is not None:
            return sorted(_describe_settings(metadata))
    return None


async def _read_cluster_metadata(database_url: str) -> MetadataState:
    """Unlike `open_services`, this never migrates the tables, which would be a poor start for a rollback."""
    database = Database(database_url)
    try:
        async with database.session().use(COMMAND_LIMITS.scan_seconds) as connection:
            return await load_state(connection, cluster_id="")
    finally:
        database.close()


def _describe_settings(metadata: MetadataState) -> Iterator[str]:
    for kind in (ResourceType.BROKER, ResourceType.TOPIC):
        for resource in metadata.config_resources(kind):
            if (kind, resource) == (ResourceType.BROKER, NO_BROKER):
                continue  # a restore and a mirror keep their marks there, which are no settings
            for name, value in metadata.configs(kind, resource).items():
                if name.startswith("ottla.") and value:
                    yield f"{name} of {kind.name.lower()} {resource or 'default'}"


if __name__ == "__main__":
    found = find_dynamic_settings(sys.argv[1:])
    if found is None:
        sys.exit("found no readable metadata in the log directories")
    for line in found:
        print(line)
