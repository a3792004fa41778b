"""`ottla topics`: create, list, describe, alter, grow, trim, erase, delete, offsets."""

from collections.abc import Sequence

import click

from ottla.cli.commands.topic_erase import erase
from ottla.cli.commands.topic_trim import trim
from ottla.cli.common.options import (
    MAX_PARTITIONS,
    MAX_REPLICAS,
    bootstrap_option,
    cluster_settings,
    examples,
    format_time,
    json_option,
    parse_setting,
    position_of,
    topic_config_options,
)
from ottla.cli.common.output import (
    DONE,
    count_text,
    failed_rows,
    print_json,
    print_line,
    print_table,
    report_changes,
    run,
    say,
    warn,
)
from ottla.cli.common.safety import force_option, number_among
from ottla.client.admin.admin import BROKER_DEFAULT, Admin, CreatedTopic, NewTopic
from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigSource
from ottla.client.network.metadata import TopicInfo
from ottla.client.requests.list_offsets import available_offsets
from ottla.common.clock import SystemClock
from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.wording import some
from ottla.errors import KafkaError, TopicAlreadyExists, UnsupportedVersion
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, TopicPartition, format_uuid
from ottla.toolkit.errors import Refused, describe_error
lazy from ottla.cli.commands.configs import check_are_set
lazy from ottla.cli.common.blockages import find_blockages, warn_of_blockages
lazy from ottla.toolkit.manage.health import ClusterHealth
lazy from ottla.toolkit.manage.impact import impact_of_deleting_topics
lazy from ottla.toolkit.manage.positions import Anchor, Use
lazy from ottla.toolkit.manage.rules import (
    check_group_names,
    check_new_topic,
    check_not_internal,
    check_retention,
    check_topic_settings,
    collect_settings,
)
lazy from ottla.toolkit.manage.setting_changes import check_change
lazy from ottla.toolkit.manage.shortfalls import find_shortfalls
lazy from ottla.toolkit.manage.sizes import topic_sizes
lazy from ottla.toolkit.manage.topic_settings import required_in
lazy from ottla.toolkit.manage.unread import RequiredGroup, certainly_missed, measure_required
lazy from ottla.toolkit.manage.warning_text import up_to
lazy from ottla.toolkit.search.letters import impact_on_letters


@click.group()
def topics() -> None:
    """Create, list, describe, alter, grow, trim and delete topics."""


def _admin(bootstrap: str) -> Admin:
    return Admin(bootstrap, cluster=cluster_settings())


# ---- create


@topics.command(
    epilog=examples(
        "ottla topics create orders --partitions 3 --config retention.ms=86400000",
        "ottla topics create payments refunds --if-not-exists",
        "ottla topics create customers --config cleanup.policy=compact",
    )
)
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option(
    "-p",
    "--partitions",
    type=click.IntRange(1, MAX_PARTITIONS),
    metavar="N",
    help="Number of partitions (default: the cluster's).",
)
@click.option(
    "-r",
    "--replication-factor",
    type=click.IntRange(1, MAX_REPLICAS),
    metavar="N",
    help="Replicas per partition (default: the cluster's).",
)
@click.option(
    "--if-not-exists",
    is_flag=True,
    help="Accept an existing topic that has these settings and at least as many partitions.",
)
@click.option("--validate-only", is_flag=True, help="Validate the request without creating anything.")
@force_option
@json_option
@topic_config_options
def create(
    names: tuple[str, ...],
    partitions: int | None,
    replication_factor: int | None,
    configs: tuple[str, ...],
    if_not_exists: bool,
    validate_only: bool,
    force: bool,
    as_json: bool,
    bootstrap: str,
) -> None:
    """Create topics."""
    settings = collect_settings(map(parse_setting, configs))
    for name in names:
        check_new_topic(name, settings)
    if not force:
        if partitions is None and (number := number_among(names)):
            doubt(f"{number} is taken as the name of another topic; for a number of partitions, use --partitions")
        check_retention(settings)
    wanted = [
        NewTopic(name, partitions or BROKER_DEFAULT, replication_factor or BROKER_DEFAULT, settings) for name in names
    ]

    async def work() -> int:
        async with _admin(bootstrap) as admin:
            if not force:
                await check_group_names(admin, names[0], settings)
            results = await admin.create_topics(wanted, validate_only=validate_only, return_errors=True)
            existing = [one for one in wanted if if_not_exists and isinstance(results[one.name], TopicAlreadyExists)]
            shortfalls = [shortfall for topic in existing for shortfall in await find_shortfalls(admin, topic)]
        for name in dict.fromkeys(topic.name for topic in existing):
            say(f"{name} already exists")
            del results[name]
        if as_json:
            print_json([_created_json(name, row) for name, row in results.items()])
        else:
            for row in results.values():
                if isinstance(row, CreatedTopic):
                    print_line(_created_line(row, validate_only=validate_only))
        code = failed_rows(results.items())
        if shortfalls:
            doubt("; ".join(shortfalls), option="see `ottla topics alter` and `ottla topics grow`")
        return code

    run(work())


