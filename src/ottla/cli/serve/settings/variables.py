"""Judge each variable that gives no setting, or that asks for a protection in vain. Values are never shown."""

import re
from typing import Final

from ottla.cli.serve.settings import protection
from ottla.cli.serve.settings.decision import Decision
from ottla.cli.serve.settings.images import address_properties
from ottla.common.config import environment
from ottla.common.config.broker_settings import is_security_setting
from ottla.common.config.effects import OTTLA_PREFIX, near_miss, similar_setting
from ottla.common.config.environment import APACHE_PREFIX, BITNAMI_PREFIX, apache_name, bitnami_name, spelled_name

_SECURITY_WORDS: Final = (
    r"SSL|TLS|SASL|SCRAM|JAAS|SECUR|AUTH|_ACL|USER|PASSWORD|SECRET|TOKEN|CERT|STORE|LISTENER|PRINCIPAL|ALLOW"
)
_CONTAINER_ONLY: Final = (
    r"KAFKA_SSL_((KEY|TRUST)STORE_(FILENAME|CREDENTIALS)|KEY_CREDENTIALS)"
    r"|KAFKA_(CLIENT_(USER|PASSWORD)S?|CERTIFICATE_PASSWORD|TLS_TYPE)(_FILE)?"
    r"|KAFKA_(TLS_TRUSTSTORE_FILE|MOUNTED_CONF_DIR)"
)
"""Variables that `images.py` and `bitnami.py` read."""
_KUBERNETES_LINK: Final = (
    r"\w+_(SERVICE_(HOST|PORT(_\w+)?)|PORT_\d+_(TCP|UDP|SCTP)(_(PROTO|PORT|ADDR))?)=|\w+_PORT=(tcp|udp|sctp)://"
)
"""Kubernetes injects these for every service of the namespace."""
_NOT_SETTINGS: Final = (
    r"KAFKA_((\w+_)?OPTS|(JMX|LOG4J|TOOLS_LOG4J)_\w+|HOME|VERSION|DEBUG|ENABLE_KRAFT|CREATE_TOPICS(_SEPARATOR)?)"
)
"""Variables of the JVM and of the images' scripts, and those that are read elsewhere."""
_EVIDENT_SIMILARITY: Final = 0.8


def review_variables(decision: Decision) -> None:
    """In a container, the variables that need no action share one line, so that they bury no other warning."""
    config, variables, is_container = decision.config, decision.variables, decision.is_container
    # Invalid listeners have a refusal of their own.
    demands_protection = is_container and not decision.has_own_listeners and config.listeners
    if variables.get("ALLOW_PLAINTEXT_LISTENER", "").strip().lower() in ("no", "false", "0"):
        if not is_container:
            decision.warn("ALLOW_PLAINTEXT_LISTENER has no effect; the setting listeners decides")
        elif demands_protection and not any(listener.is_secured for listener in config.listeners):
            decision.refuse(f"ALLOW_PLAINTEXT_LISTENER forbids these listeners; {protection.REMEDIES[protection.TLS]}")
    for variable, text in variables.items():
        if variable != "KAFKA_OPTS" and environment.JAAS_OPTION in text:
            decision.warn(f"the JAAS file in {variable} is not read; use KAFKA_OPTS or ottla.jaas.file")
        if not text or re.match(_KUBERNETES_LINK, f"{variable}={text}"):
            continue
        if not variable.startswith(APACHE_PREFIX):
            _review_misnamed(variable, text, decision)
            continue
        for option in re.findall(r"-D((?:javax\.net\.ssl|jdk\.tls|com\.sun\.net\.ssl)\.[\w.]+)", text):
            decision.warn(f"{option} in {variable} has no effect; use the ssl.* settings")
        if demands_protection and (problem := protection.find_missing_protection(variable, text, config)):
            decision.refuse(problem)
        elif setting := bitnami_name(variable):
            if environment.bitnami_properties(variables).get(setting, text) != text:
                decision.warn(f"{variable} has no effect, because another variable sets {setting}")
        elif re.fullmatch(_CONTAINER_ONLY, variable):
            if not is_container:
                decision.warn(f"{variable} has no effect without --container")
        elif not apache_name(variable) and not re.fullmatch(_NOT_SETTINGS, variable):
            _review_unread(variable, text, decision)


