"""The subcommands of `ottla cluster`. The optional cluster libraries are imported on use."""

import os
from collections.abc import Mapping
from typing import Final

import click

from ottla.cli.common.cluster_services import DATABASE, STORE, existing_cluster, with_broker_settings
from ottla.cli.common.options import examples, json_option
from ottla.cli.common.output import DONE, FAILED, count_text, print_json, print_line, print_table, say, say_error, warn
from ottla.cli.common.progress import transfer_progress
from ottla.toolkit.errors import Refused
lazy from ottla.cli.serve.settings.files import Files
lazy from ottla.common.config.broker_config import BrokerConfig
lazy from ottla.server.cluster.data.orphans import REPRIEVE
lazy from ottla.server.cluster.database.failover import find_missing_standby
lazy from ottla.server.cluster.tools import recovery, removal, store_move
lazy from ottla.server.cluster.tools.check import check_cluster
lazy from ottla.server.cluster.tools.exporter import export_cluster
lazy from ottla.server.cluster.tools.health import read_health
lazy from ottla.server.cluster.tools.importer import import_cluster
lazy from ottla.server.cluster.tools.migration import Migrated
lazy from ottla.server.cluster.tools.salvage import Loss
lazy from ottla.server.cluster.tools.store_move import Moved
lazy from ottla.server.engines.stopped_broker import open_stopped_broker
lazy from ottla.server.storage.logdir.directory import META_PROPERTIES

_SOURCE_SETTINGS: Final = ("metadata.log.dir", "num.recovery.threads.per.data.dir", "producer.id.expiration.ms")


@click.command(epilog=examples("ottla cluster health --properties cluster.properties"))
@json_option
@with_broker_settings
async def health(settings: Mapping[str, str], as_json: bool) -> int:
    """Show the state of an Ottla cluster and its brokers.

    Waits for each broker's next report. Exits with 1 if a partition has no live leader, if a broker advertises a wrong
    port or another broker's address, or if a broker reports a problem or does not report.
    """
    async with existing_cluster(settings) as services:
        found = await read_health(services)
    if as_json:
        print_json(found._asdict() | {"brokers": [broker._asdict() for broker in found.brokers]})
    else:
        print_line(f"cluster {found.cluster_id} is {'unhealthy' if found.problems else 'healthy'}")
        print_table(["broker", "address", "state", "partitions", "version"], found.brokers)
        standby = "a" if found.has_synchronous_standby else "no"
        print_line(f"database: {count_text(found.wal_rows, 'WAL row')}, {standby} synchronous standby configured")
        print_line(
            f"store: {count_text(found.segment_bytes, 'byte')} in {count_text(found.segments, 'sealed segment')}, "
            f"{count_text(found.garbage_objects, 'object')} awaiting deletion"
        )
        cap = "no cap" if found.cap_bytes is None else f"a cap of {found.cap_bytes:,}"
        print_line(
            f"size: {count_text(found.size_bytes, 'byte')} with {cap}; {found.occupied_bytes:,} occupied, "
            f"{found.table_bytes:,} in the files of its tables"
        )
    for warning in found.warnings:
        warn(warning)
    for problem in found.problems:
        say_error(problem)
    return FAILED if found.problems else DONE


@click.command(epilog=examples("ottla cluster check --deep --properties cluster.properties"))
@click.option("--deep", "is_deep", is_flag=True, help="Also download all data and verify its checksums.")
@json_option
@with_broker_settings
async def check(settings: Mapping[str, str], is_deep: bool, as_json: bool) -> int:
    """Check an Ottla cluster's database against its store.

    Finds gaps in logs and missing or truncated objects, and then exits with 1. Brokers may keep running.
    """
    async with existing_cluster(settings) as services:
        if problem := await find_missing_standby(services.database, services.database.session()):
            say(f"this may be a former primary: {problem}")
        with transfer_progress() as start_progress:
            result = await check_cluster(services, start_progress, is_deep=is_deep)
    if as_json:
        print_json(result._asdict() | {"findings": [finding._asdict() for finding in result.findings]})
    else:
        for partition, problem in result.findings:
            print_line(f"{partition}: {problem}")
        print_line(
            f"checked {count_text(result.partitions, 'partition')} and {count_text(result.objects, 'object')} "
            f"({result.unreferenced_objects:,} unreferenced): {count_text(len(result.findings), 'problem')}"
        )
    return FAILED if result.findings else DONE


@click.command("import", epilog=examples("ottla cluster import ottla-data --properties cluster.properties"))
@click.argument("directories", nargs=-1, required=True)
@click.option("--convert-jafka", is_flag=True, help="Convert topics in Jafka's format, losing their byte offsets.")
@json_option
@with_broker_settings
async def import_(settings: Mapping[str, str], directories: tuple[str, ...], convert_jafka: bool, as_json: bool) -> int:
    """Create an Ottla cluster from a stopped broker's log directories.

    The directories, Ottla's or Kafka's, are not modified. Run the command again to resume an interrupted import.
    """
    paths = ",".join(directories)
    properties = {name: settings[name] for name in _SOURCE_SETTINGS if name in settings}
    config = BrokerConfig.from_properties(properties | {"log.dirs": paths, "node.id": Files().stored_node_id(paths)})
    for path in config.log_dirs:
        if not os.path.exists(os.path.join(path, META_PROPERTIES)):
            raise Refused(f"{path} is not a single broker's log directory: found no {META_PROPERTIES}")
    async with open_stopped_broker(config) as source:
        with transfer_progress() as start_progress:
            result = await import_cluster(
                source, settings[DATABASE], settings[STORE], start_progress, converts_jafka=convert_jafka
            )
    return _report("imported", result, as_json=as_json)


