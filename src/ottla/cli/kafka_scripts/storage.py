"""`kafka-storage random-uuid` and `kafka-storage format`, as start scripts and init services call them.

`format` only leaves a request for the broker, which `serve/settings/format_request.py` describes.
"""

import os
from collections.abc import Iterator, Sequence
from functools import partial
from typing import Final, NoReturn

from ottla.cli.common.output import DONE, InvalidCommandLine, print_line, run_blocking, warn
from ottla.cli.kafka_scripts.options import Options, UnknownOption, Unsupported
from ottla.cli.serve.command import serve_parser
from ottla.cli.serve.settings.decision import Decision
from ottla.cli.serve.settings.files import Files
from ottla.cli.serve.settings.format_request import FILE_NAME, FormatRequest, read_format_request, write_format_request
from ottla.cli.serve.settings.sources import configured_properties
from ottla.cli.serve.settings.volumes import choose_log_dir, first_log_dir, outlasts_container, read_mount_points
from ottla.common.config.initial_users import EXPECTED_ENTRIES, has_only_entries
from ottla.common.config.properties import read_properties
from ottla.common.system.file_modes import closed_to_others
from ottla.common.system.random_ids import random_uuid
from ottla.model import format_uuid
from ottla.server.storage.tools.ownership import give_to_owner
from ottla.toolkit.errors import Refused

_WITH_VALUE: Final = ("cluster-id", "add-scram", "config", "initial-controllers")
_FLAGS: Final = ("ignore-formatted", "standalone", "no-initial-controllers")  # a single broker is its own controller
_LONG_NAMES: Final = {
    "t": "cluster-id",
    "S": "add-scram",
    "c": "config",
    "I": "initial-controllers",
    "g": "ignore-formatted",
    "s": "standalone",
    "N": "no-initial-controllers",
}
_FORMATTED: Final = "the data directory is already formatted; add --ignore-formatted to accept that"


def main(words: Sequence[str]) -> NoReturn:
    """The image's script passes the container's directory in memory and the broker's own directory, then its words."""
    run_blocking(partial(_run, *words))


def _run(memory: str, own: str, command: str = "", *words: str) -> int:
    if command == "random-uuid":
        print_line(_new_cluster_id())
    elif command == "format":
        _format(_parse_format(words), memory, own)
    else:
        raise Unsupported(command or "a call without a command", "storage")
    return DONE


def _new_cluster_id() -> str:
    while (text := format_uuid(random_uuid())).startswith("-"):  # it would be read as an option
        pass
    return text


def _parse_format(words: Sequence[str]) -> Options:
    try:
        options = Options(words, _WITH_VALUE, _FLAGS, _LONG_NAMES)
    except UnknownOption as error:
        raise Unsupported(f"format --{error.name}", "serve, which formats with the newest features") from None
    if "," in (options.text("initial-controllers") or ""):
        raise Unsupported("more than one controller", "serve in cluster mode")
    if not options.text("cluster-id"):
        raise InvalidCommandLine("format needs --cluster-id")
    if not all(map(has_only_entries, options.texts("add-scram"))):
        raise InvalidCommandLine(f"--add-scram: {EXPECTED_ENTRIES}")
    return options


def _format(options: Options, memory: str, own: str) -> None:
    files = Files()
    volume = _data_volume(options, own, files)
    broker_has_started = os.path.exists(os.path.join(memory, "ottla.started"))
    is_formatted = broker_has_started or (volume is not None and files.is_formatted(volume))

    # The broker reads only the request of its own container if there is one, so that includes the volume's.
    request_in_container = os.path.join(memory, "ottla.format")
    earlier_request = read_format_request(request_in_container, files)
    if earlier_request is None and volume is not None:
        earlier_request = read_format_request(os.path.join(volume, FILE_NAME), files)
    if (is_formatted or earlier_request is not None) and "ignore-formatted" not in options:
        raise Refused(_FORMATTED)

    request = _add_request(earlier_request, options)
    if not broker_has_started:
        write_format_request(request_in_container, request)
    if is_formatted:
        warn("the data directory is already formatted, and keeps its id and its users; add users with ottla users set")
        return
    if volume is not None:
        _leave_on_volume(volume, request)
    print_line(f"The broker will format {volume or 'its data directory in this container'} when it starts.")


def _data_volume(options: Options, own: str, files: Files) -> str | None:
    """Return the data directory if it outlasts this container. Without one, the broker must start in this container."""
    broker = Decision(serve_parser().parse_args(["--container", own]), os.environ, read_mount_points(), files)
    volume = next((path for path in _log_dirs(options, broker) if outlasts_container(path, broker)), None)
    if volume is None and os.getpid() == 1:  # the container ends with this command
        raise InvalidCommandLine(
            "format needs the broker's data volume, or must run in the broker's container; "
            "or set CLUSTER_ID and KAFKA_OTTLA_SCRAM_INITIAL_USERS there"
        )
    return volume


def _leave_on_volume(volume: str, request: FormatRequest) -> None:
    """Store the request for a broker in another container, which may run as another user."""
    with closed_to_others():
        os.makedirs(volume, exist_ok=True)
    write_format_request(os.path.join(volume, FILE_NAME), request)
    give_to_owner(volume)


def _log_dirs(options: Options, broker: Decision) -> Iterator[str]:
    """Yield the directory that the file of `--config` names, and the one that a broker would use in this container."""
    path = options.text("config") or ""
    from_file = first_log_dir(read_properties(path)) if os.path.exists(path) else ""  # Kafka's samples are missing
    if from_file:
        yield from_file
    properties = configured_properties(broker)
    yield first_log_dir(properties) or choose_log_dir(properties, broker)


def _add_request(earlier: FormatRequest | None, options: Options) -> FormatRequest:
    """An earlier request keeps its id and its users."""
    earlier = earlier or FormatRequest(options.text("cluster-id") or "", [])
    users = dict.fromkeys([*earlier.users, *options.texts("add-scram")])
    return FormatRequest(earlier.cluster_id, list(users))