def _created_json(name: str, topic: CreatedTopic | KafkaError) -> dict[str, object]:
    if isinstance(topic, KafkaError):
        return {"topic": name, "topic_id": None, "partitions": None, "replication_factor": None, "error": topic.name}
    return {
        "topic": name,
        "topic_id": format_uuid(topic.topic_id),
        "partitions": topic.partitions,
        "replication_factor": topic.replication_factor,
        "error": None,
    }


def _created_line(topic: CreatedTopic, *, validate_only: bool) -> str:
    counts = ""
    if topic.partitions >= 0:
        replicas = count_text(topic.replication_factor, "replica")
        counts = f" ({count_text(topic.partitions, 'partition')}, {replicas})"
    return f"{topic.name}{counts} {'can be created' if validate_only else 'created'}"


# ---- list and describe


@topics.command("list", epilog=examples("ottla topics list", "ottla topics list --sizes --internal --json"))
@click.option("--internal", is_flag=True, help="Include internal topics.")
@click.option(
    "--sizes", "--size", "with_sizes", is_flag=True, help="Show the bytes that one replica of each topic takes."
)
@json_option
@bootstrap_option
def list_topics(internal: bool, with_sizes: bool, as_json: bool, bootstrap: str) -> None:
    """List topics."""

    async def work() -> int:
        async with _admin(bootstrap) as admin:
            found = await admin.list_topics(include_internal=internal)
            sizes = await topic_sizes(admin, found) if with_sizes else {}
        rows = [_topic_json(topic) for topic in found]
        columns = {"topic": "topic", "partitions": "partitions", "replication": "replication_factor"}
        if with_sizes:
            rows = [row | {"size_bytes": sizes[topic.name]} for row, topic in zip(rows, found, strict=True)]
            columns["bytes"] = "size_bytes"
        if as_json:
            print_json(rows)
        else:
            print_table(list(columns), [[row[field] for field in columns.values()] for row in rows])
        if unknown_count := sum(size is None for size in sizes.values()):
            reason = "it needs Describe on the cluster, and a leader for each partition"
            raise Refused(f"the size of {count_text(unknown_count, 'topic')} is unknown; {reason}")
        return DONE

    run(work())


@topics.command(epilog=examples("ottla topics describe orders", "ottla topics describe orders payments --json"))
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@json_option
@bootstrap_option
def describe(names: tuple[str, ...], as_json: bool, bootstrap: str) -> None:
    """Show partitions, leaders, offsets and settings of topics, and the progress of their required groups."""

    async def work() -> int:
        async with _admin(bootstrap) as admin:
            found = await admin.describe_topics(names)
            known = [topic for topic in found.values() if isinstance(topic, TopicInfo)]
            settings = await _overrides(admin, known)
            offsets = await _offsets(admin, known, (EARLIEST_TIMESTAMP, LATEST_TIMESTAMP))
            required = {
                topic.name: await measure_required(admin, topic, required_in(settings.get(topic.name, {})))
                for topic in known
            }
            health = await find_blockages(admin, is_needed=any(required.values()))
        described = [(topic, settings.get(topic.name, {}), offsets, required[topic.name], health) for topic in known]
        if as_json:
            print_json([_described_json(*parts) for parts in described])
        else:
            for parts in described:
                _print_described(*parts)
        for name, groups in required.items():
            for group in groups:
                warn_of_blockages(health.blockages(group.name, name))
        return failed_rows(found.items())

    run(work())


async def _overrides(admin: Admin, known: Sequence[TopicInfo]) -> dict[str, dict[str, ConfigEntry]]:
    """Return each topic's configuration overrides."""
    try:
        results = await admin.describe_configs([ConfigResource.topic(topic.name) for topic in known]) if known else {}
    except UnsupportedVersion:
        return {}  # DescribeConfigs is unsupported; the rest of the description is still valid
    return {
        resource.name: {name: entry for name, entry in result.items() if entry.source is ConfigSource.TOPIC}
        for resource, result in results.items()
        if not isinstance(result, KafkaError)
    }


type Offsets = dict[tuple[TopicPartition, int], int]
"""Offsets by partition and requested timestamp. Those that the cluster did not return are left out."""


