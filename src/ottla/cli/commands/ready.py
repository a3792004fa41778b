"""`ottla ready`: wait until clients can create topics, produce, consume and join groups.

The probe validates a topic without creating it, acquires a producer id and lists groups. It also checks that every
partition has a leader, that the cluster is large enough for its replication factors, and that no broker reports an
outage (`ottla.common.health.health`).
"""

import asyncio
import time
from contextlib import suppress
from dataclasses import dataclass, field, replace
from typing import Final

import click

from ottla.cli.common.options import MAX_SECONDS, Amount, bootstrap_option, cluster_settings, examples, json_option
from ottla.cli.common.output import DONE, UNREACHABLE, code_of, print_json, run, say, say_error
from ottla.cli.serve.supervisor import READY, read_health_socket
from ottla.client.admin.admin import Admin, NewTopic
from ottla.client.admin.configs import ConfigEntry, ConfigResource, ResourceType
from ottla.client.errors import ClusterUnreachable, ConnectionLost
from ottla.client.network.cluster_settings import ClusterSettings
from ottla.client.network.connection import Connection
from ottla.client.network.metadata import BrokerAddress
from ottla.common.config.replication import OFFSETS_FACTOR, REPLICATION_FACTORS, replication_problems
from ottla.common.health.health import OUTAGES_ENTRY
from ottla.common.protocol.apis import ApiKey
from ottla.common.protocol.messages.describe_cluster import DescribeClusterRequest, DescribeClusterResponse
from ottla.common.protocol.messages.describe_configs import (
    DescribeConfigsRequest,
    DescribeConfigsResource,
    DescribeConfigsResponse,
)
from ottla.errors import (
    BrokerNotAvailable,
    InvalidReplicationFactor,
    KafkaError,
    LeaderNotAvailable,
    UnsupportedVersion,
)
from ottla.toolkit.errors import describe_error

FENCED_BROKERS_VERSION: Final = 2
PROBE_TOPIC: Final = "ottla-ready-probe"
SILENCE: Final = "a running broker may be recovering, or blocked by a disk that hangs"
PAUSE_SECONDS: Final = 0.05
NO_GROUPS_STATE: Final = "Dead"
"""Listing groups in this state returns nothing, or the error of a coordinator that is still loading."""


@dataclass(slots=True)
class _Progress:
    """How far a probe has got, which says whom to name if its time runs out."""

    awaited: dict[int, BrokerAddress] = field(default_factory=dict)
    """The brokers that have been asked and have not responded, by node id."""
    step: str | None = None
    """What the probe is doing, once every broker has proved to be reachable."""


@click.command(epilog=examples("ottla ready --timeout 30", "ottla ready --quiet && ottla topics list"))
@click.option(
    "--timeout",
    "timeout_seconds",
    type=Amount(MAX_SECONDS),
    metavar="SECONDS",
    default=10.0,
    show_default=True,
    help="Seconds to wait.",
)
@click.option("-q", "--quiet", is_flag=True, help="Print nothing.")
@click.option("--socket", metavar="PATH", help="Query a local broker's --health-socket instead of its listener.")
@json_option
@bootstrap_option
def ready(timeout_seconds: float, quiet: bool, socket: str | None, as_json: bool, bootstrap: str) -> None:
    """Wait until a cluster serves clients. Exits with 0 if it is ready, 1 if it is not, 3 if it is unreachable."""

    async def work() -> int:
        started = time.monotonic()
        deadline = started + timeout_seconds
        error: KafkaError | None = None
        while True:
            previous, remaining = error, max(deadline - time.monotonic(), PAUSE_SECONDS)
            error = await why_not_ready(bootstrap, remaining, socket)
            if error is None:
                seconds = time.monotonic() - started
                if as_json:
                    print_json({"is_ready": True, "seconds": round(seconds, 3)})
                elif not quiet:
                    say(f"ready after {seconds:.1f} s")
                return DONE
            if time.monotonic() + PAUSE_SECONDS >= deadline:
                # The deadline may have interrupted the last attempt, which counts only if it got further.
                if previous is not None and (code_of(previous) != UNREACHABLE or code_of(error) == UNREACHABLE):
                    error = previous
                break
            await asyncio.sleep(PAUSE_SECONDS)
        if as_json:
            print_json({"is_ready": False, "seconds": timeout_seconds})
        if not quiet:
            say_error(f"not ready after {timeout_seconds:g} s: {describe_error(error)}")
        return code_of(error)

    run(work())


