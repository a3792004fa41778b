"""What Bitnami's image does beyond turning `KAFKA_CFG_*` into settings: it creates users and finds certificates.

Its variables give only defaults, so an explicit setting wins. Unlike that image, Ottla has no default password.
"""

import os
import re
from collections.abc import Mapping, Sequence
from typing import Final

from ottla.cli.serve.settings.decision import Decision
from ottla.common.config.broker_config import BrokerConfig
from ottla.common.config.environment import BITNAMI_PREFIX, bitnami_properties
from ottla.common.config.initial_users import INITIAL_USERS
from ottla.common.config.listeners import Listener
from ottla.common.config.unexpanded import check_expanded
from ottla.common.config.values import ConfigError

MOUNTED_DIRECTORY: Final = "/bitnami/kafka/config"
OWN_DIRECTORY: Final = "/opt/bitnami/kafka/config"
"""Bitnami's image copies the mounted files here. Users also mount files here themselves."""

_AUTHORIZER_VARIABLE: Final = "KAFKA_CFG_AUTHORIZER_CLASS_NAME"
_MECHANISMS: Final = "sasl.enabled.mechanisms"
_DEFAULT_MECHANISMS: Final = "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"
_KEY_SETTINGS: Final = ("ssl.keystore.location", "ssl.keystore.key", "ssl.key.location")
_TRUST_SETTINGS: Final = ("ssl.truststore.location", "ssl.truststore.certificates")
_OWN_VARIABLES: Final = (
    *(BITNAMI_PREFIX, "ALLOW_PLAINTEXT_LISTENER", "KAFKA_ENABLE_KRAFT", "KAFKA_KRAFT_CLUSTER_ID", "KAFKA_TLS_"),
    *("KAFKA_CLIENT_USER", "KAFKA_CLIENT_PASSWORD", "KAFKA_CERTIFICATE_PASSWORD"),
)


def mounted_path(decision: Decision, name: str = "server.properties") -> str:
    """Return the path at which Bitnami's image looks for a mounted file."""
    return os.path.join(decision.variables.get("KAFKA_MOUNTED_CONF_DIR") or MOUNTED_DIRECTORY, name)


def is_for_bitnami(decision: Decision) -> bool:
    """Whether a container has a variable or a file that only Bitnami's image reads."""
    has_variable = any(name.startswith(_OWN_VARIABLES) for name in decision.variables)
    return has_variable or decision.files.exists(mounted_path(decision))


def variable_properties(others: Mapping[str, str], decision: Decision) -> dict[str, str]:
    """Return the settings of the variables, unless they lead away from the data. `others` has all other settings."""
    properties, own, files = bitnami_properties(decision.variables), decision.options.container, decision.files
    if own is not None and "log.dir" in properties and not files.is_formatted(properties["log.dir"]):
        del properties["log.dir"]
        decision.warn("KAFKA_CFG_LOG_DIR is ignored, as in Bitnami's image; to move the data, set KAFKA_CFG_LOG_DIRS")
    # Early releases did not read these variables, so a broker's data may be elsewhere, or have another node id.
    directory = others.get("log.dirs") or others.get("log.dir") or own or BrokerConfig.from_properties({}).log_dirs[0]
    moves = [name for name in ("log.dirs", "log.dir") if name in properties and "log.dirs" not in others]
    if not properties or not files.is_formatted(directory) or any(files.is_formatted(properties[one]) for one in moves):
        return properties
    node_id = files.stored_node_id(directory)
    if node_id == others.get("node.id", others.get("broker.id", "1")).strip():
        other_ids = [name for name in ("node.id", "broker.id") if properties.get(name, node_id).strip() != node_id]
        for name in moves + other_ids:
            del properties[name]
            variable = BITNAMI_PREFIX + name.upper().replace(".", "_")
            decision.warn(f"{variable} is ignored: {directory} holds the data of node {node_id}")
    return properties


def drop_unenforced_restrictions(properties: dict[str, str], decision: Decision) -> None:
    """Let an empty variable for the authorizer answer the refusal of `super.users` without one.

    The variable does not become an empty setting, because Compose also passes one for a `${NAME}` that is unset.
    Such a setting would override another source's authorizer, and would let the broker ignore its stored ACLs.
    """
    is_empty = not decision.variables.get(_AUTHORIZER_VARIABLE, "unset").strip()
    if is_empty and "authorizer.class.name" not in properties:
        for name in ("super.users", "allow.everyone.if.no.acl.found"):
            if properties.pop(name, ""):
                decision.warn(f"{name} has no effect: {_AUTHORIZER_VARIABLE} is empty, so everyone may do everything")


def protection_properties(configured: Mapping[str, str], decision: Decision) -> dict[str, str]:
    """Return the settings that complete the `configured` ones for TLS and logins. Raises `ConfigError`."""
    listeners = BrokerConfig.examine(configured)[0].listeners if is_for_bitnami(decision) else ()
    if not listeners or (decision.has_own_listeners and not any(listener.is_secured for listener in listeners)):
        return {}
    has_tls = any(listener.uses_tls for listener in listeners)
    properties = {**(_tls_defaults(configured, listeners, decision) if has_tls else {}), **configured}
    users = _read_users(decision)
    logins = [listener for listener in listeners if listener.uses_sasl]
    if users and not logins:
        raise ConfigError(
            "KAFKA_CLIENT_USERS asks for logins, but every listener lets clients in without one; "
            "give a listener the protocol SASL_SSL or SASL_PLAINTEXT, or remove the users and their passwords"
        )
    if logins and (jaas_file := _find_file("kafka_jaas.conf", decision)):
        properties.setdefault("ottla.jaas.file", jaas_file)
    if any(_own_key(listener, _MECHANISMS) not in properties for listener in logins):
        properties.setdefault(_MECHANISMS, _DEFAULT_MECHANISMS)
    return properties | _user_properties(users, properties, logins) if users else properties


