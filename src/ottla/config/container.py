"""The conventions of the apache/kafka image, so that its compose files work with `ottla serve --container`."""

from __future__ import annotations

import os
import re
from collections.abc import Iterator, Mapping, Sequence
from typing import Final

from ottla.config.values import ConfigError
from ottla.model import parse_uuid

MOUNTED_PROPERTIES: Final = "/mnt/shared/config/server.properties"
SECRETS: Final = "/etc/kafka/secrets"
BITNAMI_VOLUME: Final = "/bitnami"
KAFKA_LOG_DIRS: Final = (
    "/var/lib/kafka/data",
    "/tmp/kraft-combined-logs",
    "/tmp/kafka-logs",
    "/bitnami/kafka/data",
    "/kafka/kafka-logs",
)
"""Where the images of Apache, Confluent, Bitnami and wurstmeister store data."""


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


def unused_volumes(log_dirs: Sequence[str]) -> Iterator[tuple[str, str]]:
    """Yield each volume on one of `KAFKA_LOG_DIRS` that has none of `log_dirs`, and that log directory."""
    used = [os.path.join(os.path.realpath(path), "") for path in log_dirs]
    for directory in KAFKA_LOG_DIRS:
        volume = directory
        while "kafka" in volume or "kraft" in volume or volume == BITNAMI_VOLUME:  # not /tmp or /var/lib
            if os.path.ismount(volume):
                if not any(path.startswith(os.path.join(volume, "")) for path in used):
                    yield volume, directory
                break
            volume = os.path.dirname(volume)


def container_defaults(configured: Mapping[str, str], environment: Mapping[str, str], log_dir: str) -> dict[str, str]:
    """Return the log directory and listeners of the image, as far as `configured` has none."""
    defaults = {}
    if "advertised.listeners" in configured:
        defaults["advertised.listeners"] = _without_final_comma(configured["advertised.listeners"])
    if not {"log.dirs", "log.dir"} & configured.keys():
        defaults["log.dirs"] = log_dir
    if "listeners" not in configured:
        advertised = _without_final_comma(environment.get("KAFKA_ADVERTISED_LISTENERS", ""))
        advertised = advertised or "PLAINTEXT://localhost:9092"
        defaults["listeners"] = re.sub(r"://[^,]*:", "://0.0.0.0:", advertised)
        if "advertised.listeners" not in configured:
            defaults["advertised.listeners"] = advertised
    return defaults


def _without_final_comma(listeners: str) -> str:
    """Testcontainers for .NET ends its list with a comma, which Kafka's images accept."""
    return listeners.strip().removesuffix(",")


def testcontainers_line(node_id: int) -> str:
    """Return a line with each phrase of Kafka's log for which one of the Testcontainers libraries waits."""
    return (
        "for Testcontainers, which waits for these words of Kafka's log: "
        f"[KafkaServer id={node_id}] started; Transitioning from RECOVERY to RUNNING; Kafka Server started"
    )
