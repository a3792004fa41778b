"""`ottla serve`: run a broker until a signal stops it.

Stdout gets `ottla ready on HOST:PORT` once clients can connect, then the URLs of `--http` and `--registry`, and with
`--container` a line for Testcontainers. Logs go to stderr. `--read-only` serves an Ottla or Kafka data directory under
its own node id without modifying it.

Startup time matters, so this module imports only what a broker needs.
"""

import argparse
import asyncio
import gc
import logging
import os
import sys
from collections.abc import Sequence
from contextlib import AbstractContextManager, AsyncExitStack, nullcontext
from functools import partial
from typing import Final, NoReturn, TextIO, cast

from ottla._build import build_kind
from ottla.cli.common.escaping import escape
from ottla.cli.common.log_format import JsonLogLines, StandardErrorLog, with_priority
from ottla.cli.common.queued_output import QueuedOutput
from ottla.cli.common.signals import StopSignals
from ottla.cli.serve.config import adopt_web_settings, parse_read_only, read_config
from ottla.cli.serve.settings.format_request import remove_format_request
from ottla.cli.serve.settings.images import testcontainers_line
from ottla.cli.serve.settings.volumes import close_image_directories, remove_image_directories
from ottla.cli.serve.supervisor import Systemd, open_health_socket
from ottla.cli.serve.watchdog import LoopWatchdog, WatchedExecutor
from ottla.common.config.broker_config import BrokerConfig, ConfigError
from ottla.common.config.memory_budgets import SCALED_SETTINGS, memory_limit
from ottla.common.config.redaction import hide_private_keys
from ottla.common.health.installation import Installation
from ottla.common.system.file_modes import closed_to_others, is_open_to_others
from ottla.common.system.system import new_event_loop, raise_descriptor_limit, retain_freed_memory
from ottla.server.storage.logdir.directory import CLUSTER_CACHE_MARKER, META_PROPERTIES
lazy from ottla.cli.serve.check import check_settings
lazy from ottla.cli.serve.http import HttpPort
lazy from ottla.cli.serve.port import ChildPort
lazy from ottla.cli.serve.registry import RegistryPort
lazy from ottla.server.server import PortInUse, Server, StartError

EXIT_USAGE: Final = 2
EXIT_FAILED: Final = 1

LOW_DESCRIPTOR_LIMIT: Final = 4096
"""Startup warns below this limit: a connection needs one descriptor, and an active partition one or two."""

HELP_WIDTH: Final = 100
"""A fixed width keeps argparse from querying the terminal for every option, which needs slow imports."""

DESCRIPTION: Final = """\
Run a broker until SIGTERM, SIGHUP or Ctrl-C shuts it down cleanly. A second Ctrl-C forces the exit.

Settings also come from environment variables: KAFKA_LOG_RETENTION_MS is log.retention.ms. Options
override the file, and the file overrides the environment."""

EXAMPLES: Final = """\
Examples:
  ottla serve
  ottla serve --topic orders:3 --topic prices:1:1:compact --topic audit:retention.ms=-1
  ottla serve server.properties --data /var/lib/ottla --listen 0.0.0.0:9092
  ottla serve --check server.properties
  ottla serve --read-only /backup/kafka-logs
  ottla serve --listen 127.0.0.1:0 -o log.retention.hours=24 -o ottla.flush.policy=os
"""

_log = logging.getLogger("ottla")


def main(arguments: Sequence[str]) -> int:
    """Run the broker and return the exit code."""
    handler = StandardErrorLog()
    logging.basicConfig(level=logging.INFO, handlers=[handler])
    try:
        options = serve_parser().parse_args(arguments)
        if options.log_format == "json":
            handler.setFormatter(JsonLogLines())
        config = read_config(options)
        adopt_web_settings(options, config)
        if options.check:
            return _check(config, options)
    except OSError as error:
        return _fail(f"cannot read {error.filename or options.properties}: {error.strerror}", EXIT_USAGE)
    except ConfigError as error:
        for refusal in (str(error), *getattr(error, "__notes__", ())):
            _fail(refusal, EXIT_USAGE)
        return EXIT_USAGE
    sys.stdout = QueuedOutput(sys.stdout, lambda _: "")
    sys.stderr = errors = QueuedOutput(sys.stderr, partial(_describe_drop, handler))
    handler.setStream(cast(TextIO, errors))
    for warning in config.warnings:
        _log.warning(warning)
    if options.container is not None and options.read_only is None:
        remove_image_directories(config.log_dirs)
        close_image_directories(config.log_dirs, options.container)
    with _file_modes(config), asyncio.Runner(loop_factory=new_event_loop) as runner:
        return runner.run(_serve(config, options, errors))


