"""`ottla configs`: get, set and unset settings of topics, brokers, groups and loggers."""

import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Final

import click

from ottla.cli.common.cluster_services import STORE
from ottla.cli.common.options import (
    bootstrap_option,
    cluster_settings,
    examples,
    json_option,
    parse_setting,
)
from ottla.cli.common.output import DONE, print_json, print_line, print_table, report_changes, run, say, warn
from ottla.cli.common.safety import force_option
from ottla.client.admin.admin import Admin
from ottla.client.admin.configs import ConfigEntry, ConfigResource, ConfigSource, ResourceType
from ottla.common.clock import SystemClock
from ottla.common.config.effects import (
    is_known_setting,
    is_meant_for_ottla,
    misplaced_setting,
    near_miss,
    unknown_setting,
)
from ottla.common.config.size_cap import CLUSTER_CAP, SINGLE_CAP
from ottla.common.inputs.doubts import Refusal, doubt
from ottla.errors import KafkaError
from ottla.toolkit.errors import Refused, describe_error
from ottla.toolkit.manage.listed_settings import Override, find_overrides, ottla_broker_settings
lazy from ottla.cli.commands.config_help import explained
lazy from ottla.common.config.broker_config import CLUSTER_CAP_ON_SINGLE, SINGLE_CAP_IN_CLUSTER
lazy from ottla.toolkit.manage.rules import (
    check_topic_settings,
    collect_settings,
)
lazy from ottla.toolkit.manage.setting_changes import check_change

ALL_BROKERS: Final = "default"
"""The resource name for cluster-wide broker defaults."""

_DYNAMIC_SOURCES: Final = (
    ConfigSource.TOPIC,
    ConfigSource.GROUP,
    ConfigSource.BROKER,
    ConfigSource.BROKER_LOGGER,
    ConfigSource.CLUSTER,
)
"""Sources of dynamic values, which can be unset."""

_DEFAULTS_OF_BROKERS: Final = ConfigResource.broker(None)
_KIND: Final = click.Choice(["topic", "broker", "group", "logger"])


@click.group()
def configs() -> None:
    """Get, set and unset settings of topics, brokers and groups.

    A resource is `topic NAME`, `group NAME`, `broker NODE_ID`, `broker default` for cluster-wide defaults, or `logger
    NODE_ID` for a broker's log levels.
    """


def _label(resource: ConfigResource) -> str:
    """Format a resource as it is written on the command line."""
    kind = "logger" if resource.type is ResourceType.BROKER_LOGGER else resource.type.name.lower()
    return f"{kind} {resource.name or ALL_BROKERS}"


def resource_of(kind: str, name: str) -> ConfigResource:
    """Parse a resource from the command line. Raises `click.BadParameter`."""
    if kind == "topic":
        return ConfigResource.topic(name)
    if kind == "group":
        return ConfigResource.group(name)
    if kind == "logger":
        if not name.isdecimal():
            raise click.BadParameter(f"invalid node id {name!r}; expected a number")
        return ConfigResource.logger(int(name))
    if name == ALL_BROKERS:
        return _DEFAULTS_OF_BROKERS
    if not name.isdecimal():
        raise click.BadParameter(f"invalid node id {name!r}; expected a number or {ALL_BROKERS!r}")
    return ConfigResource.broker(int(name))


@configs.command(
    epilog=examples(
        "ottla configs get topic orders",
        "ottla configs get broker 1 log.retention.ms message.max.bytes",
        "ottla configs get broker default --all --json",
    )
)
@click.argument("kind", type=_KIND)
@click.argument("name")
@click.argument("keys", nargs=-1, metavar="[KEY]...")
@click.option("-a", "--all", "show_all", is_flag=True, help="Include settings at their default value.")
@json_option
@bootstrap_option
def get(kind: str, name: str, keys: tuple[str, ...], show_all: bool, as_json: bool, bootstrap: str) -> None:
    """Show a resource's non-default settings, the given KEYs, or with --all every setting."""
    resource = resource_of(kind, name)

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            entries = await describe(admin, resource, keys or None)
            explains_overrides = resource == _DEFAULTS_OF_BROKERS and not as_json
            overrides = await find_overrides(admin, list(entries)) if explains_overrides else []
        missing = [key for key in keys if key not in entries]
        shown = [entry for entry in entries.values() if show_all or keys or not entry.is_default]
        if as_json:
            print_json([_entry_json(entry) for entry in shown])
        else:
            print_table(
                ["setting", "value", "from"],
                [(entry.name, _value_text(entry), entry.source.name.lower()) for entry in shown],
            )
        for override in overrides:
            say(_describe_override(override))
        if missing:
            raise Refused(f"{kind} {name} has no setting {missing[0]!r}")
        return DONE

    run(work())


