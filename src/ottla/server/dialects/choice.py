"""Select the wire protocol of each listener. Unused protocols are not imported, to keep startup fast."""

from collections.abc import Callable

from ottla.common.config.listeners import JAFKA, JAFKA_HTTP, LITE, Listener
from ottla.common.protocol.connection import ReceiveBuffers
from ottla.common.system.random_ids import random_below
from ottla.server.broker.broker import Broker
from ottla.server.dialects.kafka.admission import Admission
from ottla.server.dialects.kafka.dialect import KafkaDialect
from ottla.server.dialects.session import Dialect
lazy from ottla.server.broker.adapters.jafka_topics import ByteLogs, JafkaTopics, JafkaTopicSettings
lazy from ottla.server.dialects.jafka.handlers import JafkaHandlers
lazy from ottla.server.dialects.jafka.http import JafkaHttpDialect
lazy from ottla.server.dialects.jafka.password import password_check
lazy from ottla.server.dialects.jafka.session import JafkaDialect
lazy from ottla.server.dialects.lite.session import LiteDialect


class Dialects:
    """The dialects of one broker. All Kafka listeners share one."""

    __slots__ = ("_broker", "_jafka", "_jafka_logs", "_kafka")

    def __init__(
        self, broker: Broker, jafka_logs: Callable[[], ByteLogs], admission: Admission, buffers: ReceiveBuffers
    ) -> None:
        """`jafka_logs` returns the Jafka log store. It is called only if a Jafka listener is configured."""
        self._broker = broker
        self._jafka_logs = jafka_logs
        self._jafka: JafkaHandlers | None = None
        self._kafka = KafkaDialect(broker, broker.config.socket_request_max_bytes, admission, buffers)

    def of(self, listener: Listener) -> Dialect:
        """Return the dialect of a listener."""
        if listener.security_protocol == LITE:
            return self._lite(listener)
        if listener.security_protocol in (JAFKA, JAFKA_HTTP):
            return self._jafka_at(listener)
        return self._kafka

    def _lite(self, listener: Listener) -> Dialect:
        config = self._broker.config
        return LiteDialect(
            self._broker,
            keep_alive=config.listener_get(listener.name, "ottla.lite.keep.alive") is True,
            errors_close=config.listener_get(listener.name, "ottla.lite.errors") == "close",
            max_request_bytes=config.listener_integer(listener.name, "socket.request.max.bytes"),
        )

    def _jafka_at(self, listener: Listener) -> Dialect:
        if self._jafka is None:
            self._jafka = self._make_jafka()
        max_request_bytes = self._broker.config.listener_integer(listener.name, "socket.request.max.bytes")
        if listener.security_protocol == JAFKA_HTTP:
            return JafkaHttpDialect(self._jafka, max_request_bytes)
        return JafkaDialect(self._jafka, max_request_bytes)

    def _make_jafka(self) -> JafkaHandlers:
        config = self._broker.config
        return JafkaHandlers(
            JafkaTopics(self._broker, self._jafka_logs(), JafkaTopicSettings.from_config(config)),
            is_password=password_check(config.text("ottla.jafka.password")),
            random_below=random_below,
            max_response_bytes=config.fetch_max_bytes,
        )
