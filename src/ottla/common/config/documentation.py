"""Describes the settings. A broker setting that is only a default for topics or groups inherits theirs."""

from collections.abc import Iterator, Mapping
from typing import Final

from ottla.common.config.broker_settings import (
    BROKER_SETTINGS,
    DYNAMIC_ONLY_SETTINGS,
    KAFKA_BROKER_SETTINGS,
    OTTLA_SETTINGS,
)
from ottla.common.config.client_metrics_settings import CLIENT_METRICS_SETTINGS
from ottla.common.config.group_settings import GROUP_SETTINGS
from ottla.common.config.notes import NO_EFFECT
from ottla.common.config.quota_settings import IP_QUOTAS, USER_AND_CLIENT_QUOTAS
from ottla.common.config.setting import Default, Scope, Setting, inheritors
from ottla.common.config.topic_settings import KAFKA_TOPIC_SETTINGS, OTTLA_TOPIC_SETTINGS, TOPIC_SETTINGS
from ottla.common.config.values import Value

TABLES: Final = {
    Scope.BROKER: {**BROKER_SETTINGS, **DYNAMIC_ONLY_SETTINGS},
    Scope.TOPIC: TOPIC_SETTINGS,
    Scope.GROUP: GROUP_SETTINGS,
    Scope.CLIENT_METRICS: CLIENT_METRICS_SETTINGS,
    Scope.QUOTA: {**USER_AND_CLIENT_QUOTAS, **IP_QUOTAS},
}

SECTIONS: Final[tuple[tuple[str, str, Scope, Mapping[str, Setting]], ...]] = (
    ("Ottla's settings", "Set like other broker settings.", Scope.BROKER, OTTLA_SETTINGS),
    (
        "Broker",
        "Set in the configuration file or with `-o name=value`. *Dynamic* settings can also change at run time.",
        Scope.BROKER,
        KAFKA_BROKER_SETTINGS,
    ),
    ("Broker, dynamic only", "Set with IncrementalAlterConfigs.", Scope.BROKER, DYNAMIC_ONLY_SETTINGS),
    (
        "Topic",
        "Set at creation or later. *Falls back to* names the broker settings that supply the default.",
        Scope.TOPIC,
        KAFKA_TOPIC_SETTINGS,
    ),
    (
        "Topic, Ottla only",
        "Set like other topic settings, unless the description says otherwise.",
        Scope.TOPIC,
        OTTLA_TOPIC_SETTINGS,
    ),
    ("Group", "Set with IncrementalAlterConfigs on a group.", Scope.GROUP, GROUP_SETTINGS),
    ("Client metrics", "Set on a subscription (KIP-714).", Scope.CLIENT_METRICS, CLIENT_METRICS_SETTINGS),
    ("User and client quotas", "Set with AlterClientQuotas.", Scope.QUOTA, USER_AND_CLIENT_QUOTAS),
    ("IP quotas", "Set with AlterClientQuotas.", Scope.QUOTA, IP_QUOTAS),
)


def sentence(scope: Scope, name: str) -> str | None:
    """Return a setting's description, or None for an unknown name."""
    setting = TABLES[scope].get(name)
    return None if setting is None else setting.doc or _inherited_sentence(name)


def has_effect(scope: Scope, name: str) -> bool:
    """Return False for a setting that is accepted but ignored."""
    return NO_EFFECT not in (sentence(scope, name) or "")


def facts(setting: Setting) -> Iterator[str]:
    """Yield a setting's type, range, default and other attributes as Markdown fragments."""
    yield setting.type.name.lower()
    if setting.validator is not None and str(setting.validator):
        yield f"`{setting.validator}`"
    yield f"default {_shown(setting, setting.effective_default)}"
    if setting.ottla_default is not Default.KAFKA:
        yield f"Kafka's {'none' if isinstance(setting.default, Default) else _shown(setting, setting.default)}"
    if setting.update_mode is not None and setting.update_mode.value != "read-only":
        yield f"dynamic {setting.update_mode.value}"
    others = [synonym.name for synonym in setting.synonyms if synonym.name != setting.name or not setting.update_mode]
    if others:
        yield "falls back to " + ", ".join(f"`{name}`" for name in others)
    if setting.internal:
        yield "internal"


def _shown(setting: Setting, value: Value) -> str:
    text = setting.format(value)
    return "none" if text is None else f"`{text}`" if text else "empty"


def _inherited_sentence(name: str) -> str | None:
    for scope in (Scope.TOPIC, Scope.GROUP):
        for setting in inheritors(TABLES[scope], name):
            return f"Default of the {scope.value} setting `{setting.name}`: {setting.doc[:1].lower()}{setting.doc[1:]}"
    return None