@click.command(epilog=examples("ottla cluster export exported --properties cluster.properties"))
@click.argument("directory")
@click.option(
    "--node-id", type=click.IntRange(0, 2**31 - 1), default=1, show_default=True, help="The single broker's node.id."
)
@json_option
@with_broker_settings
async def export(settings: Mapping[str, str], directory: str, node_id: int, as_json: bool) -> int:
    """Write a stopped Ottla cluster as a log directory for one broker.

    The cluster keeps its data. Run the command again to resume an interrupted export.
    """
    async with existing_cluster(settings) as services:
        with transfer_progress() as start_progress:
            result = await export_cluster(services, directory, node_id, start_progress, settings=settings)
    return _report("exported", result, as_json=as_json)


@click.command("accept-loss", epilog=examples("ottla cluster accept-loss --yes --properties cluster.properties"))
@click.option("--yes", "is_confirmed", is_flag=True, help="Confirm that commits missing from the database are lost.")
@click.option("--deep", "is_deep", is_flag=True, help="Also download all sealed segments to find corruption.")
@json_option
@with_broker_settings
async def accept_loss(settings: Mapping[str, str], is_confirmed: bool, is_deep: bool, as_json: bool) -> int:
    """Resume an Ottla cluster that halted, was restored from a backup or lost objects.

    Fences all brokers, makes this database the store's owner, keeps every intact record and lists the rest. Refuses
    while brokers use the store with another database.
    """

    def show(loss: Loss) -> None:
        text = f"{loss.partition}: offsets {loss.first_offset} to {loss.last_offset} {loss.effect}"
        (say if as_json else print_line)(text)  # at once, because a second attempt could not list it again

    if not is_confirmed:
        raise click.UsageError("This permanently gives up the commits that the database has lost; confirm with --yes")
    async with existing_cluster(settings) as services:
        with transfer_progress() as start_progress:
            losses, held = await recovery.accept_loss(services, start_progress, show, is_deep=is_deep)
    if as_json:
        identity = {"cluster_id": services.cluster_id, "previous_state": services.state}
        print_json({**identity, "losses": [loss._asdict() for loss in losses], "held_objects": held})
    else:
        if held:
            print_line(
                f"{count_text(held, 'object')} that the database does not know will be kept for {REPRIEVE.days} days"
            )
        print_line(f"cluster {services.cluster_id} is active; restart all brokers and clients")
    return DONE


@click.command("remove-broker", epilog=examples("ottla cluster remove-broker 3 --properties cluster.properties"))
@click.argument("node_id", type=click.IntRange(0, 2**31 - 1))
@json_option
@with_broker_settings
async def remove_broker(settings: Mapping[str, str], node_id: int, as_json: bool) -> int:
    """Remove a stopped broker from an Ottla cluster.

    Other brokers replace it in the replica lists. No records move, and starting it again adds it again.
    """
    async with existing_cluster(settings) as services:
        remaining = await removal.remove_broker(services, node_id)
    if as_json:
        print_json({"node_id": node_id, "remaining_brokers": remaining})
    else:
        print_line(f"removed broker {node_id}; {count_text(len(remaining), 'broker')} still registered")
    return DONE


@click.command("move-store", epilog=examples("ottla cluster move-store database --properties cluster.properties"))
@click.argument("target")
@json_option
@with_broker_settings
async def move_store(settings: Mapping[str, str], target: str, as_json: bool) -> int:
    """Move a stopped Ottla cluster's objects into its database or out of it.

    TARGET is the new value of ottla.cluster.store: `database`, or the URL of an object store. The settings name the
    current store. Run the command again to resume an interrupted move.
    """
    async with existing_cluster(settings) as services:
        with transfer_progress() as start_progress:
            result = await store_move.move_store(services, target, start_progress)
    if as_json:
        print_json(result._asdict())
    else:
        print_line(f"moved {count_text(result.objects, 'object')}, {_size_text(result)}")
    say(f"set {STORE}={target} on all brokers, and make a new backup")
    if not services.store.is_in_database:
        say(f"{services.store.name} was not changed; only earlier backups need it")
    return DONE


def _size_text(result: Migrated | Moved) -> str:
    reused = f", {result.reused_bytes:,} of them by an earlier attempt" if result.reused_bytes else ""
    return count_text(result.total_bytes, "byte") + reused


def _report(verb: str, result: Migrated, *, as_json: bool) -> int:
    if as_json:
        print_json(result._asdict())
    else:
        partitions, size = count_text(result.partitions, "partition"), _size_text(result)
        print_line(f"{verb} cluster {result.cluster_id}: {partitions}, {size}")
    return DONE


TOOLS: Final = (health, check, import_, export, accept_loss, remove_broker, move_store)