async def why_not_ready(bootstrap: str, timeout_seconds: float, socket: str | None = None) -> KafkaError | None:
    """Probe the cluster, or a health socket, once. Returns the first failure, or None if it is ready."""
    progress = _Progress()
    try:
        async with asyncio.timeout(timeout_seconds):
            error = await (
                _reported_failure(socket) if socket else _first_failure(bootstrap, timeout_seconds, progress)
            )
    except TimeoutError:
        if progress.step is not None:
            return BrokerNotAvailable(f"the cluster responds, but is still {progress.step}")
        if progress.awaited:
            return _silence_of(list(progress.awaited.values()), timeout_seconds)
        causes = SILENCE if socket else f"{SILENCE}, or a firewall may hide it"
        return ClusterUnreachable({socket or bootstrap: f"no response within {timeout_seconds:.1f} s; {causes}"})
    if progress.step is not None and isinstance(error, ConnectionLost):
        return BrokerNotAvailable(f"the cluster responds, but failed while {progress.step}: {error}")
    return error


def _silence_of(brokers: list[BrokerAddress], seconds: float) -> ConnectionLost:
    names = ", ".join(f"broker {broker.node_id}" for broker in brokers)
    reason = (
        f"no response from {names} within {seconds:.1f} s, although the bootstrap address responds; "
        "check the firewall and advertised.listeners"
    )
    return ConnectionLost(", ".join(map(str, brokers)), reason, seconds)


async def _reported_failure(socket: str) -> KafkaError | None:
    try:
        status = await read_health_socket(socket)
    except OSError as error:
        return ClusterUnreachable({socket: error.strerror or str(error)})
    return None if status == READY else BrokerNotAvailable(status)


async def _first_failure(bootstrap: str, timeout_seconds: float, progress: _Progress) -> KafkaError | None:
    settings = cluster_settings(patience_ms=int(timeout_seconds * 1000))
    settings = replace(settings, api_timeout_ms=0)  # retries would hide the cause in a timeout
    admin = Admin(await _responsive_first(bootstrap.split(","), settings), cluster=settings)
    try:
        await admin.start()
        await _check_brokers(admin, progress)
        progress.step = "checking that a topic can be created"
        probe = await admin.create_topics([NewTopic(PROBE_TOPIC, 1, 1)], validate_only=True, return_errors=True)
        result = probe.get(PROBE_TOPIC)
        if isinstance(result, KafkaError) and result.retriable:
            return result
        progress.step = "allocating a producer id"
        await admin.acquire_producer_id()
        progress.step = "loading its groups"
        with suppress(UnsupportedVersion):  # brokers before 2.6 cannot filter, and listing all groups is expensive
            await admin.groups.list_groups(states=[NO_GROUPS_STATE])
    except (ConnectionLost, ClusterUnreachable) as error:
        return await _explain_disconnect(admin) or error
    except KafkaError as error:
        return error
    finally:
        await admin.close()
    return None


async def _responsive_first(addresses: list[str], settings: ClusterSettings) -> list[str]:
    """Move the bootstrap address that responds first to the front.

    A client tries the addresses in turn, so a silent one at the front would use up the probe's whole time.
    """

    async def connect(address: str) -> str:
        admin = Admin(address, cluster=settings)
        try:
            await admin.cluster.any_connection()
        finally:
            await admin.close()
        return address

    if len(addresses) == 1:
        return addresses
    attempts = [asyncio.create_task(connect(address)) for address in addresses]
    try:
        for attempt in asyncio.as_completed(attempts):
            with suppress(KafkaError, ValueError):  # the probe itself reports a failure or an invalid address
                first = await attempt
                return sorted(addresses, key=lambda address: address != first)
    finally:
        for task in attempts:
            task.cancel()
        await asyncio.gather(*attempts, return_exceptions=True)
    return addresses


