"""Every quota of Kafka 4.4, as AlterClientQuotas names them (KIP-546, KIP-612)."""

from typing import Final

from ottla.common.config.setting import DOUBLE, INT, LONG, MEDIUM, Setting, table
from ottla.common.config.validators import at_least
from ottla.common.config.values import INT32_MAX, INT64_MAX

USER_AND_CLIENT_QUOTAS: Final = table(
    Setting("consumer_byte_rate", LONG, INT64_MAX, None, MEDIUM,
            doc="Bytes per second that the consumers may fetch from this broker before they are throttled."),
    Setting("controller_mutation_rate", DOUBLE, 2147483647.0, None, MEDIUM,
            doc="Partitions per second that may be created and deleted before the client is throttled."),
    Setting("producer_byte_rate", LONG, INT64_MAX, None, MEDIUM,
            doc="Bytes per second that the producers may send to this broker before they are throttled."),
    Setting("request_percentage", DOUBLE, 2147483647.0, None, MEDIUM,
            doc="Fraction of a thread's time, in percent, that requests may take before the client is throttled."),
)  # fmt: skip
"""The quotas of a user, a client id, or both."""

IP_QUOTAS: Final = table(
    Setting("connection_creation_rate", INT, INT32_MAX, at_least(0), MEDIUM,
            doc="Connections per second that an address may open before it is throttled."),
)  # fmt: skip
"""The quotas of an IP address."""
