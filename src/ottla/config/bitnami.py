"""What Bitnami's image does beyond turning `KAFKA_CFG_*` into settings: it creates users and finds certificates.

Its variables give only defaults, so an explicit setting wins. Unlike that image, Ottla has no default password.
"""

import os
import re
from collections.abc import Mapping, Sequence
from typing import Final

from ottla.config.environment import BITNAMI_PREFIX
from ottla.config.files import read_text
from ottla.config.initial_users import INITIAL_USERS
from ottla.config.listeners import Listener
from ottla.config.unexpanded import check_expanded
from ottla.config.values import ConfigError

MOUNTED_DIRECTORY: Final = "/bitnami/kafka/config"
OWN_DIRECTORY: Final = "/opt/bitnami/kafka/config"
"""Bitnami's image copies the mounted files here. Users also mount files here themselves."""

_MECHANISMS: Final = "sasl.enabled.mechanisms"
_DEFAULT_MECHANISMS: Final = "PLAIN,SCRAM-SHA-256,SCRAM-SHA-512"
_KEY_SETTINGS: Final = ("ssl.keystore.location", "ssl.keystore.key", "ssl.key.location")
_TRUST_SETTINGS: Final = ("ssl.truststore.location", "ssl.truststore.certificates")
_OWN_VARIABLES: Final = (
    *(BITNAMI_PREFIX, "ALLOW_PLAINTEXT_LISTENER", "KAFKA_ENABLE_KRAFT", "KAFKA_KRAFT_CLUSTER_ID", "KAFKA_TLS_"),
    *("KAFKA_CLIENT_USER", "KAFKA_CLIENT_PASSWORD", "KAFKA_CERTIFICATE_PASSWORD"),
)


def mounted_properties(environment: Mapping[str, str]) -> str:
    """Return the path at which Bitnami's image looks for a properties file."""
    return os.path.join(_mounted_directory(environment), "server.properties")


def is_for_bitnami(environment: Mapping[str, str]) -> bool:
    """Whether a container has a variable or a file that only Bitnami's image reads."""
    has_variable = any(name.startswith(_OWN_VARIABLES) for name in environment)
    return has_variable or os.path.lexists(mounted_properties(environment))


def protection_properties(
    configured: Mapping[str, str], listeners: Sequence[Listener], environment: Mapping[str, str]
) -> dict[str, str]:
    """Return the settings that complete the `configured` ones for TLS and logins. Raises `ConfigError`."""
    properties = dict(configured)
    if any(listener.uses_tls for listener in listeners):
        properties = _tls_defaults(configured, listeners, environment) | properties
    users = _read_users(environment)
    logins = [listener for listener in listeners if listener.uses_sasl]
    if users and not logins:
        raise ConfigError(
            "KAFKA_CLIENT_USERS asks for logins, but every listener lets clients in without one; "
            "give a listener the protocol SASL_SSL or SASL_PLAINTEXT, or remove the users and their passwords"
        )
    if logins and (jaas_file := _find_file("kafka_jaas.conf", environment)):
        properties.setdefault("ottla.jaas.file", jaas_file)
    if any(_own_key(listener, _MECHANISMS) not in properties for listener in logins):
        properties.setdefault(_MECHANISMS, _DEFAULT_MECHANISMS)
    if users:
        properties |= _user_properties(users, properties, logins)
    return properties


def _read_users(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the passwords by user. Early releases of the image had the variables in the singular."""
    names = _read_list("KAFKA_CLIENT_USERS", environment) or _read_list("KAFKA_CLIENT_USER", environment)
    passwords = _read_list("KAFKA_CLIENT_PASSWORDS", environment) or _read_list("KAFKA_CLIENT_PASSWORD", environment)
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


def _tls_defaults(
    configured: Mapping[str, str], listeners: Sequence[Listener], environment: Mapping[str, str]
) -> dict[str, str]:
    properties: dict[str, str] = {}
    is_pem = _read_variable("KAFKA_TLS_TYPE", environment).upper() == "PEM"
    if not any(key.endswith(_KEY_SETTINGS) for key in configured):
        files = {"ssl.keystore.location": "kafka.keystore.jks"}
        if is_pem:
            files = {"ssl.key.location": "kafka.keystore.key", "ssl.certificate.location": "kafka.keystore.pem"}
        properties |= {key: path for key, name in files.items() if (path := _find_file(f"certs/{name}", environment))}
    # A single KAFKA_CFG_ variable may have strayed into a file for another image, whose clients have no certificates.
    has_bitnamis_listeners = bool(properties or environment.get("KAFKA_CFG_LISTENERS"))
    has_file = os.path.lexists(mounted_properties(environment))  # Bitnami's image adds no default to it
    is_undecided = any(
        listener.security_protocol == "SSL" and _own_key(listener, "ssl.client.auth") not in configured
        for listener in listeners
    )
    if has_bitnamis_listeners and is_undecided and not has_file:
        properties["ssl.client.auth"] = "required"

    merged = {**properties, **configured}
    checks_clients = any(key.endswith("ssl.client.auth") and merged[key].strip() != "none" for key in merged)
    if checks_clients and not any(key.endswith(_TRUST_SETTINGS) for key in configured):
        usual = _find_file(f"certs/kafka.truststore.{'pem' if is_pem else 'jks'}", environment)
        if path := environment.get("KAFKA_TLS_TRUSTSTORE_FILE") or usual:
            properties["ssl.truststore.location"] = path
    if password := _read_variable("KAFKA_CERTIFICATE_PASSWORD", environment):
        secrets = ["key", "keystore", "truststore"] if checks_clients else ["key", "keystore"]
        properties |= {f"ssl.{secret}.password": password for secret in secrets}
    return properties


def _own_key(listener: Listener, name: str) -> str:
    return f"listener.name.{listener.name.lower()}.{name}"


def _mounted_directory(environment: Mapping[str, str]) -> str:
    return environment.get("KAFKA_MOUNTED_CONF_DIR") or MOUNTED_DIRECTORY


def _find_file(name: str, environment: Mapping[str, str]) -> str | None:
    paths = (os.path.join(directory, name) for directory in (_mounted_directory(environment), OWN_DIRECTORY))
    return next(filter(os.path.lexists, paths), None)


def _read_list(variable: str, environment: Mapping[str, str]) -> list[str]:
    return re.findall(r"[^,;\s]+", _read_variable(variable, environment))


def _read_variable(variable: str, environment: Mapping[str, str]) -> str:
    """`NAME_FILE` names a file with the value of `NAME`, such as a secret of Compose."""
    if path := environment.get(f"{variable}_FILE"):
        return read_text(f"{variable}_FILE", path).rstrip("\r\n")
    return environment.get(variable, "")
