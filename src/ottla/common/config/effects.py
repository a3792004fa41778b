"""Find the broker settings that are unknown or have no effect, so that none is dropped in silence."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Final
lazy import difflib

from ottla.common.config.broker_settings import (
    BROKER_SETTINGS,
    LISTENER_PREFIX,
    LISTENER_SETTINGS,
    OTTLA_SETTINGS,
    broker_setting,
    is_security_setting,
)
from ottla.common.config.https import uses_https
from ottla.common.config.java_classes import is_custom_class
from ottla.common.config.listeners import JAFKA, Listener
from ottla.common.config.redaction import STRAY_LINE, may_be_secret
from ottla.common.config.setting import Scope
from ottla.common.config.topic_settings import OTTLA_TOPIC_SETTINGS, TOPIC_SETTINGS
lazy from ottla.common.config.documentation import has_effect

REFUSED: Final = {
    "client.quota.callback.class": "quota callbacks are Java classes, which cannot run here",
    "create.topic.policy.class.name": "policies are Java classes, which cannot run here",
    "alter.config.policy.class.name": "policies are Java classes, which cannot run here",
}
"""Unsupported settings that are unsafe to ignore. A non-empty value fails startup."""

PLAINLY_EFFECTIVE: Final = frozenset({"listeners", "log.dirs", "ottla.flush.policy"})
"""Settings used without a configuration file. Listing them avoids importing all settings tables at startup."""
OTTLA_PREFIX: Final = "ottla."
_TYPO_SIMILARITY: Final = 0.9
_RELATED_SIMILARITY: Final = 0.8
_WORD_SIMILARITY: Final = 0.75
_TIME_UNITS: Final = ("ms", "seconds", "minutes", "hours", "days")
_HTTPS: Final = "HTTPS"
_FOR_CLIENT_CERTIFICATES: Final = ("ssl.client.auth", "ssl.principal.", "ssl.truststore.")
_MECHANISMS: Final = "sasl.enabled.mechanisms"
_FOR_ALL_MECHANISMS: Final = (_MECHANISMS, "sasl.server.max.receive.size")


def is_known_setting(name: str) -> bool:
    """Whether `name` is a broker setting, even one that is unsupported."""
    return name in REFUSED or name.startswith("config.providers.") or broker_setting(name) is not None


def similar_setting(name: str, min_similarity: float = 0.85) -> str | None:
    """Return the broker setting of which `name` may be a misspelling, or the name at the level of a topic."""
    meant = {setting.name: setting.synonyms[0].name for setting in TOPIC_SETTINGS.values() if setting.synonyms}
    meant |= {setting: setting for setting in BROKER_SETTINGS}
    return next(map(meant.get, difflib.get_close_matches(name.lower(), meant, n=1, cutoff=min_similarity)), None)


def near_miss(name: str) -> str | None:
    """Return the broker setting that `name` evidently means: it has a typing error, or lacks a word or the right unit.

    Similar letters are not enough. `zookeeper.session.timeout.ms` does not mean `broker.session.timeout.ms`.
    """
    prefix, _, setting = name.lower().partition(".")
    if setting in BROKER_SETTINGS:  # any other prefix names another program, as in rest.ssl.keystore.location
        return setting if prefix in ("ottla", "kafka", "log") else None
    if mistyped := similar_setting(name, _TYPO_SIMILARITY):
        return mistyped
    similar = similar_setting(name, _RELATED_SIMILARITY)
    if similar is None or "." not in name:
        return None
    words = [word for word in name.lower().split(".") if word not in _TIME_UNITS]
    return similar if all(_is_among(word, similar.split(".")) for word in words) else None


def _is_among(word: str, words: Sequence[str]) -> bool:
    return bool(difflib.get_close_matches(word, words, n=1, cutoff=_WORD_SIMILARITY))


def misplaced_setting(name: str) -> str | None:
    """Return the warning for a topic's setting that was given to a broker, if brokers have no default for it."""
    setting = TOPIC_SETTINGS.get(name)
    if setting is None or setting.synonyms or is_known_setting(name):
        return None
    return f"{name} is a setting of topics and has no effect on a broker; set it on each topic"


def is_meant_for_ottla(name: str) -> bool:
    """Whether an unknown key has Ottla's prefix, or is one of Ottla's settings without that prefix."""
    prefixed = OTTLA_PREFIX + name.lower()
    return name.lower().startswith(OTTLA_PREFIX) or prefixed in OTTLA_SETTINGS or prefixed in OTTLA_TOPIC_SETTINGS


