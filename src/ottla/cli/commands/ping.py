"""`ottla ping`: connect to each bootstrap address and measure the round-trip time.

The advertised addresses are tested too, because those are what usually fails behind containers and forwarded ports.
"""

import asyncio
import statistics
import time
from dataclasses import replace

import click

from ottla.cli.common.options import (
    MAX_SECONDS,
    Amount,
    bootstrap_option,
    cluster_settings,
    examples,
    json_option,
)
from ottla.cli.common.output import DONE, FAILED, UNREACHABLE, count_text, print_json, print_line, run, say_error
from ottla.client.errors import ConnectionLost
from ottla.client.network.connection_settings import ConnectionSettings
from ottla.client.network.dialer import open_connection
from ottla.client.network.metadata import parse_bootstrap
from ottla.client.network.negotiation import ExpectedBroker
from ottla.client.network.pool import USE_BOOTSTRAP_ADVICE
from ottla.client.network.sasl_hint import call_with_sasl_hint
from ottla.common.protocol.apis import API, ApiKey
from ottla.common.protocol.messages.metadata import MetadataRequest, MetadataResponse
from ottla.common.system.addresses import format_address
from ottla.errors import KafkaError


@click.command(epilog=examples("ottla ping", "ottla ping --count 100 --json"))
@click.option(
    "-c", "--count", type=click.IntRange(1, 1000), metavar="N", default=5, show_default=True, help="Requests to time."
)
@click.option(
    "--timeout",
    "timeout_seconds",
    type=Amount(MAX_SECONDS),
    metavar="SECONDS",
    default=5.0,
    show_default=True,
    help="Seconds to wait.",
)
@json_option
@bootstrap_option
def ping(count: int, timeout_seconds: float, as_json: bool, bootstrap: str) -> None:
    """Measure the round-trip time to each bootstrap address and show its API versions.

    Exits 1 if only some addresses respond, if an advertised address is unreachable from here, or if the addresses
    lead to different clusters.
    """
    timeout_ms = int(timeout_seconds * 1000)
    cluster = cluster_settings()
    settings = replace(cluster.connection, connect_timeout_ms=timeout_ms, request_timeout_ms=timeout_ms)

    async def work() -> int:
        code = DONE
        rows: list[dict[str, object]] = []
        for host, port in parse_bootstrap(bootstrap):
            try:
                row, metadata, checks_identity = await _ping(host, port, settings, count)
            except ConnectionLost as error:
                say_error(f"no response from {error.address}: {error.reason}")
                code = FAILED
            else:
                rows.append(row)
                if not as_json:
                    _print(row)
                is_single = len(metadata.brokers) == 1
                if is_single and cluster.use_bootstrap_address:
                    continue
                advice = f", or {USE_BOOTSTRAP_ADVICE}" if is_single else ""
                for address, reason in (await _find_unreachable(metadata, settings, checks_identity)).items():
                    say_error(
                        f"a broker advertises {address}, which cannot be reached from here ({reason}): "
                        f"clients will fail; see advertised.listeners{advice}"
                    )
                    code = FAILED
        if len({row["cluster_id"] for row in rows}) > 1:
            say_error("the bootstrap addresses lead to different clusters; clients use the first that responds")
            code = FAILED
        if as_json and rows:
            print_json(rows)
        return code if rows else UNREACHABLE

    run(work())


async def _find_unreachable(
    metadata: MetadataResponse, settings: ConnectionSettings, checks_identity: bool
) -> dict[str, str]:
    """Connect to each advertised address and return the failures with their reasons."""
    failures: dict[str, str] = {}
    for broker in metadata.brokers:
        identity = ExpectedBroker(metadata.cluster_id, broker.node_id, checks_identity) if metadata.cluster_id else None
        try:
            await (await open_connection(broker.host, broker.port, settings, identity)).close()
        except KafkaError as error:
            reason = error.reason if isinstance(error, ConnectionLost) else str(error)
            failures[format_address(broker.host, broker.port)] = reason
    return failures


async def _ping(
    host: str, port: int, settings: ConnectionSettings, count: int
) -> tuple[dict[str, object], MetadataResponse, bool]:
    """Time the connection setup and `count` empty Metadata requests.

    Return the results, the last response and `Connection.checks_identity`.
    """
    started = time.perf_counter()
    connection = await open_connection(host, port, settings)
    connected_ms = (time.perf_counter() - started) * 1000
    times_ms: list[float] = []
    request = MetadataRequest(topics=[])
    try:
        for number in range(count):
            started = time.perf_counter()
            response = await call_with_sasl_hint(connection, settings, ApiKey.METADATA, request, MetadataResponse)
            times_ms.append((time.perf_counter() - started) * 1000)
            if number + 1 < count:
                await asyncio.sleep(0.01)
    finally:
        await connection.close()
    row: dict[str, object] = {
        "address": connection.address,
        "cluster_id": response.cluster_id,
        "brokers": len(response.brokers),
        "advertised": [format_address(broker.host, broker.port) for broker in response.brokers],
        "connect_ms": round(connected_ms, 3),
        "round_trip_ms": {
            "min": round(min(times_ms), 3),
            "median": round(statistics.median(times_ms), 3),
            "max": round(max(times_ms), 3),
        },
        "versions": {
            API[key].name: [low, high] for key, (low, high) in sorted(connection.versions.items()) if key in API
        },
    }
    return row, response, connection.checks_identity


def _print(row: dict[str, object]) -> None:
    times, versions, brokers = row["round_trip_ms"], row["versions"], row["brokers"]
    assert isinstance(brokers, int)
    assert isinstance(times, dict)
    assert isinstance(versions, dict)
    supported = ", ".join(
        f"{name} {versions[name][0]}-{versions[name][1]}" for name in ("Produce", "Fetch") if name in versions
    )
    print_line(
        f"{row['address']} responds: cluster {row['cluster_id']}, {count_text(brokers, 'broker')}, "
        f"connected in {row['connect_ms']} ms, round trip {times['median']} ms "
        f"(min {times['min']}, max {times['max']}); {supported} and {len(versions)} APIs in all"
    )
