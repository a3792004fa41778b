"""Broker settings from environment variables, as the apache/kafka and Bitnami images name them."""

import re
from collections.abc import Iterator, Mapping
from typing import Final

from ottla.config.effects import OTTLA_PREFIX, is_known_setting, near_miss, similar_setting

APACHE_PREFIX: Final = "KAFKA_"
BITNAMI_PREFIX: Final = "KAFKA_CFG_"
JAAS_OPTION: Final = "-Djava.security.auth.login.config="
ADDRESS_VARIABLES: Final = r"KAFKA_(CFG_)?(ADVERTISED_HOST_NAME|ADVERTISED_PORT|PORT)"
"""They gave a broker's address before Kafka had listeners."""

_MARKS: Final = {"_": ".", "__": "_", "___": "-"}
_SECURITY_WORDS: Final = (
    r"SSL|TLS|SASL|SCRAM|JAAS|SECUR|AUTH|_ACL|USER|PASSWORD|SECRET|TOKEN|CERT|STORE|LISTENER|PRINCIPAL|ALLOW"
)
_CONTAINER_ONLY: Final = (
    r"KAFKA_SSL_((KEY|TRUST)STORE_(FILENAME|CREDENTIALS)|KEY_CREDENTIALS)"
    r"|KAFKA_(CLIENT_(USER|PASSWORD)S?|CERTIFICATE_PASSWORD|TLS_TYPE)(_FILE)?"
    r"|KAFKA_(TLS_TRUSTSTORE_FILE|MOUNTED_CONF_DIR)"
)
"""Variables that `container.py` and `bitnami.py` read."""
_KUBERNETES_LINK: Final = r"\w+_(SERVICE_(HOST|PORT(_\w+)?)|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)"
"""Kubernetes injects these for every service of the namespace, and `NAME_PORT=tcp://...`."""
_NOT_SETTINGS: Final = (
    r"KAFKA_((\w+_)?OPTS|(JMX|LOG4J|TOOLS_LOG4J)_\w+|HOME|VERSION|DEBUG|ENABLE_KRAFT|CREATE_TOPICS(_SEPARATOR)?)"
)
"""Variables of the JVM and of the images' scripts, and those that are read elsewhere."""
_EVIDENT_SIMILARITY: Final = 0.8
_NO_SETTING: Final = "names no setting and has no effect"
_ADVERTISE: Final = "set KAFKA_ADVERTISED_LISTENERS"
_REMEDIES: Final = {
    "ADVERTISED_HOST_NAME": _ADVERTISE,
    "ADVERTISED_PORT": _ADVERTISE,
    "KRAFT_CLUSTER_ID": "set CLUSTER_ID",
}
"""For variables on which Kafka's images act, by their name without a prefix."""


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
    return properties | {name: environment[variable] for variable in environment if (name := _apache_name(variable))}


