"""The conventions of Kafka's images, so that their compose files work with `ottla serve --container`."""

import os
import re
from collections.abc import Mapping
from typing import Final

from ottla.cli.serve.settings.bitnami import is_for_bitnami
from ottla.cli.serve.settings.decision import Decision
from ottla.common.config.environment import either_spelling
from ottla.common.config.listeners import parse_listeners
from ottla.common.config.values import ConfigError, collecting
from ottla.model import parse_uuid

MOUNTED_PROPERTIES: Final = ("/opt/kafka/config/server.properties", "/mnt/shared/config/server.properties")
"""Where users mount a properties file on which the variables build. The first is also below /opt/bitnami/kafka."""
SECRETS: Final = "/etc/kafka/secrets"

_DEFAULT_PORT: Final = "9092"
_AT_ONCE: Final = "ottla.auto.create.topics.at.once"


def cluster_id_properties(decision: Decision) -> dict[str, str]:
    """Other software uses `CLUSTER_ID` too, so outside the image only a value in Kafka's UUID format counts."""
    cluster_id = decision.variables.get("CLUSTER_ID", "").strip()
    if not decision.is_container:
        try:
            parse_uuid(cluster_id)
        except ValueError:
            return {}
    return {"ottla.cluster.id": cluster_id} if cluster_id else {}


def secret_properties(decision: Decision) -> dict[str, str]:
    """Return the settings for the variables that name key stores and password files in `SECRETS`."""
    properties = {}
    for store in ("keystore", "truststore"):
        if name := decision.variables.get(f"KAFKA_SSL_{store.upper()}_FILENAME"):
            properties[f"ssl.{store}.location"] = os.path.join(SECRETS, name)
    for secret in ("key", "keystore", "truststore"):
        if name := decision.variables.get(variable := f"KAFKA_SSL_{secret.upper()}_CREDENTIALS"):
            with collecting(decision.refusals):
                properties[f"ssl.{secret}.password"] = decision.files.read_line(variable, os.path.join(SECRETS, name))
    return properties


def address_properties(variables: Mapping[str, str]) -> dict[str, str]:
    """Return the listeners for the variables from before Kafka had any. Returns none if the address is unusable.

    As in Kafka before 3.0, the advertised port appears only in metadata. The broker listens on `KAFKA_PORT`.
    """
    host = either_spelling(variables, "ADVERTISED_HOST_NAME")
    advertised_port = either_spelling(variables, "ADVERTISED_PORT")
    if not (host or advertised_port):
        return {}
    port = either_spelling(variables, "PORT")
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


def default_properties(configured: Mapping[str, str], decision: Decision) -> dict[str, str]:
    """Return the settings that complete the `configured` ones. By default, the broker binds all addresses."""
    properties, variables = {}, decision.variables
    # Testcontainers for .NET ends its list with a comma, which Kafka's images accept.
    if "advertised.listeners" in configured:
        properties["advertised.listeners"] = configured["advertised.listeners"].strip().removesuffix(",")
    if "listeners" not in configured:
        advertised = variables.get("KAFKA_ADVERTISED_LISTENERS", "").strip().removesuffix(",")
        default_host = "" if is_for_bitnami(decision) else "localhost"  # an empty host is the container's name
        advertised = advertised or f"PLAINTEXT://{default_host}:{_DEFAULT_PORT}"
        properties["listeners"] = re.sub(r"://[^,]*:", "://0.0.0.0:", advertised)
        if "advertised.listeners" not in configured:
            properties |= {"advertised.listeners": advertised, **address_properties(variables)}
    has_chosen = _AT_ONCE in configured or "ottla.auto.create.topics.delay.ms" in configured
    if either_spelling(variables, "ZOOKEEPER_CONNECT") and not has_chosen:
        properties[_AT_ONCE] = "true"  # clients from the time of ZooKeeper expect a new topic at once
    return properties


def testcontainers_line(node_id: int) -> str:
    """Return a line with each phrase of Kafka's log for which one of the Testcontainers libraries waits."""
    return (
        "for Testcontainers, which waits for these words of Kafka's log: "
        f"[KafkaServer id={node_id}] started; Transitioning from RECOVERY to RUNNING; Kafka Server started"
    )