def _file_modes(config: BrokerConfig) -> AbstractContextManager[None]:
    """Close new data to other users. Data whose first file is open to them stays open, as a job may be reading it."""
    first_files = [f"{path}/{name}" for path in config.log_dirs for name in (META_PROPERTIES, CLUSTER_CACHE_MARKER)]
    return nullcontext() if any(map(is_open_to_others, first_files)) else closed_to_others()


def _check(config: BrokerConfig, options: argparse.Namespace) -> int:
    check_settings(config, options)
    _log.info("the settings are valid")
    return 0


def _describe_drop(handler: logging.Handler, count: int) -> str:
    message = "%d lines of the log were dropped, because standard error did not take them"
    return handler.format(_log.makeRecord(_log.name, logging.WARNING, "", 0, message, (count,), None)) + "\n"


class _Parser(argparse.ArgumentParser):
    """Reports usage errors in one line, like the other commands."""

    def error(self, message: str) -> NoReturn:
        """Exit with 2."""
        sys.exit(_fail(f"{message}; see: {self.prog} --help", EXIT_USAGE))


def serve_parser() -> argparse.ArgumentParser:
    """Return the argument parser of `ottla serve`."""
    parser = _Parser(
        allow_abbrev=False,
        prog="ottla serve",
        description=DESCRIPTION,
        epilog=EXAMPLES,
        formatter_class=partial(argparse.RawDescriptionHelpFormatter, width=HELP_WIDTH),
    )
    parser.add_argument("properties", nargs="?", metavar="server.properties", help="Kafka broker properties")
    parser.add_argument(
        "--check", action="store_true", help="check the settings and exit; safe beside a running broker"
    )
    parser.add_argument("--data", metavar="DIR", help="data directory (log.dirs); ./ottla-data by default")
    parser.add_argument(
        "--state-dir",
        metavar="DIR",
        help="a service's data directory: used if log.dirs is unset, is in /tmp, or leaves out the data that DIR has",
    )
    parser.add_argument(
        "--read-only",
        metavar="DIR",
        type=parse_read_only,
        help="serve this data directory without modifying it (several: DIR,DIR)",
    )
    parser.add_argument(
        "--listen",
        metavar="HOST:PORT",
        help="the only address to listen on, with the configured TLS and SASL; port 0 picks a free port",
    )
    parser.add_argument(
        "-o", dest="override", action="append", default=[], metavar="KEY=VALUE", help="override one setting"
    )
    parser.add_argument(
        "-t",
        "--topic",
        action="append",
        default=[],
        metavar="NAME[:PARTITIONS]",
        help="create this topic unless it exists; :REPLICAS, :POLICY and :KEY=VALUE may follow",
    )
    parser.add_argument(
        "--container",
        metavar="DIR",
        help="follow the conventions of Kafka's images; data is in DIR, unless a volume is at their usual path",
    )
    parser.add_argument("--health-socket", metavar="PATH", help="report readiness here, for `ottla ready --socket`")
    parser.add_argument("--log-format", choices=("text", "json"), default="text", help="format of the log on stderr")
    parser.add_argument(
        "--http", metavar="HOST:PORT", help="serve /metrics, /healthz, /readyz and the web console (ottla.http.address)"
    )
    parser.add_argument("--http-tls", action="store_true", help="serve them over HTTPS, with the broker's key store")
    parser.add_argument("--console", choices=("on", "read-only", "off"), help="the mode of the console; on by default")
    parser.add_argument(
        "--console-allow-anonymous", action="store_true", help="serve the console off loopback even without a login"
    )
    parser.add_argument(
        "--console-allow-host", action="append", default=[], metavar="NAME", help="a DNS name of the console"
    )
    parser.add_argument(
        "--registry", metavar="HOST:PORT", help="serve a Confluent-compatible schema registry (ottla.registry.address)"
    )
    parser.add_argument("--registry-tls", action="store_true", help="serve it over HTTPS, with the broker's key store")
    parser.add_argument(
        "--registry-allow-anonymous", action="store_true", help="serve the registry off loopback even without a login"
    )
    parser.add_argument(
        "--registry-allow-host", action="append", default=[], metavar="NAME", help="a DNS name of the registry"
    )
    parser.add_argument(
        "--registry-client-config", metavar="FILE", help="the registry's own client properties, for a secured cluster"
    )
    return parser


