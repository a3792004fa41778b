"""Options shared by commands, and parsers for settings, headers and positions."""

import inspect
import math
import os
import re
from collections.abc import Callable, Iterable
from functools import wraps
from typing import Any, Final, cast

import click

from ottla.common.clock import SystemClock
from ottla.common.config.redaction import without_value
from ottla.common.inputs import times
from ottla.common.inputs.doubts import Doubt, Doubts, Refusal, doubt, one_value_each
from ottla.common.inputs.mistakes import Mistake
lazy from ottla.cli.common.client_config import client_logging, client_properties, load_properties
lazy from ottla.cli.common.output import warn
lazy from ottla.client.network.cluster_settings import TOOL_CALL_TIMEOUT_MS, ClusterSettings
lazy from ottla.client.network.connection_settings import ConnectionSettings
lazy from ottla.client.network.metadata import parse_bootstrap
lazy from ottla.client.producer.producer import ProducerSettings
lazy from ottla.common.config.values import ConfigError
lazy from ottla.toolkit.loading.options import BINARY, ProtoOptions
lazy from ottla.toolkit.manage.positions import InvalidPosition, Position, Use, parse_position

DEFAULT_BOOTSTRAP: Final = "localhost:9092"
DEFAULT_REGISTRY: Final = "localhost:8081"
"""It has no scheme, so that the password of a TLS login is not sent in clear text."""
CLIENT_ID: Final = "ottla-cli"
KAFKA_SCRIPT_VARIABLE: Final = "OTTLA_IN_KAFKA_SCRIPT"
"""Set by the image's replacement for a script of Kafka's that runs a command."""
MAX_PARTITIONS: Final = 2**31 - 1
MAX_REPLICAS: Final = 2**15 - 1
MAX_TIMESTAMP_MS: Final = times.MAX_TIMESTAMP_MS
"""Limits of the protocol's integer fields."""

MAX_SECONDS: Final = 10_000_000
MAX_MS: Final = MAX_SECONDS * 1000
MAX_PER_SECOND: Final = 1_000_000_000

MAX_REQUEST_BYTES: Final = 100_000_000
"""The commands' default `max.request.size`: just below a broker's default `socket.request.max.bytes`."""


class Amount(click.FloatRange):
    """A bounded, non-negative number. Unlike `FloatRange`, it rejects `nan`."""

    name = "number"

    def __init__(self, maximum: float, *, above_zero: bool = False) -> None:
        super().__init__(min=0, max=maximum, min_open=above_zero)

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> float:
        """Raises `click.BadParameter`."""
        number = float(super().convert(value, param, ctx))
        if math.isnan(number):
            self.fail(f"{value!r} is not a number", param, ctx)
        return number


class ClientOption(click.Option):
    """An option of every command that connects to a cluster. The reference page lists these once."""


def bootstrap_option[F: Callable[..., Any]](command: F) -> F:
    """Add the client options: -b, -X, --config, --profile, --use-bootstrap-address, -v and --strict.

    The command receives only `bootstrap`; the others take effect through `cluster_settings`.
    """
    return _with_client_options(command, "-F", "--config", "--command-config")


def topic_config_options[F: Callable[..., Any]](command: F) -> F:
    """Like `bootstrap_option`, for a command where --config also takes topic settings, passed as `configs`."""
    with_client = _with_client_options(command, "-F", "--command-config")

    @wraps(with_client)
    def invoke(*, configs: tuple[str, ...], client_files: tuple[str, ...], **arguments: Any) -> Any:
        files = tuple(value for value in configs if "=" not in value and os.path.exists(value))
        settings = tuple(value for value in configs if value not in files)
        return with_client(configs=settings, client_files=client_files + files, **arguments)

    text = "Set a topic setting. A file name instead of KEY=VALUE is read as client properties, like -F."
    return click.option("-c", "--config", "configs", multiple=True, metavar="KEY=VALUE", help=text)(cast(F, invoke))


