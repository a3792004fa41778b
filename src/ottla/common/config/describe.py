"""Config entries for DescribeConfigs: values, sources and synonyms. The handler checks existence and permissions.

* Topics, groups and brokers list every setting. The broker default (the empty name) lists only dynamic cluster-wide
  settings.
* An empty key list selects all keys, and unknown keys are omitted.
* Synonyms are ordered by source, then by the precedence of their names; see also `_from_name`. Only groups list their
  own defaults.
* Internal settings appear only when set. Ottla's appear only when set dynamically or requested by name.
* Passwords are never shown.
"""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from enum import IntEnum
from typing import NamedTuple

from ottla.common.config.broker_layers import BrokerLayers
from ottla.common.config.broker_settings import BROKER_SETTINGS, DYNAMIC_ONLY_SETTINGS, OTTLA_SETTINGS, broker_setting
from ottla.common.config.client_metrics_settings import CLIENT_METRICS_SETTINGS
from ottla.common.config.group_settings import GROUP_SETTINGS
from ottla.common.config.memory_budgets import default_here
from ottla.common.config.setting import LIST, READ_ONLY, REQUIRED, STRING, Scope, Setting, Synonym
from ottla.common.config.topic_settings import TOPIC_SETTINGS
from ottla.common.config.values import ConfigType
lazy from ottla.common.config.documentation import sentence

UNKNOWN_TYPE = 0
"""The type of an unknown key."""


class ConfigSource(IntEnum):
    """The source of a value, by wire code."""

    TOPIC = 1
    DYNAMIC_BROKER = 2
    DYNAMIC_DEFAULT_BROKER = 3
    STATIC_BROKER = 4
    DEFAULT = 5
    DYNAMIC_BROKER_LOGGER = 6
    CLIENT_METRICS = 7
    GROUP = 8


class ConfigSynonym(NamedTuple):
    """One candidate for a setting's value."""

    name: str
    value: str | None
    source: ConfigSource


class DescribedSetting(NamedTuple):
    """One described setting. `value` is None where none is set or it is secret."""

    name: str
    value: str | None
    source: ConfigSource
    is_sensitive: bool
    read_only: bool
    config_type: ConfigType | int
    synonyms: Sequence[ConfigSynonym]
    documentation: str | None = None


def describe_topic(
    layers: BrokerLayers, overrides: Mapping[str, str], keys: Collection[str] | None = None
) -> list[DescribedSetting]:
    """Describe a topic with these overrides."""
    return _describe_scope(TOPIC_SETTINGS, ConfigSource.TOPIC, layers, overrides, keys)


def describe_new_topic(layers: BrokerLayers, overrides: Mapping[str, str]) -> list[DescribedSetting]:
    """Describe a topic for CreateTopics, which reports the source of even a lower-precedence synonym."""
    entries: list[DescribedSetting] = []
    for entry in describe_topic(layers, overrides):
        inherited = next(_broker_synonyms(TOPIC_SETTINGS[entry.name].synonyms, layers), None)
        source = entry.source if inherited is None or entry.source is not ConfigSource.DEFAULT else inherited.source
        entries.append(entry._replace(source=source))
    return entries


def describe_group(
    layers: BrokerLayers, overrides: Mapping[str, str], keys: Collection[str] | None = None
) -> list[DescribedSetting]:
    """Describe a group, which need not exist."""
    return _describe_scope(GROUP_SETTINGS, ConfigSource.GROUP, layers, overrides, keys)


def describe_client_metrics(
    layers: BrokerLayers, overrides: Mapping[str, str], keys: Collection[str] | None = None
) -> list[DescribedSetting]:
    """Describe a client metrics subscription, which need not exist."""
    return _describe_scope(CLIENT_METRICS_SETTINGS, ConfigSource.CLIENT_METRICS, layers, overrides, keys)


