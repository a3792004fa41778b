"""The definition of a setting, shared by parsing, validation, DescribeConfigs and the reference pages.

Names, types, defaults, validators, importance and update modes are Kafka's.
"""

from collections.abc import Mapping
from enum import Enum
from typing import Final, NamedTuple

from ottla.common.config.validators import Validator
from ottla.common.config.values import ConfigError, ConfigType, Value, format_value, parse_value

BOOLEAN: Final = ConfigType.BOOLEAN
STRING: Final = ConfigType.STRING
INT: Final = ConfigType.INT
SHORT: Final = ConfigType.SHORT
LONG: Final = ConfigType.LONG
DOUBLE: Final = ConfigType.DOUBLE
LIST: Final = ConfigType.LIST
CLASS: Final = ConfigType.CLASS
PASSWORD: Final = ConfigType.PASSWORD


class Scope(Enum):
    """The kind of resource that a settings table applies to."""

    BROKER = "broker"
    TOPIC = "topic"
    GROUP = "group"
    CLIENT_METRICS = "client metrics"
    QUOTA = "quota"


class Importance(Enum):
    """Kafka's importance rating of a setting."""

    HIGH = "high"
    MEDIUM = "medium"
    LOW = "low"


class UpdateMode(Enum):
    """Whether a broker setting is dynamic, and at which level (KIP-226)."""

    READ_ONLY = "read-only"
    PER_BROKER = "per-broker"
    CLUSTER_WIDE = "cluster-wide"


HIGH: Final = Importance.HIGH
MEDIUM: Final = Importance.MEDIUM
LOW: Final = Importance.LOW
READ_ONLY: Final = UpdateMode.READ_ONLY
PER_BROKER: Final = UpdateMode.PER_BROKER
CLUSTER_WIDE: Final = UpdateMode.CLUSTER_WIDE


class Default(Enum):
    """Placeholders for a default value."""

    REQUIRED = "required"
    """Kafka has no default: its configuration must name the setting."""
    KAFKA = "kafka"
    """Ottla's default is Kafka's."""


REQUIRED: Final = Default.REQUIRED


class Synonym(NamedTuple):
    """A fallback setting. `factor` converts its unit into that of the setting that refers to it."""

    name: str
    factor: int = 1

    def in_our_unit(self, value: int) -> int:
        """Convert a value of the other setting. Negative ones mean no limit in every unit."""
        return max(value * self.factor, -1) if self.factor != 1 else value


class Setting:
    """A setting of one scope.

    `synonyms` are in order of precedence and, for a broker setting, include its own name. `ottla_default` is set if
    Ottla's default differs from Kafka's. `doc` is required, except for a broker setting that is only the default of a
    topic or group setting.
    """

    __slots__ = (
        "default",
        "doc",
        "importance",
        "internal",
        "name",
        "ottla_default",
        "synonyms",
        "type",
        "update_mode",
        "validator",
    )

    def __init__(
        self,
        name: str,
        type: ConfigType,
        default: Value | Default,
        validator: Validator | None = None,
        importance: Importance = Importance.MEDIUM,
        update_mode: UpdateMode | None = None,
        *,
        synonyms: tuple[Synonym, ...] = (),
        doc: str = "",
        internal: bool = False,
        ottla_default: Value | Default = Default.KAFKA,
    ) -> None:
        self.name = name
        self.type = type
        self.default = default
        self.validator = validator
        self.importance = importance
        self.update_mode = update_mode
        self.synonyms = synonyms
        self.doc = doc
        self.internal = internal
        self.ottla_default = ottla_default

    @property
    def sensitive(self) -> bool:
        """True when the value must never be shown."""
        return self.type is ConfigType.PASSWORD

    @property
    def effective_default(self) -> Value:
        """Ottla's default value."""
        value = self.default if self.ottla_default is Default.KAFKA else self.ottla_default
        return None if isinstance(value, Default) else value

    def parse(self, text: str) -> Value:
        """Parse and validate a value. Raises `ConfigError`."""
        return self.check(self.name, parse_value(self.name, self.type, text))

    def parse_stored(self, text: str) -> Value:
        """Parse a stored value, or return None if it is no longer valid.

        A value accepted by an older version must not fail startup; KIP-1030 raised several minimums.
        """
        try:
            return self.parse(text)
        except ConfigError:
            return None

    def check(self, name: str, value: Value) -> Value:
        """Validate a value. The `ConfigError` mentions `name`, which may be a synonym."""
        return value if self.validator is None else self.validator.check(name, value)

    def format(self, value: Value) -> str | None:
        """Return Kafka's text form of a typed value, None for None."""
        return format_value(self.type, value)


def table(*settings: Setting) -> Mapping[str, Setting]:
    """Index settings by name, in order. Raises `ValueError` for a duplicate."""
    by_name = {setting.name: setting for setting in settings}
    if len(by_name) != len(settings):
        raise ValueError("a setting appears twice in its table")
    return by_name


def inheritors(settings: Mapping[str, Setting], broker_setting: str) -> list[Setting]:
    """Return the topic or group settings that take their default from a broker setting."""
    return [one for one in settings.values() if any(synonym.name == broker_setting for synonym in one.synonyms)]
