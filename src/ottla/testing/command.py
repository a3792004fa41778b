"""`ottla run`: run a command in any language against a temporary broker."""

from __future__ import annotations

import logging
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Mapping, Sequence
from contextlib import ExitStack, closing, suppress
from pathlib import Path
from typing import Any, Final, Self

import click

from ottla.cli.common.log_format import LogLines
from ottla.cli.common.options import examples
from ottla.cli.common.output import say_error
from ottla.cli.common.signals import SIGNAL_EXIT_BASE
from ottla.config.declared_topics import with_declared_topics
from ottla.config.listeners import MAX_PORT
from ottla.config.properties import format_properties
from ottla.errors import KafkaError
from ottla.schemas.extra import MissingExtra
from ottla.system.system import IS_WINDOWS
from ottla.testing.client_config import client_config, registry_config
from ottla.testing.options import MAX_BROKERS, Location, Options
from ottla.testing.sweeper import swept_directory

ADDRESS_VARIABLES: Final = ("OTTLA_BOOTSTRAP", "KAFKA_BOOTSTRAP_SERVERS")
REGISTRY_VARIABLES: Final = ("OTTLA_REGISTRY", "SCHEMA_REGISTRY_URL")
FORWARDED_SIGNALS: Final = ("SIGTERM", "SIGINT", "SIGHUP", "SIGQUIT", "SIGUSR1", "SIGUSR2", "SIGBREAK")
NOT_EXECUTABLE: Final = 126
NOT_FOUND: Final = 127


@click.command(
    context_settings={"allow_interspersed_args": False},
    epilog=examples("ottla run --topic orders:3 --env BROKERS -- printenv BROKERS"),
)
@click.option(
    "-t",
    "--topic",
    "topics",
    multiple=True,
    metavar="NAME[:PARTITIONS]",
    help="Create a topic first. :REPLICAS, :POLICY and :KEY=VALUE may follow.",
)
@click.option("-o", "--override", "overrides", multiple=True, metavar="KEY=VALUE", help="Set a broker setting.")
@click.option("-e", "--env", "variables", multiple=True, metavar="NAME", help="Export the address under this name too.")
@click.option(
    "--port",
    type=click.IntRange(1, MAX_PORT),
    metavar="PORT",
    help="Listen on this port instead of a free one. Further nodes take the next ports.",
)
@click.option("--secure", is_flag=True, help="Require TLS and SASL, with generated credentials.")
@click.option("--brokers", type=click.IntRange(1, MAX_BROKERS), default=1, metavar="COUNT", help="The number of nodes.")
@click.option("--kafka-version", metavar="RELEASE", help="Offer only the API versions of this Kafka, such as 2.8.")
@click.option("--registry", is_flag=True, help="Serve a schema registry too.")
@click.argument("command", nargs=-1, required=True, type=click.UNPROCESSED)
def run(
    topics: Sequence[str],
    overrides: Sequence[str],
    variables: Sequence[str],
    port: int | None,
    secure: bool,
    brokers: int,
    kafka_version: str | None,
    registry: bool,
    command: Sequence[str],
) -> None:
    """Run COMMAND with a temporary broker, and exit with its exit code.

    The address is in OTTLA_BOOTSTRAP and KAFKA_BOOTSTRAP_SERVERS. OTTLA_JAVA_CONFIG and OTTLA_LIBRDKAFKA_CONFIG name
    files of client properties, which `ottla` commands apply by themselves. With --registry, its URL is in
    OTTLA_REGISTRY and SCHEMA_REGISTRY_URL.
    If a port of --port is in use, COMMAND is not run, and the exit code is 1.
    Signals are passed on, and the broker runs until COMMAND has exited.
    """
    from ottla.config.broker_config import parse_overrides
    from ottla.server import StartError
    from ottla.testing.service import BrokerService

    for name in variables:
        if not name or "=" in name:
            raise click.BadParameter(f"{name!r} is not a variable name", param_hint="--env")
    with _Child() as child, swept_directory("ottla-run-") as directory, ExitStack() as stack:
        _log_warnings(stack)
        try:
            options = Options(os.urandom(16).hex() if secure else None, brokers, kafka_version)
            broker = stack.enter_context(closing(BrokerService(options, scratch_in=directory)))
            if port is not None:
                broker.use_port(port)
            location = broker.start(with_declared_topics(parse_overrides(overrides), topics))
            exported = _registry_variables(broker.registry_url(), location) if registry else {}
        except (ValueError, KafkaError, MissingExtra) as error:
            raise click.UsageError(str(error)) from None
        except StartError as error:
            raise click.ClickException(str(error)) from None
        code = child.run(command, _environment(location, variables, Path(directory)) | exported)
    raise click.exceptions.Exit(code)


