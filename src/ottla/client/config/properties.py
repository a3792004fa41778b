"""Client settings from Kafka's property names, as the Java client and librdkafka spell them.

    properties = ClientProperties.from_file("client.properties")
    producer = Producer(
        properties.bootstrap or "localhost:9092",
        settings=properties.producer_settings(),
        cluster=properties.cluster_settings(),
    )

To support another property, add a row to `_KAFKA_PROPERTIES`, or for the schema registry to `PROPERTIES`.
"""

import logging
import os
import re
from collections.abc import Callable, Mapping
from dataclasses import replace
from typing import Any, Final, Literal, NamedTuple, Self
lazy from difflib import get_close_matches

from ottla.client.arguments.validation import conform
from ottla.client.config.property_rules import REGISTRY_PREFIX, missing_protocol, superseded_by, why_unused
from ottla.client.network.cluster_settings import MIN_CALL_TIMEOUT_MS, ClusterSettings
from ottla.client.network.metadata import parse_bootstrap
from ottla.common.config.java_classes import reject_custom_class
from ottla.common.config.properties import read_properties
from ottla.common.config.redaction import STRAY_LINE, may_be_secret, placeholder_warnings
from ottla.common.config.values import INT32_MAX, INT64_MAX, ConfigError
from ottla.model import IsolationLevel
lazy from ottla.client.config.profiles import read_profile
lazy from ottla.client.config.registry import apply_access
lazy from ottla.client.config.security import apply_security
lazy from ottla.client.consumer.fetch_settings import FetchSettings
lazy from ottla.client.group.membership import GroupSettings
lazy from ottla.client.partitioner import KEY_PLACEMENTS
lazy from ottla.client.producer.producer import ProducerSettings
lazy from ottla.client.registry.client import RegistryClient
lazy from ottla.client.registry.settings import RegistrySettings, parse_urls
lazy from ottla.common.config.offset_reset import OffsetReset
lazy from ottla.common.config.providers import resolve_placeholders

type Section = Literal[
    "client", "security", "connection", "cluster", "producer", "fetch", "group", "registry", "registry access"
]
type Parser = Callable[[str], object]
"""Converts a property's text. Raises `ValueError` with a message that is shown to the user."""


class Property(NamedTuple):
    """One property. `field` defaults to the name with underscores; `aliases` are librdkafka's names for it."""

    section: Section
    parse: Parser
    field: str | None = None
    aliases: tuple[str, ...] = ()


def _integer(minimum: int = 0, maximum: int = INT32_MAX, *, unit: int = 1) -> Parser:
    def parse(text: str) -> int:
        if not text.removeprefix("-").isdecimal() or not minimum <= int(text) <= maximum:
            raise ValueError(f"expected an integer from {minimum} to {maximum}, got {text!r}")
        return int(text) * unit

    return parse


def _milliseconds(text: str) -> float:
    if not text.replace(".", "", 1).isdecimal() or float(text) > INT32_MAX:
        raise ValueError(f"expected a number from 0 to {INT32_MAX}, got {text!r}")
    return float(text)


def _choice(*names: str, **values: object) -> Parser:
    choices = {name: name for name in names} | values

    def parse(text: str) -> object:
        for name, value in choices.items():
            if name.lower() == text.lower():
                return value
        raise ValueError(f"expected one of {', '.join(choices)}, got {text!r}")

    return parse


def _with_special(special: Mapping[str, object], parse: Parser) -> Parser:
    """Extend a parser with values that have a special meaning, such as 0 for no timeout."""
    return lambda text: special[text] if text in special else parse(text)


def _bootstrap(text: str) -> str:
    parse_bootstrap(text)
    return text


def _registry_url(text: str) -> str | None:
    return text if text and parse_urls(text) else None


def _registry_login(name: str, parse: Parser = str) -> tuple[str, Property]:
    return name, Property("registry access", parse, aliases=(REGISTRY_PREFIX + name,))


def _registry_tls(name: str, row: Property) -> tuple[str, Property]:
    aliases = tuple(REGISTRY_PREFIX + alias for alias in row.aliases)
    return REGISTRY_PREFIX + name, Property("registry access", row.parse, aliases=aliases)


def _offset_reset(text: str) -> str:
    policy = _LIBRDKAFKA_RESETS.get(text, text)
    OffsetReset(policy, lambda: 0)  # validates the policy
    return policy