def _review_misnamed(variable: str, text: str, decision: Decision) -> None:
    """Recognize a setting that is written with dots, in lower case, with our prefix or, in the image, without any."""
    spelled = variable.upper().replace(".", "_")
    lacks_prefix = decision.is_container and variable != "LOG_DIR"  # that is where Kafka's scripts write their logs
    if not (lacks_prefix or "." in variable or spelled.startswith(("OTTLA_", APACHE_PREFIX))):
        return
    for right_variable in {spelled, APACHE_PREFIX + spelled, APACHE_PREFIX + spelled.removeprefix("OTTLA_")}:
        if setting := apache_name(right_variable):
            # A variable such as SSL_KEY_PASSWORD may be what a placeholder in that very setting refers to.
            is_set = any(key.endswith(setting) for key in decision.config.raw)
            is_harmless = is_set or not protection.protects(setting)
            if not is_harmless and not protection.changes_nothing(setting, text, setting, decision.config):
                decision.refuse(protection.describe_mistake(f"the variable {variable}", right_variable))
            else:
                decision.warn(f"the variable {variable} is not read as a setting; did you mean {right_variable}?")


def _review_unread(variable: str, text: str, decision: Decision) -> None:
    """Kafka's images act on a few variables that are no settings. Any other may be a misspelled setting."""
    config, is_container, name = decision.config, decision.is_container, spelled_name(variable)
    is_address = name in ("advertised.host.name", "advertised.port", "port")
    address = address_properties(decision.variables) if is_container and is_address else None
    if (address and address.items() <= config.raw.items()) or (name == "zookeeper.connect" and not is_container):
        return  # the address is in use, and a host has a warning of its own about ZooKeeper
    has_newer_address = is_container and environment.either_spelling(decision.variables, "ADVERTISED_LISTENERS")
    if is_address and name != "port" and not has_newer_address:
        decision.warn(f"{variable} has no effect; set KAFKA_ADVERTISED_LISTENERS")
    elif name == "kraft.cluster.id" and not is_container:
        decision.warn(f"{variable} has no effect; set CLUSTER_ID")
    elif name == "zookeeper.connect" and not config.is_clustered:
        # Only the user knows whether the file has further brokers, which ZooKeeper would have joined into a cluster.
        config.warn_of_ignored([f"{variable} (this broker runs on its own)"])
    elif is_container and (is_address or name == "kraft.cluster.id"):
        config.warn_of_ignored([variable])  # Bitnami's image demands an id, whereas Ottla makes one up
    else:
        _review_spelling(variable, name, text, decision)


def _review_spelling(variable: str, name: str, text: str, decision: Decision) -> None:
    """A host's applications have such variables too, for example KAFKA_BROKER, so those get no warning."""
    guard = protection.meant_protection(name)
    if guard and not decision.is_container and _may_be_for_application(name, guard):
        guard = None
    meant = guard or near_miss(name)
    is_meant_as_setting = meant or name.startswith(OTTLA_PREFIX)
    is_for_broker = guard or variable.startswith(BITNAMI_PREFIX) or re.search(_SECURITY_WORDS, variable)
    # KAFKA_TOPIC_RETENTION_HOURS is too far from any setting for a suggestion, but was surely meant as one.
    resembles_setting = "." in name and (is_meant_as_setting or similar_setting(name, _EVIDENT_SIMILARITY))
    if guard and not protection.changes_nothing(name, text, guard, decision.config):
        decision.refuse(protection.describe_mistake(variable, guard))
    elif decision.is_container and not is_meant_as_setting:
        decision.config.warn_of_ignored([variable])
    elif decision.is_container or is_for_broker or resembles_setting:
        decision.warn(f"{variable} names no setting and has no effect" + (f"; did you mean {meant}?" if meant else ""))


def _may_be_for_application(name: str, meant: str) -> bool:
    """A host's clients have variables such as KAFKA_RETENTION_MS for their topics, or KAFKA_SSL_TRUSTSTORE."""
    is_also_for_clients = is_security_setting(meant) and meant != "ssl.client.auth"
    return is_also_for_clients or name.startswith(("retention.", "cleanup.", "flush.", "required."))
