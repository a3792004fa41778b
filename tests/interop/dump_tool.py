"""Kafka's log dump tool."""

import re

from tests.interop.clients.scripts import script_output

COMPLAINT = re.compile(r"(?i)exception|error|invalid|corrupt|mismatch|unexpected|could not|non-consecutive|not valid")


def dump(*arguments: str) -> str:
    return script_output("kafka-dump-log", *arguments)


def complaints(printed: str) -> list[str]:
    """Return the lines that speak of corruption; `isvalid: true` and field names are no complaint."""
    lines = (line for line in printed.splitlines() if "isvalid: true" not in line or "isvalid: false" in line)
    return [line for line in lines if COMPLAINT.search(line)]