def _read_users(decision: Decision) -> dict[str, str]:
    """Return the passwords by user. Early releases of the image had the variables in the singular."""
    names, passwords = (
        re.findall(r"[^,;\s]+", _read_variable(f"{name}S", decision).strip() or _read_variable(name, decision))
        for name in ("KAFKA_CLIENT_USER", "KAFKA_CLIENT_PASSWORD")
    )
    if passwords and not names:
        names = ["user"]
    if len(names) != len(passwords):
        raise ConfigError(
            f"KAFKA_CLIENT_PASSWORDS has {len(passwords)} passwords, but KAFKA_CLIENT_USERS has {len(names)} users; "
            "give each user one password, without a comma, a semicolon or a space"
        )
    for name, password in zip(names, passwords, strict=True):
        check_expanded(f"KAFKA_CLIENT_PASSWORDS: the password of {name}", password)
        if '"' in name + password:
            raise ConfigError("KAFKA_CLIENT_USERS and KAFKA_CLIENT_PASSWORDS must not contain a double quote")
    return dict(zip(names, passwords, strict=True))


def _user_properties(
    users: Mapping[str, str], configured: Mapping[str, str], logins: Sequence[Listener]
) -> dict[str, str]:
    """PLAIN gets the users unless it has a JAAS entry, and SCRAM gets them as initial users."""
    properties = {}
    enabled: set[str] = set()
    for listener in logins:
        text = configured.get(_own_key(listener, _MECHANISMS)) or configured.get(_MECHANISMS, "")
        mechanisms = text.replace(",", " ").split()
        enabled.update(mechanisms)
        jaas_key = _own_key(listener, "plain.sasl.jaas.config")
        if "PLAIN" in mechanisms and not {jaas_key, "ottla.jaas.file"} & configured.keys():
            properties[jaas_key] = _plain_entry(users)
    entries = [
        f'{mechanism}=[name="{name}",password="{password}"]'
        for mechanism in sorted(enabled)
        if mechanism.startswith("SCRAM-")
        for name, password in users.items()
    ]
    if entries:
        properties[INITIAL_USERS] = ",".join(filter(None, [*entries, configured.get(INITIAL_USERS)]))
    return properties


def _plain_entry(users: Mapping[str, str]) -> str:
    options = " ".join(f'"user_{name}"="{password}"' for name, password in users.items()).replace("\\", "\\\\")
    return f"org.apache.kafka.common.security.plain.PlainLoginModule required {options};"


def _tls_defaults(configured: Mapping[str, str], listeners: Sequence[Listener], decision: Decision) -> dict[str, str]:
    properties: dict[str, str] = {}
    is_pem = _read_variable("KAFKA_TLS_TYPE", decision).upper() == "PEM"
    if not any(key.endswith(_KEY_SETTINGS) for key in configured):
        names = {"ssl.keystore.location": "kafka.keystore.jks"}
        if is_pem:
            names = {"ssl.key.location": "kafka.keystore.key", "ssl.certificate.location": "kafka.keystore.pem"}
        properties |= {key: path for key, name in names.items() if (path := _find_file(f"certs/{name}", decision))}
    # A single KAFKA_CFG_ variable may have strayed into a file for another image, whose clients have no certificates.
    has_bitnamis_listeners = bool(properties or decision.variables.get("KAFKA_CFG_LISTENERS"))
    has_file = decision.files.exists(mounted_path(decision))  # Bitnami's image adds no default to it
    is_undecided = any(
        listener.security_protocol == "SSL" and _own_key(listener, "ssl.client.auth") not in configured
        for listener in listeners
    )
    if has_bitnamis_listeners and is_undecided and not has_file:
        properties["ssl.client.auth"] = "required"

    merged = {**properties, **configured}
    checks_clients = any(key.endswith("ssl.client.auth") and merged[key].strip() != "none" for key in merged)
    if checks_clients and not any(key.endswith(_TRUST_SETTINGS) for key in configured):
        usual = _find_file(f"certs/kafka.truststore.{'pem' if is_pem else 'jks'}", decision)
        if path := decision.variables.get("KAFKA_TLS_TRUSTSTORE_FILE") or usual:
            properties["ssl.truststore.location"] = path
    if password := _read_variable("KAFKA_CERTIFICATE_PASSWORD", decision):
        secrets = ["key", "keystore", "truststore"] if checks_clients else ["key", "keystore"]
        properties |= {f"ssl.{secret}.password": password for secret in secrets}
    return properties


def _own_key(listener: Listener, name: str) -> str:
    return f"listener.name.{listener.name.lower()}.{name}"


def _find_file(name: str, decision: Decision) -> str | None:
    return next(filter(decision.files.exists, (mounted_path(decision, name), f"{OWN_DIRECTORY}/{name}")), None)


def _read_variable(variable: str, decision: Decision) -> str:
    """`NAME_FILE` names a file with the value of `NAME`, such as a secret of Compose."""
    if path := decision.variables.get(f"{variable}_FILE"):
        return decision.files.read_line(f"{variable}_FILE", path)
    return decision.variables.get(variable, "")
