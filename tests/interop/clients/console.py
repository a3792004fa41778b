"""Kafka's own Java clients, through its console producer and consumer."""

from collections.abc import Callable, Mapping, Sequence

from tests.interop.brokers import KAFKA_HOME, QUICK_JVM
from tests.interop.clients.client import BATCH_BYTES, Acks, Client, Codec, Row, format_rows, parse_rows, run_while
from tests.interop.clients.scripts import script_output


class ConsoleClient(Client):
    name = "kafka-clients"

    def create_topic(self, topic: str, configs: Mapping[str, str] | None = None) -> None:
        flags = [text for name, value in (configs or {}).items() for text in ("--config", f"{name}={value}")]
        self._run("kafka-topics", "--create", "--topic", topic, "--partitions", "1", *flags)

    def produce(
        self,
        topic: str,
        rows: Sequence[Row],
        *,
        codec: Codec = "none",
        acks: Acks = -1,
        is_idempotent: bool = False,
    ) -> None:
        settings = {
            "enable.idempotence": str(is_idempotent).lower(),
            "max.request.size": BATCH_BYTES,
            "buffer.memory": BATCH_BYTES * 8,
        }
        flags = [text for name, value in settings.items() for text in ("--command-property", f"{name}={value}")]
        self._run(
            "kafka-console-producer",
            *("--topic", topic, "--compression-codec", codec, "--request-required-acks", str(acks)),
            *("--reader-property", "parse.key=true"),
            *("--request-timeout-ms", "30000"),  # after its default of 1.5 s it sends the records again
            *flags,
            text=format_rows(rows),
        )

    def consume(self, topic: str, count: int, *, offset: int = 0) -> list[Row]:
        return parse_rows(script_output("kafka-console-consumer", *self._consumer_flags(topic, str(offset), count)))

    def consume_new(self, topic: str, produce: Callable[[], None]) -> Row:
        script = ["env", *map("=".join, QUICK_JVM.items()), str(KAFKA_HOME / "bin/kafka-console-consumer.sh")]
        return parse_rows(run_while([*script, *self._consumer_flags(topic, "latest", 1)], produce))[0]

    def _consumer_flags(self, topic: str, offset: str, count: int) -> list[str]:
        return [
            *("--bootstrap-server", self.address, "--topic", topic, "--partition", "0"),
            *("--offset", offset, "--max-messages", str(count), "--timeout-ms", "20000"),
            *("--formatter-property", "print.key=true"),
        ]

    def _run(self, tool: str, *arguments: str, text: str = "") -> None:
        script_output(tool, "--bootstrap-server", self.address, *arguments, text=text)