def describe_broker(layers: BrokerLayers, keys: Collection[str] | None = None) -> list[DescribedSetting]:
    """Describe every broker setting, and any unknown keys that are set, without their values."""
    entries: list[DescribedSetting] = []
    for name, setting in BROKER_SETTINGS.items():
        if keys and name not in keys:
            continue
        is_dynamic = name in layers.for_this_broker or name in layers.for_all_brokers
        is_set = is_dynamic or name in layers.broker.raw
        if setting.internal and not is_set:
            continue
        # Kafka lists every key that was set dynamically, and its tools can show and delete only what is listed.
        if name in OTTLA_SETTINGS and not keys and not is_dynamic:
            continue
        entries.append(_broker_entry(setting, layers))
    for name in _set_names(layers):
        if name not in BROKER_SETTINGS and (not keys or name in keys):
            general = broker_setting(name)
            entries.append(
                _dynamic_only_entry(name, layers) if general is None else _listener_entry(name, general, layers)
            )
    return entries


def describe_broker_default(layers: BrokerLayers, keys: Collection[str] | None = None) -> list[DescribedSetting]:
    """Describe the dynamic cluster-wide settings."""
    entries: list[DescribedSetting] = []
    for name, text in layers.for_all_brokers.items():
        if keys and name not in keys:
            continue
        setting = BROKER_SETTINGS.get(name) or DYNAMIC_ONLY_SETTINGS.get(name)
        value = None if setting is None else _shown(setting, text)
        synonym = ConfigSynonym(name, value, ConfigSource.DYNAMIC_DEFAULT_BROKER)
        entries.append(_entry(name, setting, value, ConfigSource.DYNAMIC_DEFAULT_BROKER, [synonym]))
    return entries


def documented(entries: Iterable[DescribedSetting], scope: Scope) -> list[DescribedSetting]:
    """Add each setting's documentation."""
    return [entry._replace(documentation=sentence(scope, entry.name)) for entry in entries]


def _describe_scope(
    table: Mapping[str, Setting],
    source: ConfigSource,
    layers: BrokerLayers,
    overrides: Mapping[str, str],
    keys: Collection[str] | None,
) -> list[DescribedSetting]:
    entries: list[DescribedSetting] = []
    for name, setting in table.items():
        if (keys and name not in keys) or (setting.internal and name not in overrides):
            continue
        synonyms: list[ConfigSynonym] = []
        if name in overrides:
            synonyms.append(ConfigSynonym(name, _shown(setting, overrides[name]), source))
        inherited = list(_broker_synonyms(setting.synonyms, layers))
        synonyms += _from_name(setting.synonyms[0].name, inherited) if inherited else []
        if not inherited and source is ConfigSource.GROUP:
            synonyms += _own_default(setting)
        value = synonyms[0].value if name in overrides else _in_unit(setting, inherited)
        entries.append(
            DescribedSetting(
                name,
                value,
                synonyms[0].source if synonyms else ConfigSource.DEFAULT,
                is_sensitive=False,
                read_only=False,
                config_type=setting.type,
                synonyms=synonyms,
            )
        )
    return entries


def _from_name(name: str, synonyms: Sequence[ConfigSynonym]) -> Sequence[ConfigSynonym]:
    """Return the synonyms from the first one called `name`, or none if it is absent.

    As in Kafka, a topic that inherits `log.retention.hours` while `log.retention.ms` is unset therefore shows no
    synonyms, and DEFAULT as its source.
    """
    start = next((index for index, synonym in enumerate(synonyms) if synonym.name == name), len(synonyms))
    return synonyms[start:]


def _own_default(setting: Setting) -> list[ConfigSynonym]:
    value = setting.format(setting.effective_default)
    return [] if value is None else [ConfigSynonym(setting.name, value, ConfigSource.DEFAULT)]


