"""Read the settings that the user has given, and report where one source overrides another."""

import math
from collections.abc import Iterable, Mapping
from contextlib import suppress
from typing import Final

from ottla.cli.serve.settings import bitnami, images
from ottla.cli.serve.settings.decision import Decision
from ottla.common.config.broker_config import parse_overrides
from ottla.common.config.declared_topics import DECLARED_TOPICS, valid_declarations, with_declared_topics
from ottla.common.config.environment import apache_properties, environment_topics
from ottla.common.config.listen_flag import listen_properties
from ottla.common.config.topic_settings import TOPIC_SETTINGS

type _Source = tuple[str, Mapping[str, str | None]]
"""The name that warnings use, and the settings. A value of None unsets a setting."""

_SHOWN: Final = ("listeners", "advertised.listeners", "listener.security.protocol.map", "log.dirs", "node.id")
"""Settings whose values appear in warnings. Others may hold secrets."""
_FLAG_SETTINGS: Final = {
    "--data": "log.dirs",
    "--read-only": "log.dirs",
    "--http": "ottla.http.address",
    "--http-tls": "ottla.http.tls",
    "--console": "ottla.console.mode",
    "--console-allow-anonymous": "ottla.console.allow.anonymous",
    "--registry": "ottla.registry.address",
    "--registry-tls": "ottla.registry.tls",
    "--registry-allow-anonymous": "ottla.registry.allow.anonymous",
    "--registry-client-config": "ottla.registry.client.config",
}


def configured_properties(decision: Decision) -> dict[str, str]:
    """Return the settings of the files, the variables and the options. Raises `OSError` or `ConfigError`."""
    options = decision.options
    sources = _read_sources(decision)
    properties = _merge(sources)
    _review_overrides(sources, properties, decision)
    bitnami.drop_unenforced_restrictions(properties, decision)
    if options.read_only is not None and not {"node.id", "broker.id"} & properties.keys():
        properties["node.id"] = decision.files.stored_node_id(options.read_only)
    # An invalid entry of the variable does not fail startup, as in wurstmeister's image.
    topics = valid_declarations(
        environment_topics(decision.variables),
        lambda error: decision.warn(f"an entry of KAFKA_CREATE_TOPICS is ignored: {error}"),
    )
    return with_declared_topics(properties, [*topics, properties.pop(DECLARED_TOPICS, ""), *options.topic])


def _read_sources(decision: Decision) -> list[_Source]:
    """Return the sources of settings. This order decides which one wins: each overrides those before it.

    Bitnami's mounted file overrides the variables, because that image ignores them if it finds the file.
    """
    options, variables, files = decision.options, decision.variables, decision.files

    def mounted(*paths: str) -> list[_Source]:
        found = filter(files.exists, paths) if decision.is_container else ()
        return [(path, files.read_properties(path, decision.warn)) for path in found]

    first = mounted(*images.MOUNTED_PROPERTIES)
    later: list[_Source] = [
        ("CLUSTER_ID", images.cluster_id_properties(decision)),
        ("the environment", apache_properties(variables)),
        (images.SECRETS, images.secret_properties(decision) if decision.is_container else {}),
        *mounted(bitnami.mounted_path(decision)),
    ]
    if options.properties is not None:
        later.append((options.properties, files.read_properties(options.properties, decision.warn)))
    for flag, setting in _FLAG_SETTINGS.items():
        value = getattr(options, flag.removeprefix("--").replace("-", "_"))
        if value not in (None, False):
            later.append((flag, {setting: "true" if value is True else value}))
    later.append(("-o", overrides := parse_overrides(options.override)))
    sources = [*first, ("KAFKA_CFG_*", bitnami.variable_properties(_merge([*first, *later]), decision)), *later]
    if options.listen is not None:  # one of the flags, but it depends on all other settings
        changes = listen_properties(options.listen, _merge(sources))
        if "listeners" in overrides:  # -o wins, and its listeners need their other settings
            changes = {"listeners": changes["listeners"]}
        sources.insert(-1, ("--listen", changes))
    return sources


def _merge(sources: Iterable[_Source]) -> dict[str, str]:
    merged = {name: value for _, properties in sources for name, value in properties.items()}
    return {name: value for name, value in merged.items() if value is not None}


def _review_overrides(sources: Iterable[_Source], merged: Mapping[str, str], decision: Decision) -> None:
    """Warn of each overridden value. Refuse a longer retention that an earlier source's finer unit would hide."""
    values: dict[str, str] = {}
    origins: dict[str, str] = {}
    ranks: dict[str, int] = {}
    for rank, (origin, properties) in enumerate(sources):
        for name, value in properties.items():
            if value is not None and name in merged:
                old = values.get(name, value)
                if old.strip() != value.strip():
                    shown = f": using {value} instead of {old}" if name in _SHOWN else ""
                    decision.warn(f"{name} from {origin} overrides {origins[name]}{shown}")
                values[name], origins[name], ranks[name] = value, origin, rank
    # Kafka prefers `log.retention.ms` to `log.retention.hours`, for example, whatever their sources.
    families = [[name for name, _ in setting.synonyms] for setting in TOPIC_SETTINGS.values()]
    for family in (["log.dirs", "log.dir"], *families):
        applied, *hidden = [name for name in family if name in origins] or [""]
        for name in hidden:
            winner, loser = f"{applied} from {origins[applied]}", f"{name} from {origins[name]}"
            if ranks[name] > ranks[applied] and _retention_ms(name, merged) > _retention_ms(applied, merged):
                decision.refuse(f"{loser} would not apply, because {winner} takes precedence; set {applied} instead")
            elif ranks[name] != ranks[applied]:
                decision.warn(f"{winner} overrides {loser}")


def _retention_ms(name: str, properties: Mapping[str, str]) -> float:
    """Return NaN, which compares as neither more nor less, unless the setting is a valid time of retention."""
    with suppress(KeyError, ValueError):
        limit_ms = int(properties[name]) * dict(TOPIC_SETTINGS["retention.ms"].synonyms)[name]
        return math.inf if limit_ms < 0 else limit_ms
    return math.nan
