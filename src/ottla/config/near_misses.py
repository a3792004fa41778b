"""Refuses a mistaken name for a setting that protects records or access.

Files for Kafka are full of settings that Ottla does not know, so an unknown name only draws a warning. But a broker
that ignored `log.retention.days=365` would delete records after a week, although it can tell what was asked for.
"""

import re
from collections.abc import Mapping
from typing import Final

from ottla.config.broker_settings import BROKER_SETTINGS, LISTENER_PREFIX, OTTLA_SETTINGS, is_security_setting
from ottla.config.effects import OTTLA_PREFIX, is_known_setting, near_miss
from ottla.config.environment import misnamed_settings, unread_names
from ottla.config.topic_settings import REQUIRED_GROUPS
from ottla.config.values import ConfigError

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
_PARAPHRASES: Final = {
    r"(ottla\.|log\.)*required?\.groups?": REQUIRED_GROUPS,
    r"log\.retention\.(time|period|duration)(\.\w+)?": "log.retention.ms",
    r"ssl\.((need|require)\.)?client\.auth(entication|\.required)?": "ssl.client.auth",
    r"authori[sz]er": "authorizer.class.name",
    r"ottla\.(flush|fsync|fsync\.policy)": "ottla.flush.policy",
}
"""Names that clearly mean a setting, although they are too far from it for a typing error."""


def check_near_misses(properties: Mapping[str, str], environment: Mapping[str, str], *, is_container: bool) -> None:
    """Raise `ConfigError` for the first property or variable that was evidently meant as a protection."""
    for name in properties:
        if not is_known_setting(name) and (meant := _meant_protection(name)):
            raise _refusal(name, meant)
    for variable, name in unread_names(environment):
        if (meant := _meant_protection(name)) and (is_container or not _may_be_for_application(name, meant)):
            raise _refusal(variable, meant)
    for variable, name, right_variable in misnamed_settings(environment, is_container=is_container):
        # A variable such as SSL_KEY_PASSWORD may be what a placeholder in that very setting refers to.
        if _protects(name) and not any(key.endswith(name) for key in properties):
            raise _refusal(f"the variable {variable}", right_variable)


def _refusal(mistake: str, meant: str) -> ConfigError:
    where = ", which is set on each topic" if meant == REQUIRED_GROUPS else ""
    return ConfigError(f"{mistake} is not a broker setting; did you mean {meant}{where}? Correct it, or remove it")


def _meant_protection(name: str) -> str | None:
    """Return the protecting setting that an unknown name evidently means."""
    if prefixed := re.fullmatch(r"(?i)listeners?\.names?\.(.+)", name):
        words = prefixed[1].split(".")  # LISTENER.[MECHANISM.]SETTING
        for start in (1, 2):
            meant = _meant_protection(".".join(words[start:]))
            if meant is not None and is_security_setting(meant):
                return LISTENER_PREFIX + ".".join([*words[:start], meant])
        return None
    dotted = re.sub(r"[_-]", ".", name.lower())
    dotted = re.sub(_OTHER_TIME_UNIT, ".hours", dotted)
    for paraphrase, setting in _PARAPHRASES.items():
        if re.fullmatch(paraphrase, dotted):
            return setting
    if dotted in BROKER_SETTINGS:
        meant = dotted
    else:
        meant = OTTLA_PREFIX + dotted if OTTLA_PREFIX + dotted in OTTLA_SETTINGS else near_miss(dotted)
    return meant if meant is not None and _protects(meant) else None


def _protects(setting: str) -> bool:
    return is_security_setting(setting) or re.fullmatch(f"{_PROTECT_RECORDS}|{_PROTECT_ACCESS}", setting) is not None


def _may_be_for_application(name: str, meant: str) -> bool:
    """A host's clients have variables too, such as KAFKA_RETENTION_MS for their topics, or KAFKA_SSL_TRUSTSTORE."""
    is_also_for_clients = is_security_setting(meant) and meant != "ssl.client.auth"
    return is_also_for_clients or name.startswith(("retention.", "cleanup.", "flush.", "required."))