async def _offsets(admin: Admin, known: Sequence[TopicInfo], timestamps_ms: Sequence[int]) -> Offsets:
    found: Offsets = {}
    partitions = [TopicPartition(topic.name, row.partition) for topic in known for row in topic.partitions]
    for timestamp_ms in timestamps_ms:
        offsets = await available_offsets(admin.cluster, partitions, timestamp_ms)
        found |= {(partition, timestamp_ms): offset for partition, offset in offsets.items() if offset >= 0}
    if offline := [str(partition) for partition in partitions if admin.cluster.leader_of(partition) is None]:
        warn(f"no offsets are shown for partitions without a leader: {', '.join(offline)}; see `ottla cluster`")
    return found


def _described_json(
    topic: TopicInfo,
    settings: dict[str, ConfigEntry],
    offsets: Offsets,
    required: Sequence[RequiredGroup],
    health: ClusterHealth,
) -> dict[str, object]:
    described = _topic_json(topic)
    described["configs"] = {name: entry.value for name, entry in settings.items()}
    described["required_groups"] = [
        _required_json(group, is_blocked=bool(health.blockages(group.name, topic.name))) for group in required
    ]
    described["partitions"] = [
        {
            "partition": row.partition,
            "leader": row.leader if row.leader >= 0 else None,
            "leader_epoch": row.leader_epoch,
            "replicas": list(row.replicas),
            "isr": list(row.isr),
            "offline_replicas": list(row.offline_replicas),
            "beginning_offset": offsets.get((TopicPartition(topic.name, row.partition), EARLIEST_TIMESTAMP)),
            "end_offset": offsets.get((TopicPartition(topic.name, row.partition), LATEST_TIMESTAMP)),
        }
        for row in topic.partitions
    ]
    return described


def _topic_json(topic: TopicInfo) -> dict[str, object]:
    return {
        "topic": topic.name,
        "topic_id": format_uuid(topic.topic_id),
        "is_internal": topic.is_internal,
        "partitions": len(topic.partitions),
        "replication_factor": _replication(topic),
    }


def _print_described(
    topic: TopicInfo,
    settings: dict[str, ConfigEntry],
    offsets: Offsets,
    required: Sequence[RequiredGroup],
    health: ClusterHealth,
) -> None:
    print_line(f"{topic.name}  id {format_uuid(topic.topic_id)}  {count_text(len(topic.partitions), 'partition')}")
    for name, entry in settings.items():
        print_line(f"  {name}={entry.value if entry.value is not None else '(hidden)'}")
    for group in required:
        blockage = ", blocked behind one job" if health.blockages(group.name, topic.name) else ""
        print_line(f"  required group {group.name}: {_progress_text(group)}{blockage}")
    print_table(
        ["partition", "leader", "epoch", "replicas", "in sync", "beginning", "end"],
        [
            (
                row.partition,
                row.leader if row.leader >= 0 else None,
                row.leader_epoch,
                ",".join(map(str, row.replicas)),
                ",".join(map(str, row.isr)),
                offsets.get((TopicPartition(topic.name, row.partition), EARLIEST_TIMESTAMP)),
                offsets.get((TopicPartition(topic.name, row.partition), LATEST_TIMESTAMP)),
            )
            for row in topic.partitions
        ],
    )


def _required_json(group: RequiredGroup, *, is_blocked: bool) -> dict[str, object]:
    described: dict[str, object] = {
        "group": group.name,
        "unread": group.unread,
        "has_offsets": group.has_offsets,
        "error": None if group.error is None else group.error.name,
    }
    if missed := certainly_missed(group.missed):
        described["missed"] = missed
    if group.deleted_before_start:
        described["deleted_before_start"] = group.deleted_before_start
    if is_blocked:
        described["blocked"] = True
    return described


def _progress_text(group: RequiredGroup) -> str:
    if group.unread is None:
        cause = "a partition is unavailable" if group.error is None else describe_error(group.error)
        return f"unread records unknown: {cause}"
    facts = [up_to(group.unread, "unread record")]
    if not group.has_offsets:
        facts.append("no offsets yet")
    partial = "; the count is partial" if group.deleted_before_start else ""
    if missed := certainly_missed(group.missed):
        facts.append(f"up to {missed:,} missed (deleted before it read them{partial})")
    elif deleted := sum(group.missed.values()):
        facts.append(f"{count_text(deleted, 'deleted offset')} not passed (transaction markers or unread records)")
    if group.deleted_before_start:
        facts.append(f"{count_text(group.deleted_before_start, 'offset')} deleted before its first commit")
    return ", ".join(facts)


def _replication(topic: TopicInfo) -> int:
    return max((len(row.replicas) for row in topic.partitions), default=0)


# ---- alter, grow, delete