def _entry_json(entry: ConfigEntry) -> dict[str, object]:
    return {
        "name": entry.name,
        "value": entry.value,
        "source": entry.source.name.lower(),
        "is_read_only": entry.is_read_only,
        "is_sensitive": entry.is_sensitive,
    }


def _value_text(entry: ConfigEntry) -> str | None:
    return "(hidden)" if entry.is_sensitive else entry.value


@configs.command(
    "set",
    epilog=examples(
        "ottla configs set topic orders retention.ms=3600000 max.message.bytes=2000000",
        "ottla configs set broker default log.retention.ms=86400000",
    ),
)
@click.argument("kind", type=_KIND)
@click.argument("name")
@click.argument("settings", nargs=-1, required=True, metavar="KEY=VALUE...")
@force_option
@json_option
@bootstrap_option
def set_(kind: str, name: str, settings: tuple[str, ...], force: bool, as_json: bool, bootstrap: str) -> None:
    """Change the given settings and keep all others. A change that deletes records needs --force."""
    resource = resource_of(kind, name)
    _alter(bootstrap, resource, collect_settings(map(parse_setting, settings)), force=force, as_json=as_json)


@configs.command(epilog=examples("ottla configs unset topic orders retention.ms"))
@click.argument("kind", type=_KIND)
@click.argument("name")
@click.argument("keys", nargs=-1, required=True, metavar="KEY...")
@force_option
@json_option
@bootstrap_option
def unset(kind: str, name: str, keys: tuple[str, ...], force: bool, as_json: bool, bootstrap: str) -> None:
    """Reset settings to their defaults."""
    _alter(bootstrap, resource_of(kind, name), dict.fromkeys(keys), force=force, as_json=as_json)


@configs.command(epilog=examples("ottla configs explain retention.ms", "ottla configs explain 'log.cleaner.*' --json"))
@click.argument("patterns", nargs=-1, required=True, metavar="KEY...")
@json_option
def explain(patterns: tuple[str, ...], as_json: bool) -> None:
    """Describe settings: purpose, type, default and scope. KEYs may contain *. Needs no cluster."""

    async def work() -> int:
        rows = [row for pattern in patterns for row in explained(pattern)]
        if as_json:
            print_json([row._asdict() for row in rows])
        else:
            for row in rows:
                print_line(f"{row.name} ({row.scope}; {row.facts})")
                print_line(f"    {row.documentation}")
        unknown = [pattern for pattern in patterns if not any(explained(pattern))]
        if unknown:
            raise Refused(
                f"unknown setting {unknown[0]!r}; try: ottla configs explain {shlex.quote(f'*{unknown[0]}*')}"
            )
        return DONE

    run(work())


def _alter(
    bootstrap: str,
    resource: ConfigResource,
    changes: Mapping[str, str | None],
    *,
    force: bool,
    as_json: bool,
) -> None:
    if resource.type is ResourceType.TOPIC:
        check_topic_settings(resource.name, changes)
    for name in _unknown_names(resource, changes):
        _report_unknown(name)

    async def work() -> int:
        async with Admin(bootstrap, cluster=cluster_settings()) as admin:
            await check_are_set(admin, resource, [key for key, value in changes.items() if value is None])
            if not force:
                await check_change(admin, resource, changes, SystemClock().wall_ms())
            results = await admin.alter_configs({resource: changes}, return_errors=True)
            if resource.type is ResourceType.BROKER and not any(results.values()):
                await _warn_of_ignored_cap(admin, changes)
                if resource == _DEFAULTS_OF_BROKERS:
                    await _report_overrides(admin, changes)
        return report_changes({_label(row): result for row, result in results.items()}, "altered", as_json=as_json)

    run(work())


