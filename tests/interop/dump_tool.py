"""Kafka's log dump tool."""

from __future__ import annotations

import re

from tests.interop.brokers import KAFKA_HOME
from tests.interop.clients.client import run
from tests.interop.clients.console import QUICK_JVM

COMPLAINT = re.compile(r"(?i)exception|error|invalid|corrupt|mismatch|unexpected|could not|non-consecutive|not valid")


def dump(*arguments: str) -> str:
    return run([str(KAFKA_HOME / "bin/kafka-dump-log.sh"), *arguments], environment=QUICK_JVM)


def complaints(printed: str) -> list[str]:
    """Return the lines that speak of damage; `isvalid: true` and field names are no complaint."""
    lines = (line for line in printed.splitlines() if "isvalid: true" not in line or "isvalid: false" in line)
    return [line for line in lines if COMPLAINT.search(line)]