def _broker_synonyms(synonyms: Sequence[Synonym], layers: BrokerLayers) -> Iterator[ConfigSynonym]:
    """Yield the values of these names by source, then by name precedence, with defaults last.

    An Ottla default for a setting that Kafka requires appears only if nothing is set.
    """
    sources = (
        (layers.for_this_broker, ConfigSource.DYNAMIC_BROKER),
        (layers.for_all_brokers, ConfigSource.DYNAMIC_DEFAULT_BROKER),
        (layers.broker.raw, ConfigSource.STATIC_BROKER),
    )
    is_set = False
    for texts, source in sources:
        for name, _ in synonyms:
            setting = broker_setting(name)
            if name in texts and setting is not None:
                is_set = True
                yield ConfigSynonym(name, _shown(setting, texts[name]), source)
    for name, _ in synonyms:
        setting = BROKER_SETTINGS.get(name)
        if setting is None or (is_set and setting.default is REQUIRED):  # per-listener settings have no default
            continue
        value = setting.format(default_here(setting))
        if value is not None:
            yield ConfigSynonym(name, None if setting.sensitive else value, ConfigSource.DEFAULT)


def _shown(setting: Setting, text: str) -> str | None:
    if setting.sensitive:
        return None
    value = setting.parse_stored(text)
    return text if value is None else setting.format(value)


def _in_unit(setting: Setting, inherited: Sequence[ConfigSynonym]) -> str | None:
    """Return the inherited value: the first synonym's, converted to the setting's unit and type."""
    if not inherited:
        return setting.format(setting.effective_default)
    nearest = inherited[0]
    if nearest.value is None:
        return None
    synonym = next(synonym for synonym in setting.synonyms if synonym.name == nearest.name)
    if synonym.factor != 1:
        return str(synonym.in_our_unit(int(nearest.value)))
    if setting.type is STRING and BROKER_SETTINGS[nearest.name].type is LIST:
        # The broker lists what groups may choose from; a group that chooses nothing gets the first.
        return nearest.value.split(",", 1)[0]
    return nearest.value


def _broker_entry(setting: Setting, layers: BrokerLayers) -> DescribedSetting:
    name = setting.name
    synonyms = _from_name(name, list(_broker_synonyms(setting.synonyms or (Synonym(name),), layers)))
    if synonyms:
        return _entry(name, setting, synonyms[0].value, synonyms[0].source, synonyms)
    return _entry(name, setting, None, ConfigSource.DEFAULT, synonyms)


def _listener_entry(name: str, general: Setting, layers: BrokerLayers) -> DescribedSetting:
    """Describe a per-listener setting, with the general one as synonym. It is shown read-only, as in Kafka."""
    synonyms = list(_broker_synonyms((Synonym(name), *(general.synonyms or (Synonym(general.name),))), layers))
    first = synonyms[0]
    return _entry(name, general, first.value, first.source, synonyms)._replace(read_only=True)


def _set_names(layers: BrokerLayers) -> dict[str, None]:
    return dict.fromkeys((*layers.for_this_broker, *layers.for_all_brokers, *layers.broker.raw))


def _dynamic_only_entry(name: str, layers: BrokerLayers) -> DescribedSetting:
    """Describe a dynamic-only key, or an unknown one, whose value is hidden in case it is a secret."""
    setting = DYNAMIC_ONLY_SETTINGS.get(name)
    sources = (
        (layers.for_this_broker, ConfigSource.DYNAMIC_BROKER),
        (layers.for_all_brokers, ConfigSource.DYNAMIC_DEFAULT_BROKER),
        (layers.broker.raw, ConfigSource.STATIC_BROKER),
    )
    synonyms = [
        ConfigSynonym(name, None if setting is None else _shown(setting, texts[name]), source)
        for texts, source in sources
        if name in texts
    ]
    return _entry(name, setting, synonyms[0].value, synonyms[0].source, synonyms)


def _entry(
    name: str,
    setting: Setting | None,
    value: str | None,
    source: ConfigSource,
    synonyms: Sequence[ConfigSynonym],
) -> DescribedSetting:
    return DescribedSetting(
        name,
        value,
        source,
        is_sensitive=setting is None or setting.sensitive,
        read_only=setting is None or setting.update_mode is READ_ONLY,
        config_type=UNKNOWN_TYPE if setting is None else setting.type,
        synonyms=synonyms,
    )
