"""Parse and validate a broker configuration with Kafka's keys.

Each unknown setting produces a warning; known settings without effect share one. Startup fails on a setting that cannot
be ignored safely. By default the broker binds to loopback and stores data in `./ottla-data`. Listeners in
`controller.listener.names` are parsed but not opened, because there is no separate controller.

The caller merges file, environment and flags into one mapping.
"""

import re
import sys
from collections.abc import Iterable, Mapping, Sequence
from typing import Final
lazy from importlib.util import find_spec

from ottla.acls import parse_super_users
from ottla.common.config.broker_settings import (
    BROKER_SETTINGS,
    DYNAMIC_ONLY_SETTINGS,
    LISTENER_PREFIX,
    broker_setting,
    is_security_setting,
)
from ottla.common.config.effects import REFUSED, ignored_settings, is_known_setting, unknown_setting
from ottla.common.config.initial_users import INITIAL_USERS, scram_entries
from ottla.common.config.jafka_properties import from_jafka, is_jafka
from ottla.common.config.java_classes import is_custom_class, reject_custom_class
from ottla.common.config.listeners import (
    JAFKA,
    OTHER_DIALECTS,
    Listener,
    check_ports,
    parse_listeners,
    parse_protocol_map,
)
from ottla.common.config.memory_budgets import default_here
from ottla.common.config.redaction import placeholder_warnings, without_value
from ottla.common.config.setting import READ_ONLY
from ottla.common.config.topic_settings import TOPIC_SETTINGS
from ottla.common.config.unexpanded import check_expanded
from ottla.common.config.values import ConfigError, Value, collecting
lazy from ottla.common.config.declared_topics import parse_declared_topics
lazy from ottla.common.config.providers import resolve_placeholders
lazy from ottla.common.system.extras import install_advice

__all__ = ["BrokerConfig", "ConfigError", "is_known_setting", "parse_overrides"]

STANDARD_AUTHORIZER: Final = "org.apache.kafka.metadata.authorizer.StandardAuthorizer"
ZOOKEEPER_AUTHORIZERS: Final = ("kafka.security.authorizer.AclAuthorizer", "kafka.security.auth.SimpleAclAuthorizer")
"""They follow the same rules as the standard one, and differ only in where Kafka stored the ACLs."""
ADVERTISED: Final = "advertised.listeners"
INTER_BROKER_LISTENER: Final = "inter.broker.listener.name"
INTER_BROKER_PROTOCOL: Final = "security.inter.broker.protocol"
EVERY_DIRECTORY: Final = "*"
LAST_CODEC: Final = 4
"""zstd; the codecs are numbered as in a batch's attributes."""
PER_IP_OVERRIDES: Final = "max.connections.per.ip.overrides"
_WITHOUT_EFFECT: Final = "without effect here: "
_OVERRIDE: Final = r"\[?(?P<host>[0-9a-zA-Z%._:-]+?)\]?\s*:\s*(?P<limit>-?[0-9]{1,9})"


def parse_overrides(items: Iterable[str]) -> dict[str, str]:
    """Parse `key=value` flags; later ones win. Raises `ConfigError` for an item without `=` or key."""
    overrides: dict[str, str] = {}
    for item in items:
        key, equals, value = item.partition("=")
        if not equals or not key.strip():
            raise ConfigError(f"{without_value(item)!r} is not of the form key=value")
        overrides[key.strip()] = value.strip()
    return overrides


def parse_connection_overrides(text: str) -> dict[str, int]:
    """Parse `max.connections.per.ip.overrides`: `address:number,...`. Raises `ConfigError`."""
    limits: dict[str, int] = {}
    for item in text.split(","):
        entry = re.fullmatch(_OVERRIDE, item.strip())
        if entry is not None:
            limits[entry["host"]] = int(entry["limit"])
        elif item.strip():
            raise ConfigError(f"{PER_IP_OVERRIDES}: {item.strip()!r} is not of the form address:number")
    return limits