def _with_client_options[F: Callable[..., Any]](command: F, *file_flags: str) -> F:
    @wraps(command)
    def invoke(
        *,
        profile: str | None,
        client_files: tuple[str, ...],
        client_overrides: tuple[str, ...],
        use_bootstrap_address: bool,
        verbose: bool,
        **arguments: Any,
    ) -> Any:
        try:
            # Kafka's scripts take a repeated property's last value, and only warn of a misspelled one.
            is_like_kafka = bool(os.environ.get(KAFKA_SCRIPT_VARIABLE))
            overrides = (dict if is_like_kafka else one_value_each)(map(parse_setting, client_overrides))
            properties = load_properties(profile, client_files, overrides, refuses_misspellings=not is_like_kafka)
            arguments["bootstrap"] = properties.bootstrap
            with client_logging(is_verbose=verbose):
                return command(**arguments)
        except ConfigError as error:
            raise click.UsageError(str(error)) from None

    options = (
        click.option(
            "-b",
            "--bootstrap",
            cls=ClientOption,
            envvar="OTTLA_BOOTSTRAP",
            default=DEFAULT_BOOTSTRAP,
            show_default=True,
            show_envvar=True,
            metavar="HOST:PORT[,...]",
            callback=_check_bootstrap,
            help="Bootstrap servers.",
        ),
        click.option(
            "-X",
            "client_overrides",
            cls=ClientOption,
            multiple=True,
            metavar="KEY=VALUE",
            help="Set a client property, by its Java or librdkafka name.",
        ),
        click.option(
            *file_flags,
            "client_files",
            cls=ClientOption,
            multiple=True,
            type=click.Path(dir_okay=False),
            help="Read client properties from a file.",
        ),
        click.option(
            "--profile",
            cls=ClientOption,
            envvar="OTTLA_PROFILE",
            show_envvar=True,
            metavar="NAME",
            help="Read client properties from a named profile.",
        ),
        click.option(
            "--use-bootstrap-address",
            cls=ClientOption,
            is_flag=True,
            help="Ignore the address that a single broker advertises, as behind a forwarded or remapped port.",
        ),
        click.option("-v", "--verbose", cls=ClientOption, is_flag=True, help="Trace requests on standard error."),
    )
    return with_options(strict_option(cast(F, invoke), ClientOption), *options)


def strict_option[F: Callable[..., Any]](command: F, kind: type[click.Option] = click.Option) -> F:
    """Add --strict/--no-strict, and --force unless the command takes that itself. The command receives neither.

    The command stops at its first doubt, unless the user confirms the input with --no-strict or --force.
    """
    has_own_force = "force" in inspect.signature(command).parameters
    way_on = f"{'--force or ' if has_own_force else ''}--no-strict continues anyway"

    @wraps(command)
    def invoke(*, strict: bool, **arguments: Any) -> Any:
        is_forced = arguments["force"] if has_own_force else arguments.pop("force")
        doubts = Doubts(
            warn, way_on=way_on if strict and not is_forced else None, has_options=True, is_forced=is_forced
        )
        try:
            with doubts.applied():
                return command(**arguments)
        except (Doubt, Refusal) as error:
            raise click.ClickException(str(error)) from None

    text = "Stop at a likely mistake (the default), or confirm it and continue with a warning."
    options = [click.option("--strict/--no-strict", cls=kind, default=True, envvar="OTTLA_STRICT", help=text)]
    if not has_own_force:
        options.append(click.option("--force", cls=kind, is_flag=True, help="Confirm a likely mistake."))
    return with_options(cast(F, invoke), *options)


def with_options[F: Callable[..., Any]](command: F, *options: Callable[[F], F]) -> F:
    """Add options to a command, in the order in which its help lists them."""
    for option in reversed(options):
        command = option(command)
    return command


def examples(*lines: str) -> str:
    """Return a help epilog with example command lines. The tests run them."""
    return "\b\nExamples:\n" + "".join(f"  {line}\n" for line in lines)


def json_option[F: Callable[..., Any]](command: F) -> F:
    """Add --json."""
    return click.option("--json", "as_json", is_flag=True, help="Print JSON instead of text.")(command)


def partition_option[F: Callable[..., Any]](command: F) -> F:
    """Add -p/--partition, passed as `partitions`."""
    number, text = click.IntRange(min=0), "Only this partition."
    return click.option("-p", "--partition", "partitions", type=number, metavar="N", multiple=True, help=text)(command)