async def _explain_disconnect(admin: Admin) -> KafkaError | None:
    """Return the outages of a broker that has lost its database, which disconnects clients that request metadata."""
    with suppress(KafkaError):
        connection = await admin.cluster.any_connection()
        # Which of these brokers it is, only its response shows.
        resources = [
            DescribeConfigsResource(
                resource_type=ResourceType.BROKER, resource_name=str(node_id), configuration_keys=[OUTAGES_ENTRY]
            )
            for node_id in await _registered_brokers(connection)
        ]
        request = DescribeConfigsRequest(resources=resources)
        for result in (await connection.call(ApiKey.DESCRIBE_CONFIGS, request, DescribeConfigsResponse)).results:
            for entry in result.configs:
                if entry.name == OUTAGES_ENTRY and entry.value:
                    return BrokerNotAvailable(entry.value)
    return None


async def _check_brokers(admin: Admin, progress: _Progress) -> None:
    """Raise if a partition has no leader, a topic that clients need cannot be created, or a broker has an outage."""
    topics = await admin.list_topics(include_internal=True)
    live = {broker.node_id: broker for broker in (await admin.describe_cluster()).brokers}
    if not live:
        raise BrokerNotAvailable("no broker is registered yet")
    for topic in topics:
        for partition in topic.partitions:
            if partition.leader not in live:
                raise LeaderNotAvailable(
                    f"{topic.name}-{partition.partition} has no leader: it is assigned to {list(partition.replicas)} "
                    f"and the live brokers are {sorted(live)}"
                )
    described = await _describe_brokers(admin, sorted(live.values()), progress)
    factors = _replication_factors(described[0])
    registered = await _registered_brokers(await admin.cluster.any_connection())
    if problems := replication_problems(factors, len(registered or live), {topic.name for topic in topics}):
        raise InvalidReplicationFactor(problems[0])
    for entries in described:
        if OUTAGES_ENTRY in entries and (outages := entries[OUTAGES_ENTRY].value):
            raise BrokerNotAvailable(outages)


async def _registered_brokers(connection: Connection) -> list[int]:
    """Return the brokers that can be replicas, which include stopped ones; none if the cluster cannot say."""
    if connection.versions.get(ApiKey.DESCRIBE_CLUSTER, (0, 0))[1] < FENCED_BROKERS_VERSION:
        return []
    request = DescribeClusterRequest(include_fenced_brokers=True)
    response = await connection.call(ApiKey.DESCRIBE_CLUSTER, request, DescribeClusterResponse)
    return [broker.broker_id for broker in response.brokers]


async def _describe_brokers(
    admin: Admin, brokers: list[BrokerAddress], progress: _Progress
) -> list[dict[str, ConfigEntry]]:
    """Ask all brokers at once, so that only the silent ones remain in `progress`."""

    async def describe(broker: BrokerAddress) -> dict[str, ConfigEntry]:
        entries = await _describe_broker(admin, broker.node_id)
        del progress.awaited[broker.node_id]
        return entries

    progress.awaited = {broker.node_id: broker for broker in brokers}
    return await asyncio.gather(*map(describe, brokers))


async def _describe_broker(admin: Admin, node_id: int) -> dict[str, ConfigEntry]:
    """Return the entries that matter for readiness; none if the broker does not reveal its settings."""
    resource = ConfigResource.broker(node_id)
    try:
        entries = (await admin.describe_configs([resource], [*REPLICATION_FACTORS, OUTAGES_ENTRY])).get(resource, {})
    except UnsupportedVersion:
        return {}
    return {} if isinstance(entries, KafkaError) else entries


def _replication_factors(entries: dict[str, ConfigEntry]) -> dict[str, int]:
    # A single Kafka broker often keeps the default of 3 for features that it does not use.
    return {
        name: int(entry.value)
        for name, entry in entries.items()
        if entry.value and entry.value.isdecimal() and (name == OFFSETS_FACTOR or not entry.is_default)
    }
