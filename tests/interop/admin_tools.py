"""Kafka's administration tools on one broker."""

from __future__ import annotations

from tests.interop.brokers import KAFKA_HOME
from tests.interop.clients.client import run
from tests.interop.clients.console import QUICK_JVM


class Tools:
    """Kafka's tools on one broker."""

    def __init__(self, address: str) -> None:
        self.address = address

    def __call__(self, tool: str, *arguments: str) -> str:
        where = ["--bootstrap-server", self.address]
        if tool == "kafka-cluster":  # takes it behind its verb, all others in front of it
            where, arguments = [arguments[0], *where], arguments[1:]
        return run([str(KAFKA_HOME / f"bin/{tool}.sh"), *where, *arguments], environment=QUICK_JVM)

    def configs(self, *arguments: str) -> str:
        return self("kafka-configs", *arguments)