def registry_option[F: Callable[..., Any]](command: F) -> F:
    """Add --registry, which takes effect through `client_properties`. The command does not receive it."""

    @wraps(command)
    def invoke(*, registry: str | None, **arguments: Any) -> Any:
        return command(**arguments)

    return click.option(
        "--registry",
        envvar="OTTLA_REGISTRY",
        show_envvar=True,
        metavar="URL",
        help=f"The schema registry; {DEFAULT_REGISTRY} for the default cluster.",
    )(cast(F, invoke))


def schema_type_option[F: Callable[..., Any]](command: F) -> F:
    """Add --type, passed as `kind`."""
    return click.option(
        "--type",
        "kind",
        type=click.Choice(["avro", "json", "protobuf"], case_sensitive=False),
        help="The format of a schema file, if its name and content do not show it.",
    )(command)


def proto_options[F: Callable[..., Any]](command: F) -> F:
    """Add --proto and its options, passed as `proto`. Without --proto that is None, and `message` is passed too."""

    @wraps(command)
    def invoke(
        *, proto: str | None, import_paths: tuple[str, ...], message: str | None, key_message: str | None, **rest: Any
    ) -> Any:
        if "" in (message, key_message):
            raise click.UsageError("--message and --key-message must not be empty")
        if proto is not None:
            return command(proto=ProtoOptions(proto, import_paths, message, key_message), message=None, **rest)
        if import_paths or key_message:
            raise click.UsageError("--proto-path and --key-message require --proto")
        return command(proto=None, message=message, **rest)

    options = (
        click.option(
            "--proto",
            type=click.Path(exists=True, dir_okay=False),
            help="Values are messages of this .proto file, without a registry's prefix.",
        ),
        click.option(
            "-I",
            "--proto-path",
            "import_paths",
            multiple=True,
            type=click.Path(exists=True, file_okay=False),
            help="Look for its imports here first, then beside it and in the current directory.",
        ),
        click.option("--message", metavar="NAME", help="The Protobuf message of the values, if there are several."),
        click.option("--key-message", metavar="NAME", help="Keys are this message of --proto; values need --message."),
    )
    return with_options(cast(F, invoke), *options)


def delimiter_option[F: Callable[..., Any]](command: F) -> F:
    """Add -D/--delimiter, passed as bytes."""
    return click.option(
        "-D",
        "--delimiter",
        default=r"\n",
        show_default=True,
        metavar="TEXT",
        callback=_parse_delimiter,
        help=r"The record delimiter; may contain \n, \r, \t, \0, \xHH and \\.",
    )(command)


def _parse_delimiter(ctx: click.Context, parameter: click.Parameter, value: str) -> bytes:
    if not value:
        raise click.BadParameter("the delimiter must not be empty")
    return re.sub(
        rb"\\([nrt0\\]|x[0-9a-fA-F]{2})",
        lambda found: found[0].decode("unicode_escape").encode("latin-1"),
        value.encode("utf-8", "surrogateescape"),
    )


def encoding_option[F: Callable[..., Any]](command: F) -> F:
    """Add --encoding."""
    return click.option(
        "--encoding",
        metavar="NAME",
        callback=_check_encoding,
        help="Convert the input from this encoding to UTF-8. `binary` keeps byte order marks and carriage returns.",
    )(command)


def _check_encoding(ctx: click.Context, parameter: click.Parameter, value: str | None) -> str | None:
    if value is not None and value != BINARY:
        try:
            "a".encode(value)
        except LookupError, ValueError:
            raise click.BadParameter(f"unknown encoding {value!r}; try utf-16, cp1252 or binary") from None
    return value


def acks_option[F: Callable[..., Any]](command: F) -> F:
    """Add --acks."""
    return click.option(
        "--acks",
        type=click.Choice(["0", "1", "all"]),
        default="all",
        show_default=True,
        help="Acknowledgements to wait for.",
    )(command)


def producer_options[F: Callable[..., Any]](command: F) -> F:
    """Add --compression, --acks, --linger-ms and --batch-size. Read them with `producer_settings`."""

    @wraps(command)
    def invoke(**arguments: Any) -> Any:
        return command(**{name: value for name, value in arguments.items() if name not in _PRODUCER_FLAGS})

    return with_options(cast(F, invoke), *_PRODUCER_OPTIONS)