def _partitioner(text: str) -> object:
    return _choice(*KEY_PLACEMENTS)(text)


def _assignors(text: str) -> tuple[str, ...]:
    names = [name.strip().removeprefix("org.apache.kafka.clients.consumer.") for name in text.split(",")]
    return tuple(_JAVA_ASSIGNORS.get(name, name) for name in names)


_BOOLEAN: Final = _with_special({"1": True, "0": False}, _choice(true=True, false=False))
_FLAG: Final = _with_special({"1": "true", "0": "false"}, _choice("true", "false"))
"""A boolean as text, which is how all security properties are passed on."""
_LEVEL: Final = _with_special({"-1": None}, _integer(-131_072, 22))
_IDLE_MS: Final = _with_special({"-1": 0}, _integer(0, INT64_MAX))
_SECURE_PROTOCOLS: Final = ("SSL", "SASL_PLAINTEXT", "SASL_SSL")
_LIBRDKAFKA_RESETS: Final = {
    "smallest": "earliest",
    "beginning": "earliest",
    "largest": "latest",
    "end": "latest",
    "error": "none",
}
_JAVA_ASSIGNORS: Final = {
    "RangeAssignor": "range",
    "RoundRobinAssignor": "roundrobin",
    "CooperativeStickyAssignor": "cooperative-sticky",
}

