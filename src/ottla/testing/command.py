"""`ottla run`: run a command in any language against a temporary broker."""

import logging
import os
from collections.abc import Sequence
from contextlib import ExitStack, closing
from pathlib import Path
from typing import Final

import click

from ottla.cli.common.log_format import LogLines
from ottla.cli.common.options import examples
from ottla.cli.common.output import say, say_error, warn
from ottla.common.config.declared_topics import with_declared_topics
from ottla.common.config.listeners import MAX_PORT
from ottla.common.config.properties import format_properties
from ottla.common.schemas.extra import MissingExtra
from ottla.errors import KafkaError
from ottla.testing.client_config import client_config, registry_config
from ottla.testing.disturbance_names import NONE_HAPPENED, parse_disturbances
from ottla.testing.options import MAX_BROKERS, Location, Options
from ottla.testing.sweeper import swept_directory
from ottla.testing.wrapped_command import WrappedCommand
lazy from ottla.common.config.broker_config import parse_overrides
lazy from ottla.server.server import StartError
lazy from ottla.testing.backend.service import BrokerService

ADDRESS_VARIABLES: Final = ("OTTLA_BOOTSTRAP", "KAFKA_BOOTSTRAP_SERVERS")
REGISTRY_VARIABLES: Final = ("OTTLA_REGISTRY", "SCHEMA_REGISTRY_URL")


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
@click.option(
    "--registry-port",
    type=click.IntRange(1, MAX_PORT),
    metavar="PORT",
    help="Serve a schema registry on this port instead of a free one. Implies --registry.",
)
@click.option(
    "--disturb",
    default="",
    metavar="NAME[,...]",
    help="Make records repeat, to find delivery bugs: all, lost-ack or lost-commit.",
)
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
    registry_port: int | None,
    disturb: str,
    command: Sequence[str],
) -> None:
    """Run COMMAND with a temporary broker, and exit with its exit code.

    The address is in OTTLA_BOOTSTRAP and KAFKA_BOOTSTRAP_SERVERS. OTTLA_JAVA_CONFIG and OTTLA_LIBRDKAFKA_CONFIG name
    files of client properties, which `ottla` commands apply by themselves. With --registry, its URL is in
    OTTLA_REGISTRY and SCHEMA_REGISTRY_URL.

    If a port of --port or --registry-port is in use, COMMAND is not run, and the exit code is 1. If COMMAND fails,
    the state of its consumers and the last refused logins, closed connections and error responses are printed on
    stderr. With --disturb, the disturbances that happened are always printed there.

    Signals are passed on, and the broker runs until COMMAND has exited. At a terminal, Ctrl-C reaches COMMAND
    directly, so a SIGINT or SIGQUIT that is sent to `ottla run` alone is not passed on. If Ctrl-C kills COMMAND,
    `ottla run` cleans up and then dies of SIGINT too, so that a script around it stops.
    """
    for name in variables:
        if not name or "=" in name:
            raise click.BadParameter(f"{name!r} is not a variable name", param_hint="--env")
    if port is not None and registry_port in range(port, port + brokers):
        raise click.BadParameter(f"{registry_port} is the port of a broker", param_hint="--registry-port")
    try:
        disturbances = parse_disturbances(disturb)
    except ValueError as error:
        raise click.BadParameter(str(error), param_hint="--disturb") from None
    has_registry = registry or registry_port is not None
    with WrappedCommand() as wrapped, swept_directory("ottla-run-") as directory, ExitStack() as stack:
        _log_warnings(stack)
        try:
            options = Options(os.urandom(16).hex() if secure else None, brokers, kafka_version)
            broker = stack.enter_context(closing(BrokerService(options, scratch_in=directory)))
            if port is not None:
                broker.use_port(port)
            if disturbances:
                broker.disturb(disturbances)
            location = broker.start(with_declared_topics(parse_overrides(overrides), topics))
            exported = _registry_variables(broker.registry_url(registry_port), location) if has_registry else {}
        except (ValueError, KafkaError, MissingExtra) as error:
            raise click.UsageError(str(error)) from None
        except StartError as error:
            raise click.ClickException(str(error)) from None
        for warning in location.warnings:
            warn(warning)
        code = wrapped.run(command, _environment(location, variables, Path(directory)) | exported)
        if disturbances:
            _print_disturbances(broker.describe_disturbances())
        if code != 0:
            _print_report(broker.describe_clients())
    wrapped.die_if_interrupted()
    raise click.exceptions.Exit(code)


def _print_report(lines: Sequence[str]) -> None:
    if lines:
        say_error("the command failed. This is what the broker saw:")
    for line in lines:
        say(line)


def _print_disturbances(descriptions: Sequence[str]) -> None:
    say_error("these disturbances happened:" if descriptions else NONE_HAPPENED)
    for line in "\n".join(descriptions).splitlines():
        say(f"  {line}")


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