def _log_warnings(stack: ExitStack) -> None:
    logger, handler = logging.getLogger("ottla"), logging.StreamHandler()
    handler.setFormatter(LogLines())
    logger.addHandler(handler)
    stack.callback(logger.removeHandler, handler)


def _environment(location: Location, variables: Sequence[str], directory: Path) -> dict[str, str]:
    """Write the client properties files, and return the command's environment."""
    java, librdkafka = directory / "java.properties", directory / "librdkafka.properties"
    java.write_text(format_properties(client_config("java", location)), encoding="utf-8")
    lines = (f"{name}={value}\n" for name, value in client_config("librdkafka", location).items())
    librdkafka.write_text("".join(lines), encoding="utf-8", newline="\n")
    environment = {**os.environ, "OTTLA_JAVA_CONFIG": str(java), "OTTLA_LIBRDKAFKA_CONFIG": str(librdkafka)}
    environment.pop("OTTLA_PROFILE", None)  # it describes another cluster
    return environment | dict.fromkeys((*ADDRESS_VARIABLES, *variables), location.address)


def _registry_variables(url: str, location: Location) -> dict[str, str]:
    """Most registry clients take credentials from the URL."""
    if user_info := registry_config(url, location).get("basic.auth.user.info"):
        url = url.replace("://", f"://{user_info}@")
    return dict.fromkeys(REGISTRY_VARIABLES, url)


class _Child:
    """The command's process. Within the context, signals go to it and cannot interrupt the broker's cleanup."""

    def __init__(self) -> None:
        self._process: subprocess.Popen[bytes] | None = None
        self._early_signal = 0
        self._handlers: dict[int, Any] = {}

    def __enter__(self) -> Self:
        for number in signal.Signals:
            if number.name in FORWARDED_SIGNALS and signal.getsignal(number) is not signal.SIG_IGN:  # respect nohup
                self._handlers[number] = signal.signal(number, self._forward)
        return self

    def __exit__(self, *exception: object) -> None:
        for number, handler in self._handlers.items():
            signal.signal(number, handler)

    def run(self, command: Sequence[str], environment: Mapping[str, str]) -> int:
        """Run the command and return its exit code, as a shell reports it."""
        if (number := self._early_signal) > 0:
            return SIGNAL_EXIT_BASE + number
        try:
            # Descriptors from the shell are passed on; the broker's own are not inheritable.
            self._process = subprocess.Popen([_program(command[0]), *command[1:]], env=environment, close_fds=False)
        except OSError as error:
            say_error(f"cannot run {command[0]!r}: {error.strerror}")
            return NOT_FOUND if isinstance(error, FileNotFoundError) else NOT_EXECUTABLE
        if self._early_signal:  # it arrived while the process was starting
            self._process.send_signal(signal.SIGTERM if IS_WINDOWS else self._early_signal)
        return _wait(self._process)

    def _forward(self, number: int, frame: object) -> None:
        if self._process is None:
            self._early_signal = number
        elif not _reaches_command(number):
            self._process.send_signal(number)


def _program(name: str) -> str:
    """By itself, Windows would not find a batch file such as `npm.cmd`."""
    return (shutil.which(name) or name) if IS_WINDOWS else name


def _wait(process: subprocess.Popen[bytes]) -> int:
    if sys.platform == "win32":
        from ottla.system.win32 import job

        with ExitStack() as stack:
            with suppress(OSError):  # it has exited already
                stack.enter_context(job(process.pid))  # Windows has no SIGTERM to pass on; it just kills this process
            return int.from_bytes(process.wait().to_bytes(4), signed=True)  # `sys.exit` takes a signed number
    else:
        code = process.wait()
        return code if code >= 0 else SIGNAL_EXIT_BASE - code


def _reaches_command(number: int) -> bool:
    """Whether a terminal sends the signal to the command itself. A second one would make many programs skip cleanup."""
    if sys.platform == "win32":
        return True
    else:
        with suppress(OSError), open(os.ctermid(), "rb", buffering=0) as terminal:
            return number in (signal.SIGINT, signal.SIGQUIT) and os.tcgetpgrp(terminal.fileno()) == os.getpgrp()
        return False