_KAFKA_PROPERTIES: Final[Mapping[str, Property]] = {
    "bootstrap.servers": Property("client", _bootstrap, aliases=("metadata.broker.list",)),
    "security.protocol": Property("security", _choice("PLAINTEXT", *_SECURE_PROTOCOLS)),
    "enable.ssl.certificate.verification": Property("security", _FLAG),
    "ssl.certificate.location": Property("security", str),
    "ssl.cipher.suites": Property("security", str),
    "ssl.crl.location": Property("security", str),
    "ssl.enabled.protocols": Property("security", str),
    "ssl.endpoint.identification.algorithm": Property("security", str),
    "ssl.key.location": Property("security", str),
    "ssl.key.password": Property("security", str),
    "ssl.keystore.certificate.chain": Property("security", str, aliases=("ssl.certificate.pem",)),
    "ssl.keystore.key": Property("security", str, aliases=("ssl.key.pem",)),
    "ssl.keystore.location": Property("security", str),
    "ssl.keystore.password": Property("security", str),
    "ssl.keystore.type": Property("security", str),
    "ssl.truststore.certificates": Property("security", str, aliases=("ssl.ca.pem",)),
    "ssl.truststore.location": Property("security", str, aliases=("ssl.ca.location",)),
    "ssl.truststore.password": Property("security", str),
    "ssl.truststore.type": Property("security", str),
    "sasl.mechanism": Property("security", str, aliases=("sasl.mechanisms",)),
    "sasl.jaas.config": Property("security", str),
    "sasl.username": Property("security", str),
    "sasl.password": Property("security", str),
    "sasl.login.callback.handler.class": Property("security", str),
    "enable.sasl.oauthbearer.unsecure.jwt": Property("security", _FLAG),
    "https.ca.location": Property("security", str),
    "sasl.oauthbearer.client.credentials.client.id": Property("security", str, aliases=("sasl.oauthbearer.client.id",)),
    "sasl.oauthbearer.client.credentials.client.secret": Property(
        "security", str, aliases=("sasl.oauthbearer.client.secret",)
    ),
    "sasl.oauthbearer.config": Property("security", str),
    "sasl.oauthbearer.extensions": Property("security", str),
    "sasl.oauthbearer.header.urlencode": Property("security", _FLAG),
    "sasl.oauthbearer.method": Property("security", _choice("default", "oidc")),
    "sasl.oauthbearer.scope": Property("security", str),
    "sasl.oauthbearer.token.endpoint.url": Property("security", str),
    "client.dns.lookup": Property("client", str),
    "config.providers": Property("client", str),
    "client.id": Property("connection", str),
    "connections.max.idle.ms": Property("connection", _IDLE_MS),
    "request.timeout.ms": Property("connection", _integer(1), aliases=("socket.timeout.ms",)),
    "socket.connection.setup.timeout.ms": Property("connection", _integer(1), "connect_timeout_ms"),
    "socket.keepalive.enable": Property("connection", _BOOLEAN),
    "allow.auto.create.topics": Property("cluster", _BOOLEAN),
    "default.api.timeout.ms": Property("cluster", _integer(), "api_timeout_ms"),
    "metadata.max.age.ms": Property("cluster", _integer(1, INT64_MAX)),
    "metadata.recovery.rebootstrap.trigger.ms": Property("cluster", _integer(0, INT64_MAX)),
    "ottla.use.bootstrap.address": Property("cluster", _BOOLEAN, "use_bootstrap_address"),
    "reconnect.backoff.ms": Property("cluster", _integer()),
    "reconnect.backoff.max.ms": Property("cluster", _integer()),
    "retry.backoff.ms": Property("cluster", _integer()),
    "retry.backoff.max.ms": Property("cluster", _integer()),
    "acks": Property("producer", _choice("0", "1", "all", "-1"), aliases=("request.required.acks",)),
    "batch.size": Property("producer", _with_special({"0": 1}, _integer())),
    "buffer.memory": Property("producer", _integer(1, INT64_MAX)),
    "queue.buffering.max.kbytes": Property("producer", _integer(1, unit=1024), "buffer_memory"),
    "compression.type": Property(
        "producer", _choice("none", "gzip", "snappy", "lz4", "zstd"), aliases=("compression.codec",)
    ),
    "compression.level": Property("producer", _LEVEL),
    "compression.gzip.level": Property("client", _with_special({"-1": None}, _integer(1, 9))),
    "compression.lz4.level": Property("client", _integer(1, 17)),
    "compression.zstd.level": Property("client", _integer(-131_072, 22)),
    "delivery.timeout.ms": Property(
        "producer", _with_special({"0": INT32_MAX}, _integer()), aliases=("message.timeout.ms",)
    ),
    "enable.idempotence": Property("producer", _BOOLEAN),
    "linger.ms": Property("producer", _milliseconds, aliases=("queue.buffering.max.ms",)),
    "max.block.ms": Property("producer", _integer(0, INT64_MAX)),
    "max.in.flight.requests.per.connection": Property("producer", _integer(1), "max_in_flight", ("max.in.flight",)),
    "max.request.size": Property("producer", _integer(1), aliases=("message.max.bytes",)),
    "partitioner": Property("producer", _partitioner),
    "transactional.id": Property("producer", lambda text: text or None),
    "transaction.timeout.ms": Property("producer", _integer(1)),
    "auto.offset.reset": Property("fetch", _offset_reset),
    "check.crcs": Property("fetch", _BOOLEAN),
    "client.rack": Property("fetch", str),
    "fetch.max.bytes": Property("fetch", _integer()),
    "fetch.max.wait.ms": Property("fetch", _integer(), aliases=("fetch.wait.max.ms",)),
    "fetch.min.bytes": Property("fetch", _integer()),
    "isolation.level": Property("fetch", _choice(**{level.name.lower(): level for level in IsolationLevel})),
    "max.partition.fetch.bytes": Property("fetch", _integer(), aliases=("fetch.message.max.bytes",)),
    "queued.max.messages.kbytes": Property("fetch", _integer(1, unit=1024), "max_buffered_bytes"),
    "auto.commit.interval.ms": Property("group", _integer(1)),
    "enable.auto.commit": Property("group", _BOOLEAN),
    "group.id": Property("group", str),
    "group.instance.id": Property("group", lambda text: text or None),
    "group.protocol": Property("group", _choice("classic", "consumer")),
    "group.remote.assignor": Property("group", lambda text: text or None),
    "heartbeat.interval.ms": Property("group", _integer(1)),
    "max.poll.interval.ms": Property("group", _integer(1)),
    "partition.assignment.strategy": Property("group", _assignors, "assignors"),
    "session.timeout.ms": Property("group", _integer(1)),
}