def _unknown_names(resource: ConfigResource, changes: Mapping[str, str | None]) -> list[str]:
    """Return the names that a change sets on a broker, although brokers have no such setting."""
    if resource.type is not ResourceType.BROKER:
        return []
    return [name for name, value in changes.items() if value is not None and not is_known_setting(name)]


def _report_unknown(name: str) -> None:
    """A broker stores a setting of any name, as Kafka does for its plugins. So only a likely slip is reported."""
    if misplaced_setting(name) or near_miss(name):
        raise Refusal(unknown_setting(name))
    if is_meant_for_ottla(name):  # it can be confirmed, because a later release may know it
        doubt(unknown_setting(name))


async def _warn_of_ignored_cap(admin: Admin, changes: Mapping[str, str | None]) -> None:
    """Both kinds of broker accept both caps, but each applies only its own."""
    caps = {name for name in (SINGLE_CAP, CLUSTER_CAP) if changes.get(name) not in (None, "-1")}
    if not caps:
        return
    with suppress(KafkaError, Refused):  # the change was made, and the user may not be allowed to read settings
        for broker in (await admin.describe_cluster()).brokers[:1]:
            store = (await describe(admin, ConfigResource.broker(broker.node_id), [STORE])).get(STORE)
            is_cluster = store is not None and bool(store.value)
            if (SINGLE_CAP if is_cluster else CLUSTER_CAP) in caps:
                warn(SINGLE_CAP_IN_CLUSTER if is_cluster else CLUSTER_CAP_ON_SINGLE)


async def _report_overrides(admin: Admin, changes: Mapping[str, str | None]) -> None:
    """Name the brokers that a change of the defaults does not reach. If it reaches none, that is a warning."""
    overrides = [
        one
        for one in await find_overrides(admin, list(changes))
        if one.entry.is_sensitive or one.entry.value != changes.get(one.entry.name)
    ]
    for override in overrides:
        overriding_count = sum(one.entry.name == override.entry.name for one in overrides)
        reaches_no_broker = overriding_count >= len(admin.cluster.brokers)
        (warn if reaches_no_broker else say)(_describe_override(override))


def _describe_override(override: Override) -> str:
    node_id, entry = override
    return (
        f"broker {node_id} ignores the default, because it has its own {entry.name}={_value_text(entry)}; "
        f"to apply the default, run: ottla configs unset broker {node_id} {shlex.quote(entry.name)}"
    )


async def describe(
    admin: Admin, resource: ConfigResource, keys: Sequence[str] | None = None
) -> Mapping[str, ConfigEntry]:
    """Return settings by name. Raises `Refused` if the response has an error or omits the resource."""
    result = (await admin.describe_configs([resource], keys)).get(resource)
    if result is None:
        raise Refused(f"the cluster returned no result for {_label(resource)}")
    if isinstance(result, KafkaError):
        raise Refused(f"{_label(resource)}: {describe_error(result)}")
    if keys is None and resource.type is ResourceType.BROKER and resource != _DEFAULTS_OF_BROKERS:
        return dict(sorted({**result, **await ottla_broker_settings(admin, resource)}.items()))
    return result


async def check_are_set(admin: Admin, resource: ConfigResource, keys: Sequence[str]) -> None:
    """Refuse to unset a key that is not set, which usually means a typo (KAFKA-4480)."""
    if not keys:
        return
    entries = await describe(admin, resource)
    for key in keys:
        if key not in entries or not any(synonym[2] in _DYNAMIC_SOURCES for synonym in _with_fallbacks(entries[key])):
            raise Refused(f"{_label(resource)} has no override for {key!r} to unset")
        is_inherited = entries[key].source is ConfigSource.CLUSTER
        if is_inherited and resource.type is ResourceType.BROKER and resource != _DEFAULTS_OF_BROKERS:
            say(
                f"{_label(resource)} has no {key} of its own, and keeps the default for all brokers; "
                f"to remove that, run: ottla configs unset broker {ALL_BROKERS} {shlex.quote(key)}"
            )


def _with_fallbacks(entry: ConfigEntry) -> Sequence[tuple[str, str | None, ConfigSource]]:
    return ((entry.name, entry.value, entry.source), *entry.synonyms)
