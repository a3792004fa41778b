"""Looks up a setting's description. A broker setting that is only a default for topics or groups inherits theirs."""

from __future__ import annotations

from typing import Final

from ottla.config.broker_settings import BROKER_SETTINGS, DYNAMIC_ONLY_SETTINGS
from ottla.config.client_metrics_settings import CLIENT_METRICS_SETTINGS
from ottla.config.group_settings import GROUP_SETTINGS
from ottla.config.notes import NO_EFFECT
from ottla.config.quota_settings import IP_QUOTAS, USER_AND_CLIENT_QUOTAS
from ottla.config.setting import Scope, inheritors
from ottla.config.topic_settings import TOPIC_SETTINGS

TABLES: Final = {
    Scope.BROKER: {**BROKER_SETTINGS, **DYNAMIC_ONLY_SETTINGS},
    Scope.TOPIC: TOPIC_SETTINGS,
    Scope.GROUP: GROUP_SETTINGS,
    Scope.CLIENT_METRICS: CLIENT_METRICS_SETTINGS,
    Scope.QUOTA: {**USER_AND_CLIENT_QUOTAS, **IP_QUOTAS},
}


def sentence(scope: Scope, name: str) -> str | None:
    """Return a setting's description, or None for an unknown name."""
    setting = TABLES[scope].get(name)
    return None if setting is None else setting.doc or _inherited_sentence(name)


def has_effect(scope: Scope, name: str) -> bool:
    """Return False for a setting that is accepted but ignored."""
    return NO_EFFECT not in (sentence(scope, name) or "")


def _inherited_sentence(name: str) -> str | None:
    for scope in (Scope.TOPIC, Scope.GROUP):
        for setting in inheritors(TABLES[scope], name):
            return f"Default of the {scope.value} setting `{setting.name}`: {setting.doc[:1].lower()}{setting.doc[1:]}"
    return None