PROPERTIES: Final[Mapping[str, Property]] = {
    **_KAFKA_PROPERTIES,
    "schema.registry.url": Property("client", _registry_url),
    "http.read.timeout.ms": Property("registry", _integer(1), "request_timeout_ms"),
    "max.retries": Property("registry", _integer()),
    "retries.wait.ms": Property("registry", _integer(), "retry_backoff_ms"),
    "retries.max.wait.ms": Property("registry", _integer(), "retry_backoff_max_ms"),
    **dict(_registry_tls(name, row) for name, row in _KAFKA_PROPERTIES.items() if "ssl." in name),
    **dict(
        [
            _registry_login("basic.auth.credentials.source", _choice("URL", "USER_INFO", "SASL_INHERIT")),
            _registry_login("basic.auth.user.info"),
            _registry_login(
                "bearer.auth.credentials.source", _choice("STATIC_TOKEN", "OAUTHBEARER", "SASL_OAUTHBEARER_INHERIT")
            ),
            _registry_login("bearer.auth.token"),
            _registry_login("bearer.auth.issuer.endpoint.url"),
            _registry_login("bearer.auth.client.id"),
            _registry_login("bearer.auth.client.secret"),
            _registry_login("bearer.auth.scope"),
            _registry_login("bearer.auth.logical.cluster"),
            _registry_login("bearer.auth.identity.pool.id"),
        ]
    ),
}

_ALIASES: Final = {alias: name for name, row in PROPERTIES.items() for alias in row.aliases}

_log = logging.getLogger(__name__)


def canonical_name(name: str) -> str:
    """Return the Java name for a librdkafka alias, and any other name unchanged."""
    return _ALIASES.get(name, name)


def similar_property(name: str) -> str | None:
    """Return the property of which `name` may be a misspelling."""
    return next(iter(get_close_matches(re.sub(r"[_-]", ".", name.lower()), PROPERTIES, n=1, cutoff=0.85)), None)


def _describe_unknown(name: str) -> str:
    similar = similar_property(name)
    if may_be_secret(name) and not similar:
        return STRAY_LINE
    return f"ignoring unsupported client property {name!r}" + (f"; did you mean {similar}?" if similar else "")


def merge_properties(*sources: Mapping[str, object]) -> dict[str, str]:
    """Merge sources under their Java names. Later ones take precedence, and a value of None is skipped.

    A protocol that is given as `SSL://host` survives a change of the address.
    """
    merged: dict[str, str] = {}
    protocol = None
    for source in sources:
        texts = {
            canonical_name(name): _as_text(value)
            for name, value in conform("sources", source, Mapping[str, Any]).items()
            if value is not None
        }
        # Reinserting keeps the order of precedence, which matters where two properties set the same field.
        replaced = {*texts, *superseded_by(texts)}
        merged = {name: text for name, text in merged.items() if name not in replaced} | texts
        protocol = _named_protocol(texts) or protocol
    if protocol and not _named_protocol(merged):
        merged.setdefault("security.protocol", protocol)
    return merged


def _named_protocol(texts: Mapping[str, str]) -> str | None:
    schemes = (
        address.strip().rpartition("://")[0].upper() for address in texts.get("bootstrap.servers", "").split(",")
    )
    return next((scheme for scheme in schemes if scheme in _SECURE_PROTOCOLS), None)