def bitnami_properties(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the non-empty `KAFKA_TLS_[LISTENER_]CLIENT_AUTH` and `KAFKA_CFG_*` variables. The latter win."""
    ordered = sorted(environment.items(), key=lambda item: item[0].startswith(BITNAMI_PREFIX))
    return {name: text for variable, text in ordered if text and (name := _bitnami_name(variable))}


def setting_of(variable: str) -> str | None:
    """Return the setting that a variable gives, in either spelling."""
    return _apache_name(variable) or _bitnami_name(variable)


def forbids_plaintext(environment: Mapping[str, str]) -> bool:
    return environment.get("ALLOW_PLAINTEXT_LISTENER", "").strip().lower() in ("no", "false", "0")


def environment_topics(environment: Mapping[str, str]) -> str:
    """Return wurstmeister's `KAFKA_CREATE_TOPICS` in the syntax of `ottla.topics`.

    Commas or whitespace separate the topics, as do the characters in `KAFKA_CREATE_TOPICS_SEPARATOR`.
    """
    text = environment.get("KAFKA_CREATE_TOPICS", "")
    if not text:
        return ""
    # Each character separates, as in a shell's IFS. The image's manual spells a newline $'\n'.
    for separator in environment.get("KAFKA_CREATE_TOPICS_SEPARATOR", "").replace("\\n", "\n").replace(",", ""):
        text = text.replace(separator, "\n")
    # The image passes entries through a shell, which removes quotes and lets users append options of kafka-topics.sh.
    return re.sub(r"[ \t]+--config[= ]+", ":", text.replace('"', "").replace("'", ""))


def environment_warnings(environment: Mapping[str, str], *, is_container: bool) -> Iterator[str]:
    """Name the unused variables that were evidently meant for the broker. Values are never shown.

    In a container, a variable gets a warning only if there is something to do. `needless_variables` has the others.
    """
    if not is_container and forbids_plaintext(environment):
        yield "ALLOW_PLAINTEXT_LISTENER has no effect; the setting listeners decides"
    for variable, text in environment.items():
        if variable != "KAFKA_OPTS" and JAAS_OPTION in text:
            yield f"the JAAS file in {variable} is not read; use KAFKA_OPTS or ottla.jaas.file"
        if not text or _is_from_kubernetes(variable, text):
            continue
        if not variable.startswith(APACHE_PREFIX):
            for meant in _meant_variables(variable, is_container=is_container):
                yield f"the variable {variable} is not read as a setting; did you mean {meant}?"
            continue
        if (name := _bitnami_name(variable)) and bitnami_properties(environment)[name] != text:
            yield f"{variable} has no effect, because another variable sets {name}"
        for option in re.findall(r"-D((?:javax\.net\.ssl|jdk\.tls|com\.sun\.net\.ssl)\.[\w.]+)", text):
            yield f"{option} in {variable} has no effect; use the ssl.* settings"
        if not is_container:
            yield from _unused_outside_container(variable)
        elif _is_unread(variable) and (advice := _advice_in_container(variable, environment)):
            yield advice


def needless_variables(environment: Mapping[str, str]) -> list[str]:
    """Return a container's `KAFKA_*` variables that name no setting, and that need no action."""
    return [
        variable
        for variable, text in environment.items()
        if text
        and variable.startswith(APACHE_PREFIX)
        and not _is_from_kubernetes(variable, text)
        and _is_unread(variable)
        and _advice_in_container(variable, environment) is None
    ]


def _is_from_kubernetes(variable: str, text: str) -> bool:
    if variable.endswith("_PORT") and text.startswith(("tcp://", "udp://", "sctp://")):
        return True
    return re.fullmatch(_KUBERNETES_LINK, variable) is not None


def unread_names(environment: Mapping[str, str]) -> Iterator[tuple[str, str]]:
    """Yield each `KAFKA_*` variable that names no setting, with the name that it spells."""
    for variable, text in environment.items():
        is_for_kafka = text and variable.startswith(APACHE_PREFIX) and not _is_from_kubernetes(variable, text)
        if is_for_kafka and _is_unread(variable) and _without_prefix(variable) not in _REMEDIES:
            yield variable, _dotted(variable).removeprefix("cfg.")


def misnamed_settings(environment: Mapping[str, str], *, is_container: bool) -> Iterator[tuple[str, str, str]]:
    """Yield each variable that has the name of a setting but is not read, that setting, and its right variable."""
    for variable, text in environment.items():
        if text and not variable.startswith(APACHE_PREFIX):
            for meant in _meant_variables(variable, is_container=is_container):
                yield variable, _dotted(meant), meant


def _meant_variables(variable: str, *, is_container: bool) -> Iterator[str]:
    """Recognize a setting that is written with dots, in lower case, with our prefix or, in the image, without any."""
    spelled = variable.upper().replace(".", "_")
    lacks_prefix = is_container and variable != "LOG_DIR"  # that is where Kafka's scripts write their logs
    if lacks_prefix or "." in variable or spelled.startswith(("OTTLA_", APACHE_PREFIX)):
        candidates = {spelled, APACHE_PREFIX + spelled, APACHE_PREFIX + spelled.removeprefix("OTTLA_")}
        yield from filter(_apache_name, candidates)


def _is_unread(variable: str) -> bool:
    return not (
        setting_of(variable) or re.fullmatch(_NOT_SETTINGS, variable) or re.fullmatch(_CONTAINER_ONLY, variable)
    )


def _advice(variable: str) -> str | None:
    """Return the warning for an unread variable that has a replacement, or was evidently meant as a setting."""
    if remedy := _REMEDIES.get(_without_prefix(variable)):
        return f"{variable} has no effect; {remedy}"
    name = _dotted(variable).removeprefix("cfg.")
    if meant := near_miss(name):
        return f"{variable} {_NO_SETTING}; did you mean {meant}?"
    return f"{variable} {_NO_SETTING}" if name.startswith(OTTLA_PREFIX) else None


def _advice_in_container(variable: str, environment: Mapping[str, str]) -> str | None:
    if re.fullmatch(ADDRESS_VARIABLES, variable) and either_spelling(environment, "ADVERTISED_LISTENERS"):
        return None  # Kafka ignores it too
    if _without_prefix(variable) == "KRAFT_CLUSTER_ID":
        return None  # Bitnami's image demands an id, whereas Ottla makes one up
    return _advice(variable)


def _unused_outside_container(variable: str) -> Iterator[str]:
    """Applications have such variables too, for example KAFKA_BROKER, so only those for a broker are named."""
    if re.fullmatch(_CONTAINER_ONLY, variable):
        yield f"{variable} has no effect without --container"
    elif _is_unread(variable) and _without_prefix(variable) != "ZOOKEEPER_CONNECT":  # it has a warning of its own
        is_for_broker = variable.startswith(BITNAMI_PREFIX) or re.search(_SECURITY_WORDS, variable)
        name, advice = _dotted(variable), _advice(variable)
        # KAFKA_TOPIC_RETENTION_HOURS is too far from any setting for a suggestion, but was surely meant as one.
        if is_for_broker or ("." in name and (advice or similar_setting(name, _EVIDENT_SIMILARITY))):
            yield advice or f"{variable} {_NO_SETTING}"


def _without_prefix(variable: str) -> str:
    return variable.removeprefix(BITNAMI_PREFIX).removeprefix(APACHE_PREFIX)


def _dotted(variable: str) -> str:
    return re.sub("_{1,3}", lambda found: _MARKS[found[0]], variable.removeprefix(APACHE_PREFIX).lower())


def _apache_name(variable: str) -> str | None:
    return name if variable.startswith(APACHE_PREFIX) and is_known_setting(name := _dotted(variable)) else None


def _bitnami_name(variable: str) -> str | None:
    if variable.startswith("KAFKA_TLS_") and (found := re.fullmatch(r"KAFKA_TLS_(?:(\w+)_)?CLIENT_AUTH", variable)):
        return f"listener.name.{found[1].lower()}.ssl.client.auth" if found[1] else "ssl.client.auth"
    if not variable.startswith(BITNAMI_PREFIX):
        return None
    name = _dotted(variable).removeprefix("cfg.").replace(".scram.sha.", ".scram-sha-")
    # Bitnami keeps the underscore in these listener names.
    with_underscore = re.sub(r"\.sasl\.(ssl|plaintext)\.", r".sasl_\1.", name, count=1)
    return next(filter(is_known_setting, (with_underscore, name)), None)
