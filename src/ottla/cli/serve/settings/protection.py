"""Recognize a setting or variable that was meant to protect records or access, and protects nothing.

Files for Kafka are full of settings that Ottla does not know, so an unknown name only draws a warning. But a broker
that ignored the *near miss* `log.retention.days=365` would delete records after a week, so that name is refused,
unless it asks for what the broker does anyway. A container is also refused if a variable such as
`KAFKA_SSL_KEYSTORE_LOCATION` has no listener to act on, because the container would serve clear text.
"""

import re
from typing import Final
lazy from difflib import get_close_matches

from ottla.cli.serve.settings.decision import Decision
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.broker_settings import BROKER_SETTINGS, LISTENER_PREFIX, broker_setting, is_security_setting
from ottla.common.config.effects import OTTLA_PREFIX, ignored_settings, is_known_setting, near_miss
from ottla.common.config.environment import APACHE_PREFIX, BITNAMI_PREFIX, apache_name, bitnami_name
from ottla.common.config.https import uses_https
from ottla.common.config.topic_settings import REQUIRED_GROUPS

_PROTECT_RECORDS: Final = (
    r"log\.(retention\.(ms|minutes|hours)|cleanup\.policy|dirs?|flush\.interval\.(ms|messages))"
    r"|log\.cleaner\.(enable|delete\.retention\.ms|min\.compaction\.lag\.ms)"
    r"|offsets\.retention\.minutes|metadata\.log\.dir|delete\.topic\.enable"
    r"|ottla\.(flush\.policy|size\.cap\.policy|(log|cluster)\.max\.total\.bytes|required\.groups)"
    r"|ottla\.cluster\.(database|store|delete\.delay\.ms)"
)
_PROTECT_ACCESS: Final = (
    r"authorizer\.class\.name|super\.users|allow\.everyone\.if\.no\.acl\.found|principal\.builder\.class"
    r"|listeners|listener\.security\.protocol\.map"
    r"|ottla\.((http|registry)\.tls|console\.mode|jafka\.password)"
)
"""Besides the settings of TLS and SASL."""
_OTHER_TIME_UNIT: Final = r"\.(milli|millisecond|sec|second|min|day|week|month|year)s?$"
_UNIT_MS: Final = {"ms": 1, "seconds": 1000, "minutes": 60_000, "hours": 3_600_000, "days": 86_400_000}
_FOR_AUTHORIZER: Final = ("super.users", "allow.everyone.if.no.acl.found")
_PARAPHRASES: Final = {
    r"(ottla\.|log\.)*required?\.groups?": REQUIRED_GROUPS,
    r"log\.retention\.(time|period|duration)(\.\w+)?": "log.retention.ms",
    r"ssl\.((need|require)\.)?client\.auth(entication|\.required)?": "ssl.client.auth",
    r"authori[sz]er": "authorizer.class.name",
    r"ottla\.(flush|fsync|fsync\.policy)": "ottla.flush.policy",
}
"""Names that clearly mean a setting, although they are too far from it for a typing error."""

TLS, LOGINS, CLIENT_CERTIFICATES = "TLS", "logins", "client certificates"
REMEDIES: Final = {
    TLS: "give a listener the protocol SSL or SASL_SSL",
    LOGINS: "give a listener the protocol SASL_SSL or SASL_PLAINTEXT",
    CLIENT_CERTIFICATES: "give a listener the protocol SSL, and set ssl.client.auth=required",
}
_OWN_LISTENER: Final = r"(LISTENER_NAME_.+_)?"
_REQUESTS: Final = {
    CLIENT_CERTIFICATES: rf"{_OWN_LISTENER}(SSL|TLS)_(\w+_)?CLIENT_AUTH\w*|(ENABLE_)?MTLS(_ENABLED?)?",
    TLS: (
        rf"{_OWN_LISTENER}SSL_(KEYSTORE_(LOCATION|FILENAME|KEY)|(KEY|CERTIFICATE)_LOCATION)"
        r"|CERTIFICATE_PASSWORD(_FILE)?|TLS_TYPE|TLS_TRUSTSTORE_FILE|(SSL|TLS)_ENABLED?|ENABLE_(SSL|TLS)"
    ),
    LOGINS: (
        rf"{_OWN_LISTENER}SASL_(ENABLED_MECHANISMS|JAAS_CONFIG)"
        r"|SASL_(USER(NAME)?|PASSWORD)S?|BROKER_PASSWORD|SASL_ENABLED?|ENABLE_SASL|OTTLA_SCRAM_INITIAL_USERS"
    ),
}
"""The names without their prefix. None of them is for a link that Ottla lacks, as to ZooKeeper or between brokers."""
_TURNED_OFF: Final = ("", "0", "false", "no", "none", "off")