class ClientProperties:
    """Validated client properties. Each `*_settings` method applies them on top of the given defaults.

    Attributes:
        ignored: The given names that this client does not support, or that `security.protocol` does not use.
        warnings: Why properties have no effect. The first call of a `*_settings` method logs them.
    """

    def __init__(self, *sources: Mapping[str, object]) -> None:
        """Merge `sources`; later ones take precedence. A value of None is skipped.

        Raises:
            ConfigError: A value is invalid. The message names the property.
        """
        texts = merge_properties(*sources)
        if texts.get("config.providers"):
            texts = {name: text.strip() for name, text in resolve_placeholders(texts).items()}
        for name, text in texts.items():
            reject_custom_class(name, name, text)
        if protocol := _named_protocol(texts):  # the address may have been a placeholder
            texts.setdefault("security.protocol", protocol)
        self._values: dict[str, Any] = {}
        for name in filter(PROPERTIES.__contains__, texts):
            try:
                self._values[name] = PROPERTIES[name].parse(texts[name])
            except ValueError as error:
                raise ConfigError(f"{name}: {error}") from None
        self.ignored = tuple(name for name in texts if name not in self._values or why_unused(name, texts))
        self.warnings = [
            f"{name} has no effect {reason}"
            for name in texts
            if name in PROPERTIES and (reason := why_unused(name, texts))
        ]
        if protocol and protocol != texts["security.protocol"].upper():
            self.warnings.append(f"{protocol}:// has no effect with security.protocol={texts['security.protocol']}")
        self.warnings += dict.fromkeys(_describe_unknown(name) for name in texts if name not in PROPERTIES)
        self.warnings += placeholder_warnings(texts)
        self._unlogged = iter(self.warnings)

    @classmethod
    def from_file(cls, path: str | os.PathLike[str]) -> Self:
        """Read a properties file. Raises `OSError` or `ConfigError`."""
        return cls(read_properties(path))

    @classmethod
    def from_profile(cls, name: str) -> Self:
        """Read a named profile. Raises `OSError` or `ConfigError`."""
        return cls(read_profile(name))

    @property
    def bootstrap(self) -> str | None:
        """The value of `bootstrap.servers`, if set."""
        return self._values.get("bootstrap.servers")

    def get(self, name: str, default: object = None) -> Any:
        """Return the parsed value of the property with this Java name, or `default`."""
        return self._values.get(name, default)

    def cluster_settings(self, defaults: ClusterSettings | None = None) -> ClusterSettings:
        """Return the `cluster` argument of a producer, consumer or admin client.

        Raises:
            ConfigError: A file or credential is unusable, or a CA or a login is given without `security.protocol`.
        """
        if problem := missing_protocol(self._values):
            raise ConfigError(problem)
        defaults = defaults or ClusterSettings()
        connection = replace(defaults.connection, **self._fields("connection"))
        if self.get("security.protocol") in _SECURE_PROTOCOLS:
            security = {name: text for name, text in self._values.items() if PROPERTIES[name].section == "security"}
            connection = apply_security(connection, security)
        given = self._fields("cluster")
        if "api_timeout_ms" in given:  # the user's limit also replaces a tool's patience
            defaults = replace(defaults, min_call_timeout_ms=min(defaults.min_call_timeout_ms, MIN_CALL_TIMEOUT_MS))
        return replace(defaults, connection=connection, **given)

    def producer_settings(self, defaults: ProducerSettings | None = None) -> ProducerSettings:
        """Return a producer's `settings`. Raises `ConfigError` if they contradict `enable.idempotence=true`."""
        settings = replace(defaults or ProducerSettings(), **self._fields("producer"))
        if self.get("enable.idempotence") and str(settings.acks) in ("0", "1"):
            raise ConfigError(f"enable.idempotence=true requires acks=all, got acks={settings.acks}")
        level = self.get(f"compression.{settings.compression_type}.level", settings.compression_level)
        return replace(settings, compression_level=level)

    def fetch_settings(self, defaults: FetchSettings | None = None) -> FetchSettings:
        """Return a consumer's `settings`."""
        return replace(defaults or FetchSettings(), **self._fields("fetch"))

    def group_settings(self, defaults: GroupSettings | None = None) -> GroupSettings | None:
        """Return a consumer's `group`, or None without a group id. Raises `ConfigError` for inconsistent values."""
        if defaults is None and not self.get("group.id"):
            return None
        fields = self._fields("group")
        try:
            return GroupSettings(**fields) if defaults is None else replace(defaults, **fields)
        except ValueError as error:
            raise ConfigError(str(error)) from None

    def registry_settings(self, defaults: RegistrySettings | None = None) -> RegistrySettings:
        """Return a `RegistryClient`'s `settings`, from Confluent's properties. Raises `ConfigError`."""
        settings = replace(defaults or RegistrySettings(), **self._fields("registry"))
        if self.get("security.protocol", "").endswith("SSL"):
            settings = replace(settings, login_implies_https=True)
        access = {name: text for name, text in self._values.items() if PROPERTIES[name].section == "registry access"}
        return apply_access(settings, access, lambda: self.cluster_settings().connection.authenticate)

    def registry_client(self, defaults: RegistrySettings | None = None) -> RegistryClient | None:
        """Return a client for `schema.registry.url`, or None if that is not set. Raises `ConfigError`."""
        url = self.get("schema.registry.url")
        return RegistryClient(url, settings=self.registry_settings(defaults)) if url else None

    def _fields(self, section: Section) -> dict[str, Any]:
        for warning in self._unlogged:
            _log.warning("%s", warning)
        return {
            PROPERTIES[name].field or name.replace(".", "_"): value
            for name, value in self._values.items()
            if PROPERTIES[name].section == section
        }


def _as_text(value: object) -> str:
    if isinstance(value, list | tuple | set):
        return ",".join(map(_as_text, value))
    return (value.decode() if isinstance(value, bytes) else str(value)).strip()