@topics.command(
    epilog=examples(
        "ottla topics alter orders --config retention.ms=3600000 --config cleanup.policy=delete",
        "ottla topics alter orders --unset retention.ms",
    )
)
@click.argument("name")
@click.option("-u", "--unset", multiple=True, metavar="KEY", help="Reset a setting to its default.")
@force_option
@json_option
@topic_config_options
def alter(
    name: str, configs: tuple[str, ...], unset: tuple[str, ...], force: bool, as_json: bool, bootstrap: str
) -> None:
    """Change settings of a topic."""
    settings = collect_settings(map(parse_setting, configs), unset)
    changes: dict[str, str | None] = {**settings, **dict.fromkeys(unset)}
    if not changes:
        raise click.UsageError("nothing to change; give -c KEY=VALUE or -u KEY")
    check_topic_settings(name, changes)

    async def work() -> int:
        async with _admin(bootstrap) as admin:
            resource = ConfigResource.topic(name)
            await check_are_set(admin, resource, unset)
            if not force:
                await check_change(admin, resource, changes, SystemClock().wall_ms())
            results = await admin.alter_configs({resource: changes}, return_errors=True)
        return report_changes({row.name: result for row, result in results.items()}, "altered", as_json=as_json)

    run(work())


@topics.command(epilog=examples("ottla topics grow orders 6"))
@click.argument("name")
@click.argument("partitions", type=click.IntRange(1, MAX_PARTITIONS))
@json_option
@bootstrap_option
def grow(name: str, partitions: int, as_json: bool, bootstrap: str) -> None:
    """Increase the partition count of NAME to PARTITIONS."""
    check_not_internal(name, "growing")

    async def work() -> int:
        async with _admin(bootstrap) as admin:
            results = await admin.grow_topics({name: partitions}, return_errors=True)
        return report_changes(results, f"has {partitions} partitions", as_json=as_json)

    run(work())


@topics.command(epilog=examples("ottla topics delete refunds"))
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@force_option
@json_option
@bootstrap_option
def delete(names: tuple[str, ...], force: bool, as_json: bool, bootstrap: str) -> None:
    """Delete topics and all their records.

    Deleting unfinished dead letters, or records that a required group has not read, is a likely mistake.
    """
    for name in names:
        check_not_internal(name, "deleting")

    async def work() -> int:
        async with _admin(bootstrap) as admin:
            if not force:
                await _check_deletion(admin, names)
            results = await admin.delete_topics(names, return_errors=True)
        return report_changes(results, "deleted", as_json=as_json)

    run(work())


async def _check_deletion(admin: Admin, names: Sequence[str]) -> None:
    found = {name: one for name, one in (await admin.describe_topics(names)).items() if isinstance(one, TopicInfo)}
    if (number := number_among(names)) and number not in found:
        doubt(f"{number} is taken as another topic's name; to empty one partition, use `ottla topics trim`")
    impact = await impact_of_deleting_topics(admin, names)
    impact.plus(await impact_on_letters(admin, found.values())).check()


# ---- offsets


@topics.command(epilog=examples("ottla topics offsets orders", "ottla topics offsets orders --at -1h --json"))
@click.argument("names", nargs=-1, required=True, metavar="NAME...")
@click.option("--at", "at", metavar="TIME", help="Also show the first offset at or after a time.")
@json_option
@bootstrap_option
def offsets(names: tuple[str, ...], at: str | None, as_json: bool, bootstrap: str) -> None:
    """Show the beginning and end offset of every partition."""
    at_ms = None if at is None else position_of(f"@{at.removeprefix('@')}", Use((Anchor.TIME,)), "--at").number
    times = (EARLIEST_TIMESTAMP, LATEST_TIMESTAMP) if at_ms is None else (EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, at_ms)

    async def work() -> int:
        async with _admin(bootstrap) as admin:
            found = await admin.describe_topics(names)
            known = [topic for topic in found.values() if isinstance(topic, TopicInfo)]
            listed = await _offsets(admin, known, times)
        rows = [
            (partition.topic, partition.partition, *(listed.get((partition, timestamp)) for timestamp in times))
            for topic in known
            for partition in (TopicPartition(topic.name, row.partition) for row in topic.partitions)
        ]
        columns = ["topic", "partition", "beginning", "end", *([] if at_ms is None else [f"at {format_time(at_ms)}"])]
        if as_json:
            keys = ["topic", "partition", "beginning_offset", "end_offset", "offset_at_time"]
            print_json([dict(zip(keys, row, strict=False)) for row in rows])
        elif rows:
            print_table(columns, rows)
        code = failed_rows(found.items())
        if unknown := [f"{topic}-{number}" for topic, number, start, end, *_ in rows if None in (start, end)]:
            raise Refused(f"the offsets of {some(unknown)} are unknown")
        return code

    run(work())


topics.add_command(trim)
topics.add_command(erase)