def review_names(decision: Decision) -> None:
    """Refuse each unknown name that was evidently meant as a protection. The others already have a warning."""
    for name, text in decision.config.raw.items():
        meant = None if is_known_setting(name) else meant_protection(name)
        if meant and not changes_nothing(name, text, meant, decision.config):
            decision.refuse(describe_mistake(name, meant))


def describe_mistake(mistake: str, meant: str) -> str:
    where = ", which is set on each topic" if meant == REQUIRED_GROUPS else ""
    return f"{mistake} is not a broker setting; did you mean {meant}{where}? Correct it, or remove it"


def changes_nothing(name: str, text: str, meant: str, config: BrokerConfig) -> bool:
    """Return whether the broker already does what `name=text` asks of the setting `meant`."""
    if meant == "listener.security.protocol.map" and ":" not in text:  # one protocol, as in `security.protocol=SSL`
        return all(listener.security_protocol == text.strip().upper() for listener in config.listeners)
    corrected = _with_correction(config, meant, text)
    if corrected is None or broker_setting(meant) is None:
        return False
    if meant == "listener.security.protocol.map":
        return (corrected.listeners, corrected.controller_listeners) == (config.listeners, config.controller_listeners)
    return _would_be_ignored(meant, text, corrected) or _has_value(config, name, meant, corrected.explicit(meant))


def _with_correction(config: BrokerConfig, meant: str, text: str) -> BrokerConfig | None:
    """Return the settings as they would be without the slip, or None if they would then have a further error."""
    corrected, errors = BrokerConfig.examine({**config.raw, meant: text})
    _, present_errors = BrokerConfig.examine(config.raw)
    return None if set(map(str, errors)) - set(map(str, present_errors)) else corrected


def _would_be_ignored(meant: str, text: str, corrected: BrokerConfig) -> bool:
    """Return whether the setting would have no effect even under its right name."""
    if meant in _FOR_AUTHORIZER and not corrected.text("authorizer.class.name"):
        return True  # a value that restricts access would have been an error
    # A demand for logins or TLS that no listener meets has no effect either, but the user must learn of that.
    is_demand = _asked_by(meant.upper().replace(".", "_"), text)
    return not is_demand and meant in ignored_settings(corrected.raw, corrected.listeners)


def _has_value(config: BrokerConfig, name: str, meant: str, asked: object) -> bool:
    """Return whether `meant` is already what `name` asks for. For example, 7 in `retention.days` is 168 hours."""
    setting = broker_setting(meant)
    assert setting is not None
    if isinstance(asked, int) and meant in BROKER_SETTINGS and _unit_ms(meant):
        # The finest unit that has a value applies, and any negative time is no limit.
        names = [synonym.name for synonym in setting.synonyms] or [meant]
        times_ms = [max(config.integer(one) * _unit_ms(one), -1) for one in names if config.get(one) is not None]
        return _unit_ms(name) > 0 and [max(asked * _unit_ms(name), -1)] == times_ms[:1]
    if meant != setting.name:
        listener, _, mechanism = meant.removeprefix(LISTENER_PREFIX).removesuffix(setting.name).partition(".")
        config = config.for_listener(listener, mechanism.removesuffix("."))
    return asked == config.get(setting.name)


