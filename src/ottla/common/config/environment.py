"""Broker settings from environment variables, as the apache/kafka and Bitnami images name them."""

import re
from collections.abc import Mapping
from typing import Final

from ottla.common.config.effects import is_known_setting

APACHE_PREFIX: Final = "KAFKA_"
BITNAMI_PREFIX: Final = "KAFKA_CFG_"
JAAS_OPTION: Final = "-Djava.security.auth.login.config="

_MARKS: Final = {"_": ".", "__": "_", "___": "-"}


def either_spelling(environment: Mapping[str, str], name: str) -> str:
    """Return the value of `KAFKA_name` or `KAFKA_CFG_name`, or an empty string."""
    return environment.get(APACHE_PREFIX + name, "").strip() or environment.get(BITNAMI_PREFIX + name, "").strip()


def environment_properties(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the settings in both spellings. Apache's takes precedence."""
    return bitnami_properties(environment) | apache_properties(environment)


def apache_properties(environment: Mapping[str, str]) -> dict[str, str]:
    """`KAFKA_LOG_RETENTION_MS` is `log.retention.ms`; `__` is an underscore and `___` a dash.

    The JAAS file in `KAFKA_OPTS` is `ottla.jaas.file`.
    """
    properties = {}
    for option in environment.get("KAFKA_OPTS", "").replace('"', "").replace("'", "").split():
        if option.startswith(JAAS_OPTION):
            properties["ottla.jaas.file"] = option.removeprefix(JAAS_OPTION).lstrip("=").removeprefix("file:")
    return properties | {name: environment[variable] for variable in environment if (name := apache_name(variable))}


def bitnami_properties(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the non-empty `KAFKA_TLS_[LISTENER_]CLIENT_AUTH` and `KAFKA_CFG_*` variables. The latter win."""
    ordered = sorted(environment.items(), key=lambda item: item[0].startswith(BITNAMI_PREFIX))
    return {name: text for variable, text in ordered if text.strip() and (name := bitnami_name(variable))}


def environment_topics(environment: Mapping[str, str]) -> str:
    """Return wurstmeister's `KAFKA_CREATE_TOPICS` in the syntax of `ottla.topics`.

    Commas or whitespace separate the topics, as do the characters in `KAFKA_CREATE_TOPICS_SEPARATOR`.
    """
    text = environment.get("KAFKA_CREATE_TOPICS", "")
    # Each character separates, as in a shell's IFS. The image's manual spells a newline $'\n'.
    for separator in environment.get("KAFKA_CREATE_TOPICS_SEPARATOR", "").replace("\\n", "\n").replace(",", ""):
        text = text.replace(separator, "\n")
    # The image passes entries through a shell, which removes quotes and lets users append options of kafka-topics.sh.
    return re.sub(r"[ \t]+--config[= ]+", ":", text.replace('"', "").replace("'", ""))


def spelled_name(variable: str) -> str:
    """Return the name that a variable spells in either form, even if no setting has that name."""
    words = variable.removeprefix(BITNAMI_PREFIX).removeprefix(APACHE_PREFIX).lower()
    return re.sub("_{1,3}", lambda found: _MARKS[found[0]], words)


def apache_name(variable: str) -> str | None:
    is_apaches = variable.startswith(APACHE_PREFIX) and not variable.startswith(BITNAMI_PREFIX)
    return name if is_apaches and is_known_setting(name := spelled_name(variable)) else None


def bitnami_name(variable: str) -> str | None:
    if variable.startswith("KAFKA_TLS_") and (found := re.fullmatch(r"KAFKA_TLS_(?:(\w+)_)?CLIENT_AUTH", variable)):
        return f"listener.name.{found[1].lower()}.ssl.client.auth" if found[1] else "ssl.client.auth"
    if not variable.startswith(BITNAMI_PREFIX):
        return None
    name = spelled_name(variable).replace(".scram.sha.", ".scram-sha-")
    # Bitnami keeps the underscore in these listener names.
    with_underscore = re.sub(r"\.sasl\.(ssl|plaintext)\.", r".sasl_\1.", name, count=1)
    return next(filter(is_known_setting, (with_underscore, name)), None)