SINGLE_CAP_IN_CLUSTER: Final = "ottla.log.max.total.bytes has no effect in a cluster; set ottla.cluster.max.total.bytes"
CLUSTER_CAP_ON_SINGLE: Final = (
    "ottla.cluster.max.total.bytes has no effect on a single broker; set ottla.log.max.total.bytes"
)


class BrokerConfig:
    """A validated configuration.

    `raw` holds the text of explicit settings. `warnings` holds lines to log at startup.
    """

    __slots__ = (
        "_values",
        "advertised_listeners",
        "controller_listeners",
        "listeners",
        "log_dirs",
        "node_id",
        "raw",
        "static",
        "warnings",
    )

    def __init__(self, raw: Mapping[str, str], values: Mapping[str, Value], warnings: list[str]) -> None:
        self.raw = raw
        self.static = self
        """This configuration without its dynamic settings."""
        self._values = values
        self.warnings = warnings
        self.node_id = self.integer("node.id")
        self.log_dirs: tuple[str, ...] = self.items("log.dirs") or self.items("log.dir")
        self.listeners: tuple[Listener, ...] = ()
        self.advertised_listeners: tuple[Listener, ...] = ()
        self.controller_listeners: tuple[Listener, ...] = ()
        """Quorum endpoints, recorded so that Kafka can take over the directory. They are never opened."""

    @classmethod
    def from_properties(cls, properties: Mapping[str, str]) -> BrokerConfig:
        """Validate Kafka or Jafka properties. Raises `ConfigError` with one line that names the setting."""
        config, errors = cls.examine(properties)
        if errors:
            raise errors[0]
        return config

    @classmethod
    def examine(cls, properties: Mapping[str, str]) -> tuple[BrokerConfig, list[ConfigError]]:
        """Return the valid part of the properties, and their errors. Raises `ConfigError` if none can be read."""
        if is_jafka(properties):
            properties = from_jafka(properties)
        if properties.get("config.providers"):
            properties = resolve_placeholders(properties)
        errors = [
            ConfigError(f"{name}: {reason}; ignoring the setting would be less safe, so remove it to start")
            for name, reason in REFUSED.items()
            if properties.get(name, "").strip()
        ]
        raw, values = dict(properties), {}
        with collecting(errors):
            raw = _with_one_node_id(properties)
        for name, text in raw.items():
            if (setting := broker_setting(name)) is not None:
                with collecting(errors):
                    values[name] = setting.parse(text)
        warnings = list(dict.fromkeys(unknown_setting(name) for name in properties if not is_known_setting(name)))
        config = cls(raw, values, warnings)
        with collecting(errors):
            config._parse_listeners()
        config.warn_of_ignored(ignored_settings(properties, config.listeners))
        for check in (
            *(config._check_custom_classes, config.check_limits, config._check_authorizer, config._check_secrets),
            *(config._check_cluster, config._check_topic_defaults, config._check_consistency),
        ):
            with collecting(errors):
                check()
        warnings.extend(placeholder_warnings(raw))
        return config, errors

    def warn_of_ignored(self, names: Sequence[str]) -> None:
        """Add names to the warning that lists what has no effect. It is one line, since a Kafka file has many."""
        for index, warning in enumerate(self.warnings):
            if warning.startswith(_WITHOUT_EFFECT):
                self.warnings[index] = ", ".join([warning, *names])
                return
        if names:
            self.warnings.append(_WITHOUT_EFFECT + ", ".join(names))

    def with_changes(self, changes: Mapping[str, str]) -> BrokerConfig:
        """Return a copy with dynamic settings applied.

        Read-only settings and invalid values are ignored. Listeners do not change.
        """
        raw, values = dict(self.raw), dict(self._values)
        for name, text in changes.items():
            setting = broker_setting(name) or DYNAMIC_ONLY_SETTINGS.get(name)
            if setting is None or (setting.update_mode is READ_ONLY and name == setting.name):
                continue
            value = setting.parse_stored(text)
            if value is not None:
                raw[name], values[name] = text, value
        return self._derive(raw, values)

    def for_listener(self, listener: str, mechanism: str | None = None) -> BrokerConfig:
        """Return a copy in which `listener.name.<listener>.[<mechanism>.]<name>` overrides each security setting."""
        raw, values = dict(self.raw), dict(self._values)
        for scope in (listener, f"{listener}.{mechanism}") if mechanism else (listener,):
            for key, value in self._values.items():
                name = key.removeprefix(f"{LISTENER_PREFIX}{scope.lower()}.")
                if name != key and is_security_setting(name):
                    raw[name], values[name] = self.raw[key], value
        return self._derive(raw, values)

    def _derive(self, raw: Mapping[str, str], values: Mapping[str, Value]) -> BrokerConfig:
        changed = BrokerConfig(raw, values, self.warnings)
        changed.static = self.static
        changed.listeners, changed.advertised_listeners = self.listeners, self.advertised_listeners
        changed.controller_listeners = self.controller_listeners
        return changed

    def listener_integer(self, listener: str, name: str) -> int:
        """Return an integer setting, preferring `listener.name.<listener>.<name>`."""
        value = self.listener_get(listener, name)
        return value if isinstance(value, int) else self.integer(name)

    def listener_get(self, listener: str, name: str) -> Value:
        """Return a setting, preferring `listener.name.<listener>.<name>`."""
        prefixed = f"{LISTENER_PREFIX}{listener.lower()}.{name}"
        return self._values[prefixed] if prefixed in self._values else self.get(name)

    def get(self, name: str) -> Value:
        """Return the typed value of a setting, or its default. Raises `KeyError` for an unknown name."""
        if name in self._values:
            return self._values[name]
        setting = BROKER_SETTINGS.get(name) or DYNAMIC_ONLY_SETTINGS[name]
        return default_here(setting)

    def integer(self, name: str) -> int:
        """Return an integer setting. Raises `TypeError` if it has another type or no value."""
        value = self.get(name)
        if isinstance(value, bool) or not isinstance(value, int):
            raise TypeError(f"{name} is not an integer: {value!r}")
        return value

    def boolean(self, name: str) -> bool:
        """Return a boolean setting. Raises `TypeError` if it has another type."""
        value = self.get(name)
        if not isinstance(value, bool):
            raise TypeError(f"{name} is not a boolean: {value!r}")
        return value

    def text(self, name: str) -> str | None:
        """Return a string, class or password setting. Raises `TypeError` if it has another type."""
        value = self.get(name)
        if value is not None and not isinstance(value, str):
            raise TypeError(f"{name} is not a string: {value!r}")
        return value

    def items(self, name: str) -> tuple[str, ...]:
        """Return a list setting, empty if unset. Raises `TypeError` if it has another type."""
        value = self.get(name)
        if value is not None and not isinstance(value, tuple):
            raise TypeError(f"{name} is not a list: {value!r}")
        return value or ()

    def explicit(self, name: str) -> Value:
        """Return the typed value if it was set explicitly, otherwise None."""
        return self._values.get(name)

    @property
    def flushes_before_ack(self) -> bool:
        """True when an acknowledged record must survive power loss (`ottla.flush.policy=fsync`)."""
        return self.get("ottla.flush.policy") == "fsync"

    @property
    def is_clustered(self) -> bool:
        """True if the data is in PostgreSQL and an object store, and `log.dirs` is only a cache."""
        return bool(self.text("ottla.cluster.database"))

    @property
    def rack(self) -> str | None:
        return self.text("broker.rack")

    @property
    def num_partitions(self) -> int:
        return self.integer("num.partitions")

    @property
    def default_replication_factor(self) -> int:
        return self.integer("default.replication.factor")

    @property
    def auto_create_topics_enable(self) -> bool:
        return self.boolean("auto.create.topics.enable")

    @property
    def delete_topic_enable(self) -> bool:
        return self.boolean("delete.topic.enable")

    @property
    def fetch_max_bytes(self) -> int:
        return self.integer("fetch.max.bytes")

    @property
    def socket_request_max_bytes(self) -> int:
        return self.integer("socket.request.max.bytes")

    @property
    def connections_max_idle_ms(self) -> int:
        return self.integer("connections.max.idle.ms")

    @property
    def max_connections_per_ip_overrides(self) -> dict[str, int]:
        """Connection limits that replace `max.connections.per.ip` for specific hosts."""
        return parse_connection_overrides(self.text(PER_IP_OVERRIDES) or "")

    def is_cordoned(self, log_dir: str) -> bool:
        """Return whether a log directory is closed to new partitions (KIP-1066)."""
        cordoned = self.items("cordoned.log.dirs")
        return log_dir in cordoned or EVERY_DIRECTORY in cordoned

    @property
    def is_closed(self) -> bool:
        """True if all log directories are cordoned."""
        return all(self.is_cordoned(log_dir) for log_dir in self.log_dirs)

    def _parse_listeners(self) -> None:
        explicit = parse_protocol_map(self.text("listener.security.protocol.map") or "")
        protocols = {**{name: name for name in OTHER_DIALECTS}, **explicit}
        controllers = {name.upper() for name in self.items("controller.listener.names")}
        # As in Kafka, a controller listener that is missing from the map is PLAINTEXT.
        every = parse_listeners(
            "listeners", self.items("listeners"), dict.fromkeys(controllers, "PLAINTEXT") | protocols
        )
        check_ports("listeners", every)
        self.listeners = tuple(listener for listener in every if listener.name not in controllers)
        if not self.listeners:
            raise ConfigError(
                "listeners: all are in controller.listener.names; add a listener for clients. "
                "Ottla has no controller nodes, not even in cluster mode (see docs/cluster/README.md)"
            )
        self.controller_listeners = tuple(listener for listener in every if listener.name in controllers)
        self._parse_advertised(dict.fromkeys(controllers, "PLAINTEXT") | protocols)
        self._check_inter_broker_listener()

    def _check_inter_broker_listener(self) -> None:
        """Validate explicit settings as Kafka does. A single broker needs no inter-broker listener by default."""
        name, protocol = self.explicit(INTER_BROKER_LISTENER), self.explicit(INTER_BROKER_PROTOCOL)
        if name is not None and protocol is not None:
            raise ConfigError(f"{INTER_BROKER_PROTOCOL}: only one of this and {INTER_BROKER_LISTENER} may be set")
        names = [listener.name for listener in self.listeners]
        for setting, wanted in ((INTER_BROKER_LISTENER, name), (INTER_BROKER_PROTOCOL, protocol)):
            if isinstance(wanted, str) and wanted.upper() not in names:
                raise ConfigError(
                    f"{setting}: no listener has the name {wanted.upper()!r}; expected one of {', '.join(names)}"
                )

    def _parse_advertised(self, protocols: Mapping[str, str]) -> None:
        """Determine each listener's advertised address. A wildcard host becomes the empty host."""
        explicit = {item.name: item for item in parse_listeners(ADVERTISED, self.items(ADVERTISED), protocols)}
        controllers = {name.upper() for name in self.items("controller.listener.names")}
        names = {listener.name for listener in self.listeners} | controllers
        for name, listener in explicit.items():
            if name not in names:
                raise ConfigError(f"{ADVERTISED}: {listener} has no listener of that name")
            if listener.host and listener.binds_any_address:
                raise ConfigError(f"{ADVERTISED}: clients cannot connect to {listener}; specify a host")

        def advertised(listener: Listener) -> Listener:
            return explicit.get(listener.name, listener._replace(host="") if listener.binds_any_address else listener)

        self.advertised_listeners = tuple(advertised(listener) for listener in self.listeners)
        self.controller_listeners = tuple(advertised(listener) for listener in self.controller_listeners)

    def _check_consistency(self) -> None:
        if "broker" not in self.items("process.roles"):
            raise ConfigError("process.roles: controller-only nodes are not supported; add broker")
        if topics := self.text("ottla.topics"):
            parse_declared_topics(topics)
        self._check_codec("offsets.topic.compression.codec")
        self._check_order("group.min.session.timeout.ms", "group.max.session.timeout.ms")
        for kind in ("consumer", "share", "streams"):
            for middle in ("session.timeout", "heartbeat.interval", "assignment.interval"):
                self._check_order(f"group.{kind}.min.{middle}.ms", f"group.{kind}.{middle}.ms")
                self._check_order(f"group.{kind}.{middle}.ms", f"group.{kind}.max.{middle}.ms")
            self._check_heartbeat(kind)

    def _check_cluster(self) -> None:
        if self.is_clustered != bool(self.text("ottla.cluster.store")):
            missing, present = ("store", "database") if self.is_clustered else ("database", "store")
            raise ConfigError(f"ottla.cluster.{missing}: required together with ottla.cluster.{present}")
        if not self.is_clustered:
            if self.integer("ottla.cluster.max.total.bytes") >= 0:
                self.warnings.append(CLUSTER_CAP_ON_SINGLE)
            return
        if sys.platform == "win32":
            raise ConfigError("ottla.cluster.database: cluster mode does not run on Windows; use WSL or a container")
        if not self.flushes_before_ack:
            raise ConfigError(
                "ottla.flush.policy: with os, every broker crash would lose a cluster's records; remove it"
            )
        for listener in self.listeners:
            if not listener.speaks_kafka:
                raise ConfigError(
                    f"listeners: {listener} cannot redirect its clients to a cluster's leaders; remove it"
                )
        if self.integer("ottla.log.max.total.bytes") >= 0:
            self.warnings.append(SINGLE_CAP_IN_CLUSTER)
        if len(self.log_dirs) > 1:
            self.warnings.append("log.dirs: a cluster broker uses only the first directory, as its cache")
        if not all(map(find_spec, ("asyncpg", "obstore"))):
            raise ConfigError(f"ottla.cluster.database: needs asyncpg and obstore; {install_advice('cluster')}")

    def _check_custom_classes(self) -> None:
        """Refuse a custom class that a listener would use. Any other is only reported as having no effect."""
        for key, text in self.raw.items():
            setting = broker_setting(key)
            if setting is None or not is_custom_class(setting.name, text):
                continue
            prefix = key.removesuffix(setting.name).lower()
            if any(prefix in self._prefixes_used(listener, setting.name) for listener in self.listeners):
                reject_custom_class(key, setting.name, text)

    def _prefixes_used(self, listener: Listener, name: str) -> list[str]:
        """Return the prefixes with which the class setting `name` affects a listener."""
        own = f"{LISTENER_PREFIX}{listener.name.lower()}."
        if name.startswith("sasl."):
            mechanisms = self.for_listener(listener.name).items("sasl.enabled.mechanisms")
            return ["", own, *(f"{own}{one.lower()}." for one in mechanisms)] if listener.uses_sasl else []
        if name == "principal.builder.class" and self.text("authorizer.class.name"):
            return ["", own]  # a builder can also name plaintext clients, and ACLs would rely on that
        is_used = listener.uses_tls if name.startswith("ssl.") else listener.is_secured
        return ["", own] if is_used else []

    def _check_secrets(self) -> None:
        """The passwords of PLAIN are checked when a listener loads them, since they may be in a JAAS file."""
        if users := self.text(INITIAL_USERS):
            for _, fields in scram_entries(users):
                check_expanded(f"{INITIAL_USERS}: the password of {fields.get('name')}", fields.get("password", ""))
        if any(listener.uses_sasl for listener in self.listeners):
            check_expanded("delegation.token.secret.key", self.text("delegation.token.secret.key") or "")
        if any(listener.security_protocol == JAFKA for listener in self.listeners):
            check_expanded("ottla.jafka.password", self.text("ottla.jafka.password") or "")

    def _check_authorizer(self) -> None:
        authorizer = self.text("authorizer.class.name")
        if authorizer and authorizer not in (STANDARD_AUTHORIZER, *ZOOKEEPER_AUTHORIZERS):
            raise ConfigError(
                f"authorizer.class.name: the Java class {authorizer} cannot run here; use {STANDARD_AUTHORIZER}"
            )
        restricts_access = self.text("super.users") or self.explicit("allow.everyone.if.no.acl.found") is False
        if restricts_access and "authorizer.class.name" not in self.raw:
            name = "super.users" if self.text("super.users") else "allow.everyone.if.no.acl.found"
            raise ConfigError(
                f"{name}: without an authorizer, everyone may do everything; set authorizer.class.name="
                f"{STANDARD_AUTHORIZER}, or give that setting an empty value"
            )
        for principal in parse_super_users(self.text("super.users") or ""):
            if ":" not in principal:
                raise ConfigError(f"super.users: {principal!r} is not of the form User:NAME; separate entries with ';'")

    def check_limits(self) -> None:
        """Reject unusable limits. Raises `ConfigError`."""
        if not self.max_connections_per_ip_overrides and self.integer("max.connections.per.ip") == 0:
            raise ConfigError(f"max.connections.per.ip: 0 refuses all connections; also set {PER_IP_OVERRIDES}")
        for name in ("log.retention.ms", "log.retention.minutes", "log.retention.hours"):
            if isinstance(value := self.explicit(name), int):
                if value == 0 or value < -1:
                    raise ConfigError(f"{name}: {value} is neither -1 (no limit) nor above 0")
                break  # it overrides the coarser units, so their values do not matter

    def _check_topic_defaults(self) -> None:
        """Validate topic defaults with the topic's rules; Kafka has no broker-level rule for some of them."""
        for setting in TOPIC_SETTINGS.values():
            for name, factor in setting.synonyms:
                value = self.explicit(name)
                if value is not None and factor == 1:
                    setting.check(name, value)
        for topic in ("offsets.topic", "transaction.state.log", "share.coordinator.state.topic"):
            name = f"{topic}.segment.bytes"  # the broker could not create that internal topic
            TOPIC_SETTINGS["segment.bytes"].check(name, self.integer(name))

    def _check_codec(self, name: str) -> None:
        if not 0 <= self.integer(name) <= LAST_CODEC:
            raise ConfigError(f"{name}: unknown codec {self.integer(name)} (expected 0 to {LAST_CODEC})")

    def _check_heartbeat(self, kind: str) -> None:
        """A heartbeat interval that reaches the session timeout would expire every member."""
        heartbeat, session = f"group.{kind}.heartbeat.interval.ms", f"group.{kind}.session.timeout.ms"
        if self.integer(heartbeat) >= self.integer(session):
            raise ConfigError(
                f"{heartbeat}: {self.integer(heartbeat)} is not below {session} ({self.integer(session)})"
            )

    def _check_order(self, smaller: str, larger: str) -> None:
        if self.integer(smaller) > self.integer(larger):
            raise ConfigError(f"{smaller}: {self.integer(smaller)} is above {larger} ({self.integer(larger)})")


def _with_one_node_id(properties: Mapping[str, str]) -> dict[str, str]:
    """Give `node.id` and its old name `broker.id` the same value, as Kafka does. -1 means not set."""
    raw = dict(properties)
    ids = {name: raw[name].strip() for name in ("node.id", "broker.id") if raw.get(name, "-1").strip() != "-1"}
    if len(set(ids.values())) > 1:
        raise ConfigError(f"node.id: {ids['node.id']} differs from broker.id, which is {ids['broker.id']}")
    for text in ids.values():
        raw["node.id"] = raw["broker.id"] = text
    return raw
