"""The file in which the image's `kafka-storage format` asks for a cluster id and for SCRAM users.

Only the broker knows all its settings, so it formats its data directory itself. The script leaves its request in two
places: in memory, for a broker that starts in the same container, and in the data volume, for one in another container.
"""

import json
import os
from collections.abc import Mapping
from contextlib import suppress
from typing import Final, NamedTuple

from ottla.cli.serve.settings.decision import Decision
from ottla.cli.serve.settings.files import Files
from ottla.cli.serve.settings.volumes import first_log_dir, is_clustered
from ottla.common.config.initial_users import INITIAL_USERS
from ottla.common.config.values import ConfigError

FILE_NAME: Final = ".ottla-format"
FILE_VARIABLE: Final = "OTTLA_FORMAT_FILE"
"""The entry point names the request of its own container in this variable."""


class FormatRequest(NamedTuple):
    """`users` has entries of `ottla.scram.initial.users`."""

    cluster_id: str
    users: list[str]


def read_format_request(path: str, files: Files) -> FormatRequest | None:
    """Return None if there is no such file. Raises `ConfigError`."""
    if not files.exists(path):
        return None
    text = files.read_line("kafka-storage format", path)
    try:
        return FormatRequest(**json.loads(text))
    except TypeError, ValueError:
        raise ConfigError(f"{path} is damaged; delete it, and run kafka-storage format again") from None


def write_format_request(path: str, request: FormatRequest) -> None:
    """Only its owner can read the file, since it has passwords. Raises `OSError`."""
    with open(path, "w", encoding="ascii", opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
        json.dump(request._asdict(), file)
        file.flush()
        os.fsync(file.fileno())


def requested_properties(configured: Mapping[str, str], decision: Decision) -> dict[str, str]:
    """Return the settings that carry out the request, if there is one."""
    variables, files = decision.variables, decision.files
    log_dir = None if is_clustered(configured) else first_log_dir(configured)
    request = read_format_request(variables[FILE_VARIABLE], files) if FILE_VARIABLE in variables else None
    if request is None and log_dir is not None:
        request = read_format_request(os.path.join(log_dir, FILE_NAME), files)
    if request is None:
        return {}
    properties = {}
    if request.users:
        properties[INITIAL_USERS] = ",".join(filter(None, [*request.users, configured.get(INITIAL_USERS)]))
    # Testcontainers for Go formats with a new id at each start, so a stored id must take precedence.
    if log_dir is not None and not files.is_formatted(log_dir):
        cluster_id = properties["ottla.cluster.id"] = configured.get("ottla.cluster.id", request.cluster_id)
        if cluster_id != request.cluster_id:
            raise ConfigError(f"the cluster id is {cluster_id}, but kafka-storage format gave {request.cluster_id}")
    return properties


def remove_format_request(log_dir: str) -> None:
    """Call this once the broker has started, and so has stored the id and the users."""
    with suppress(OSError):  # a request that remains changes nothing in a directory with data and users
        os.remove(os.path.join(log_dir, FILE_NAME))