def unknown_setting(name: str) -> str:
    """Return the warning for a key that is not a setting."""
    if misplaced := misplaced_setting(name):
        return misplaced
    prefixed = OTTLA_PREFIX + name.lower()
    if prefixed in OTTLA_TOPIC_SETTINGS:
        return f"{name} is not a setting and has no effect; did you mean {prefixed}, which is set on a topic?"
    if similar := prefixed if prefixed in OTTLA_SETTINGS else near_miss(name):
        return f"{name} is not a setting and has no effect; did you mean {similar}?"
    return STRAY_LINE if may_be_secret(name) else f"{name} is not a setting and has no effect"


def ignored_settings(properties: Mapping[str, str], listeners: Sequence[Listener]) -> list[str]:
    """Return the keys of known settings that nothing reads, given these listeners."""
    if properties.keys() <= PLAINLY_EFFECTIVE:
        return []
    views = [_ListenerView(properties, listener) for listener in (*listeners, *_https_ports(properties, listeners))]
    return [
        key
        for key, text in properties.items()
        if (setting := broker_setting(key)) is not None
        and (
            is_custom_class(setting.name, text)
            or not has_effect(Scope.BROKER, setting.name)
            or not any(key in view.keys_read(setting.name) for view in views)
        )
    ]


def _https_ports(properties: Mapping[str, str], listeners: Sequence[Listener]) -> Iterator[Listener]:
    """Yield the ports of the console and the registry that have TLS. They read a key store as a listener does."""
    for name in ("http", "registry"):
        if uses_https(name, properties, listeners):
            yield Listener(name, "", 0, _HTTPS)


class _ListenerView:
    """The settings as one listener reads them."""

    def __init__(self, properties: Mapping[str, str], listener: Listener) -> None:
        self._properties = properties
        self._listener = listener
        self._prefix = f"{LISTENER_PREFIX}{listener.name.lower()}."
        self._mechanisms = self._value(_MECHANISMS).lower().replace(",", " ").split() if listener.uses_sasl else []

    def keys_read(self, name: str) -> Iterator[str]:
        """Yield the keys from which the listener takes a setting."""
        if not self._needs(name):
            return
        if name.startswith("ssl.") or name in _FOR_ALL_MECHANISMS:
            yield self._key(name)
        elif name.startswith("sasl.oauthbearer."):
            yield self._key(name, "oauthbearer")
        elif is_security_setting(name):
            yield from (self._key(name, mechanism) for mechanism in self._mechanisms)
        else:
            yield name
            if name in LISTENER_SETTINGS:
                yield self._prefix + name

    def _needs(self, name: str) -> bool:
        if self._listener.security_protocol == _HTTPS:
            return name.startswith("ssl.") and not name.startswith(_FOR_CLIENT_CERTIFICATES)
        if name.startswith("ssl."):
            return self._listener.uses_tls and self._tls_needs(name)
        if name.startswith("sasl.oauthbearer."):
            handler = self._value("sasl.server.callback.handler.class", "oauthbearer")
            return "oauthbearer" in self._mechanisms and "Unsecured" not in handler
        if name == "ottla.scram.initial.users" or name.startswith("delegation.token."):
            return any(mechanism.startswith("scram-") for mechanism in self._mechanisms)
        if name == "ottla.jafka.password":
            return self._listener.security_protocol == JAFKA
        return self._listener.uses_sasl or not is_security_setting(name)

    def _tls_needs(self, name: str) -> bool:
        checks_clients = self._value("ssl.client.auth") not in ("", "none")
        if name == "ssl.principal.mapping.rules":
            return checks_clients and not self._listener.uses_sasl
        if name.startswith("ssl.truststore."):  # a cluster's console verifies the other brokers with it
            return checks_clients or bool(self._properties.get("ottla.cluster.database"))
        return True

    def _key(self, name: str, mechanism: str = "") -> str:
        """Return the most specific key that is set."""
        keys = (f"{self._prefix}{mechanism}.{name}", self._prefix + name)
        return next((key for key in keys if key in self._properties), name)

    def _value(self, name: str, mechanism: str = "") -> str:
        return self._properties.get(self._key(name, mechanism), "").strip()