async def _serve(config: BrokerConfig, options: argparse.Namespace, errors: QueuedOutput) -> int:
    stopped = asyncio.Event()
    with StopSignals(partial(asyncio.get_running_loop().call_soon_threadsafe, stopped.set)):
        limit = raise_descriptor_limit()
        if limit < LOW_DESCRIPTOR_LIMIT:
            _log.warning("the open file limit is low; raise it (LimitNOFILE, ulimit -Hn)", extra={"limit": limit})
        server = Server(
            config,
            is_read_only=options.read_only is not None,
            with_metrics=options.http is not None,
            loads_in_background=True,
        )
        errors.waits = server.waits
        systemd = Systemd()
        LoopWatchdog(server.waits, stopped.is_set, partial(_abandon, errors), systemd.report_outage)
        return await _serve_until(stopped, server, options, systemd)


def _abandon(errors: QueuedOutput, reason: str) -> None:
    _fail(f"{reason}; the next startup recovers the logs", EXIT_FAILED)
    errors.drain()
    os._exit(EXIT_FAILED)


async def _serve_until(stopped: asyncio.Event, server: Server, options: argparse.Namespace, systemd: Systemd) -> int:
    installation = Installation()  # before a recovery, which can take minutes
    try:
        async with AsyncExitStack() as stack:
            ports = await _open_ports(stack, server, options)
            await server.start()
            if options.container is not None and options.read_only is None:
                remove_format_request(server.config.log_dirs[0])
            asyncio.get_running_loop().set_default_executor(WatchedExecutor(server.waits))  # not for a long recovery
            installation.watch(server.broker.health)
            for port in ports:
                port.report_problems()
            if server.failure is not None:
                server.failure.add_done_callback(lambda _: stopped.set())
            if options.health_socket:
                await open_health_socket(options.health_socket, server.readiness_problems, stack)
            await _report_ready_until(stopped, server, options, ports, systemd)
    except PortInUse as error:
        return _fail(f"{error}; --listen HOST:PORT selects another", EXIT_FAILED)
    except (ConfigError, StartError) as error:
        return _fail(str(error), EXIT_USAGE if isinstance(error, ConfigError) else EXIT_FAILED)
    await server.stop()
    if server.failure is not None and server.failure.done():
        return _fail(server.failure.result(), EXIT_FAILED)
    return 0


async def _open_ports(stack: AsyncExitStack, server: Server, options: argparse.Namespace) -> list[ChildPort]:
    http = registry = None
    if options.registry is not None:
        registry = await stack.enter_async_context(RegistryPort(server, options))
    if options.http is not None:
        http = await stack.enter_async_context(HttpPort(server, options, registry))
    return [port for port in (http, registry) if port is not None]


def _log_memory_budgets(server: Server) -> None:
    assert server.request_memory is not None
    budgets = {
        "cgroup.limit": memory_limit() or "none",
        "queued.max.request.bytes": server.request_memory.limit_bytes,
        **{name: server.broker.config.integer(name) for name in SCALED_SETTINGS},
    }
    _log.info("memory budgets", extra=budgets)


async def _report_ready_until(
    stopped: asyncio.Event, server: Server, options: argparse.Namespace, ports: Sequence[ChildPort], systemd: Systemd
) -> None:
    gc.freeze()  # startup objects live as long as the process, so exclude them from collection
    # By default, one request for many partitions triggers several futile collections. The middle generation is kept
    # small, because collecting it blocks all clients. A full collection takes about 3 million new objects.
    gc.set_threshold(20_000, 0, 70)
    gc.enable()
    retain_freed_memory()
    _log_memory_budgets(server)
    if options.read_only is not None:
        _log.info("serving read-only; any recovery was done in memory", extra={"log.dirs": options.read_only})
    if options.http is None and options.container is None and options.console != "off":
        _log.info("for the web console and metrics, add --http 127.0.0.1:9080")
    if build_kind() == "pure" and sys.platform != "win32":
        _log.info("pure Python build; for a third of the CPU use under heavy load, reinstall with OTTLA_COMPILE=1")
    systemd.report_started(server.readiness_problems)
    lines = [f"ottla ready on {server.address}", *(line for port in ports for line in port.announce())]
    if options.container is not None:  # last, because programs find the addresses by their position
        lines.append(testcontainers_line(server.config.node_id))
    sys.stdout.write("\n".join([*lines, ""]))
    await stopped.wait()
    _log.info("stopping")
    systemd.report_stopping()


def _fail(message: str, code: int) -> int:
    line = f"ottla: {escape(hide_private_keys(message))}"
    sys.stderr.write(with_priority(line, logging.ERROR) + "\n")
    return code