_PRODUCER_FLAGS: Final = {
    "acks": "acks",
    "compression": "compression.type",
    "linger_ms": "linger.ms",
    "batch_size": "batch.size",
}


_PRODUCER_OPTIONS: Final = (
    click.option(
        "-z",
        "--compression",
        type=click.Choice(["none", "gzip", "snappy", "lz4", "zstd"]),
        default="none",
        show_default=True,
        help="Compression codec.",
    ),
    acks_option,
    click.option(
        "--linger-ms",
        type=Amount(MAX_MS),
        metavar="MS",
        default=5.0,
        show_default=True,
        help="Time to wait for a batch to fill.",
    ),
    click.option(
        "--batch-size",
        type=click.IntRange(min=1),
        default=65_536,
        show_default=True,
        metavar="BYTES",
        help="Target batch size.",
    ),
)


def _check_bootstrap(ctx: click.Context, parameter: click.Parameter, value: str) -> str:
    try:
        parse_bootstrap(value)
    except ValueError as error:
        raise click.BadParameter(str(error)) from None
    return value


def cluster_settings(*, allow_auto_create_topics: bool = False, patience_ms: int | None = None) -> ClusterSettings:
    """Return the running command's cluster settings. The default timeout is short because a user is waiting."""
    properties = client_properties()
    has_timeout = patience_ms is not None or properties.get("default.api.timeout.ms") is not None
    patience_ms = 5_000 if patience_ms is None else patience_ms
    defaults = ClusterSettings(
        connection=ConnectionSettings(client_id=CLIENT_ID, connect_timeout_ms=max(1, patience_ms)),
        api_timeout_ms=patience_ms,
        min_call_timeout_ms=TOOL_CALL_TIMEOUT_MS,
        failover_timeout_ms=0 if has_timeout else 30_000,  # Kafka needs 9 s to notice a dead broker
        allow_auto_create_topics=allow_auto_create_topics,
    )
    return properties.cluster_settings(defaults)


def producer_settings(*, allow_transactions: bool = False, **defaults: Any) -> ProducerSettings:
    """Return the running command's producer settings: its flags, then its properties, then `defaults`."""
    properties = client_properties(**_PRODUCER_FLAGS)
    if properties.get("transactional.id") and not allow_transactions:
        raise click.UsageError("this command does not use transactions; override with -X transactional.id=")
    return properties.producer_settings(ProducerSettings(**{"max_request_size": MAX_REQUEST_BYTES, **defaults}))


def parse_settings(pairs: Iterable[str]) -> dict[str, str]:
    """Return KEY=VALUE pairs as a dict. Raises `click.BadParameter`, or `Refusal` for a key with two values."""
    return one_value_each(map(parse_setting, pairs))


def parse_setting(pair: str) -> tuple[str, str]:
    """Split KEY=VALUE. Raises `click.BadParameter`."""
    key, equals, value = pair.partition("=")
    if not key or not equals:
        raise click.BadParameter(f"expected KEY=VALUE, got {without_value(pair)!r}")
    return key.strip(), value


def parse_headers(pairs: Iterable[str]) -> tuple[tuple[str, bytes | None], ...]:
    """Return NAME=VALUE pairs as headers; a NAME alone has no value. Raises `click.BadParameter`."""
    headers: list[tuple[str, bytes | None]] = []
    for pair in pairs:
        name, equals, value = pair.partition("=")
        if not name:
            raise click.BadParameter(f"expected NAME=VALUE, got {pair!r}")
        if ":" in name and not equals:
            doubt(f"the header {pair!r} has no value; write NAME=VALUE", name=Mistake.WRONG_FORMAT)
        headers.append((name, value.encode("utf-8", "surrogateescape") if equals else None))
    return tuple(headers)


def position_of(text: str, use: Use, option: str) -> Position:
    """Parse the value of an option. Raises `click.BadParameter`.

    A command calls it itself, because an option's callback would run before --strict decides what a doubt does.
    """
    try:
        return parse_position(text, use, SystemClock().wall_ms())
    except (InvalidPosition, times.InvalidTime) as error:
        raise click.BadParameter(str(error), param_hint=option) from None


format_time: Final = times.format_time