def _unit_ms(name: str) -> int:
    """Return 0 if the name does not end with a unit of time, which may be mistyped, as in `hour` or `hrs`."""
    word = re.split(r"[._-]", name.lower())[-1]
    return next((_UNIT_MS[unit] for unit in get_close_matches(word, _UNIT_MS, n=1, cutoff=0.75)), 0)


def meant_protection(name: str) -> str | None:
    """Return the protecting setting that an unknown name evidently means."""
    if prefixed := re.fullmatch(r"(?i)listeners?\.names?\.(.+)", name):
        words = prefixed[1].split(".")  # LISTENER.[MECHANISM.]SETTING
        for start in (1, 2):
            meant = meant_protection(".".join(words[start:]))
            if meant is not None and is_security_setting(meant):
                return LISTENER_PREFIX + ".".join([*words[:start], meant])
        return None
    dotted = re.sub(r"[_-]", ".", name.lower())
    dotted = re.sub(_OTHER_TIME_UNIT, ".hours", dotted)
    for paraphrase, setting in _PARAPHRASES.items():
        if re.fullmatch(paraphrase, dotted):
            return setting
    meant = next((one for one in (dotted, OTTLA_PREFIX + dotted) if one in BROKER_SETTINGS), None) or near_miss(dotted)
    return meant if meant is not None and protects(meant) else None


def protects(setting: str) -> bool:
    return is_security_setting(setting) or re.fullmatch(f"{_PROTECT_RECORDS}|{_PROTECT_ACCESS}", setting) is not None


def find_missing_protection(variable: str, text: str, config: BrokerConfig) -> str | None:
    """Return the refusal for a variable that asks to protect clients' connections, and protects none."""
    for protection in _asked_by(variable.removeprefix(BITNAMI_PREFIX).removeprefix(APACHE_PREFIX), text):
        if not _is_given(protection, config, apache_name(variable) or bitnami_name(variable)):
            return (
                f"{variable} asks for {protection}, but has no effect, so clients would get in without that "
                f"protection; {REMEDIES[protection]}, or remove the variable"
            )
    return None


def _asked_by(name: str, text: str) -> list[str]:
    """Return the protections for clients that a variable asks for. `name` lacks the variable's prefix."""
    is_for_zookeeper = name == "SASL_JAAS_CONFIG" and "zookeeper" in text
    if is_for_zookeeper or "CONTROLLER" in name or text.strip().lower() in _TURNED_OFF:
        return []
    if name == "SECURITY_PROTOCOL":
        words = {TLS: "SSL", LOGINS: "SASL"}
        return [protection for protection, word in words.items() if word in text.upper().split("_")]
    return [protection for protection, pattern in _REQUESTS.items() if re.fullmatch(pattern, name)]


def _is_given(protection: str, config: BrokerConfig, setting: str | None) -> bool:
    """A setting with a listener's prefix is judged by that listener. Any other may also be meant for a controller."""
    everyone = (*config.listeners, *config.controller_listeners)
    named = [one for one in everyone if (setting or "").startswith(f"listener.name.{one.name.lower()}.")]
    listeners = named or everyone
    if protection == LOGINS:
        return any(listener.uses_sasl for listener in listeners)
    with_tls = [listener for listener in listeners if listener.uses_tls]
    if protection == TLS:
        has_https = any(uses_https(port, config.raw, config.listeners) for port in ("http", "registry"))
        return bool(with_tls) or (has_https and not named)
    if setting == "ssl.client.auth":  # it has Kafka's effect, even if that leaves a SASL_SSL listener to its passwords
        return bool(with_tls)
    return any(config.for_listener(listener.name).text("ssl.client.auth") != "none" for listener in with_tls)
