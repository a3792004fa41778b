"""The conventions of Kafka's images, so that their compose files work with `ottla serve --container`."""

import os
import re
from collections.abc import Mapping
from typing import Final

from ottla.config.bitnami import is_for_bitnami
from ottla.config.environment import either_spelling
from ottla.config.listeners import parse_listeners
from ottla.config.values import ConfigError
from ottla.model import parse_uuid

MOUNTED_PROPERTIES: Final = ("/opt/kafka/config/server.properties", "/mnt/shared/config/server.properties")
"""Where users mount a properties file on which the variables build. The first is also below /opt/bitnami/kafka."""
SECRETS: Final = "/etc/kafka/secrets"

_DEFAULT_PORT: Final = "9092"
_AT_ONCE: Final = "ottla.auto.create.topics.at.once"


def cluster_id_properties(environment: Mapping[str, str], *, is_container: bool) -> dict[str, str]:
    """Return the setting for `CLUSTER_ID`.

    Other software uses that variable too, so outside the image only a value in Kafka's UUID format counts.
    """
    cluster_id = environment.get("CLUSTER_ID", "").strip()
    if not is_container:
        try:
            parse_uuid(cluster_id)
        except ValueError:
            return {}
    return {"ottla.cluster.id": cluster_id} if cluster_id else {}


def secret_properties(environment: Mapping[str, str]) -> dict[str, str]:
    """Return the TLS settings for `KAFKA_SSL_*_FILENAME` and `KAFKA_SSL_*_CREDENTIALS`, which name files in `SECRETS`.

    Raises `OSError` or `ConfigError` if a password file cannot be read.
    """
    properties = {}
    for store in ("keystore", "truststore"):
        if name := environment.get(f"KAFKA_SSL_{store.upper()}_FILENAME"):
            properties[f"ssl.{store}.location"] = os.path.join(SECRETS, name)
    for secret in ("key", "keystore", "truststore"):
        if name := environment.get(f"KAFKA_SSL_{secret.upper()}_CREDENTIALS"):
            properties[f"ssl.{secret}.password"] = _read_password(os.path.join(SECRETS, name))
    return properties


def _read_password(path: str) -> str:
    try:
        with open(path, encoding="utf-8-sig") as file:
            return file.read().rstrip("\n")
    except UnicodeDecodeError:
        raise ConfigError(f"the password file {path} is not valid UTF-8") from None


def address_properties(configured: Mapping[str, str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the listeners for `ADDRESS_VARIABLES`. Returns none if listeners are set, or the address is unusable.

    As in Kafka before 3.0, the advertised port appears only in metadata. The broker listens on `KAFKA_PORT`.
    """
    host = either_spelling(environment, "ADVERTISED_HOST_NAME")
    advertised_port = either_spelling(environment, "ADVERTISED_PORT")
    if not (host or advertised_port) or {"listeners", "advertised.listeners"} & configured.keys():
        return {}
    port = either_spelling(environment, "PORT")
    if not port.isdecimal():  # for a service named kafka, Kubernetes sets KAFKA_PORT=tcp://...
        port = _DEFAULT_PORT
    bound = f"PLAINTEXT://0.0.0.0:{port}"
    advertised = f"PLAINTEXT://{host or 'localhost'}:{advertised_port or port}"
    try:
        parse_listeners("listeners", [bound], {"PLAINTEXT": "PLAINTEXT"})
        (address,) = parse_listeners("advertised.listeners", [advertised], {"PLAINTEXT": "PLAINTEXT"})
    except ConfigError:
        return {}
    return {} if address.binds_any_address else {"listeners": bound, "advertised.listeners": str(address)}


def listener_properties(configured: Mapping[str, str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the settings that complete the `configured` listeners. By default, the broker binds all addresses."""
    properties = {}
    if "advertised.listeners" in configured:
        properties["advertised.listeners"] = _without_final_comma(configured["advertised.listeners"])
    if "listeners" not in configured:
        advertised = _without_final_comma(environment.get("KAFKA_ADVERTISED_LISTENERS", ""))
        default_host = "" if is_for_bitnami(environment) else "localhost"  # an empty host is the container's name
        advertised = advertised or f"PLAINTEXT://{default_host}:{_DEFAULT_PORT}"
        properties["listeners"] = re.sub(r"://[^,]*:", "://0.0.0.0:", advertised)
        properties.setdefault("advertised.listeners", advertised)
    return properties


def zookeeper_defaults(configured: Mapping[str, str], environment: Mapping[str, str]) -> dict[str, str]:
    """Return the defaults for a file that was written for ZooKeeper, whose clients expect a new topic at once."""
    has_chosen = _AT_ONCE in configured or "ottla.auto.create.topics.delay.ms" in configured
    return {_AT_ONCE: "true"} if either_spelling(environment, "ZOOKEEPER_CONNECT") and not has_chosen else {}


def _without_final_comma(listeners: str) -> str:
    """Testcontainers for .NET ends its list with a comma, which Kafka's images accept."""
    return listeners.strip().removesuffix(",")


def testcontainers_line(node_id: int) -> str:
    """Return a line with each phrase of Kafka's log for which one of the Testcontainers libraries waits."""
    return (
        "for Testcontainers, which waits for these words of Kafka's log: "
        f"[KafkaServer id={node_id}] started; Transitioning from RECOVERY to RUNNING; Kafka Server started"
    )
