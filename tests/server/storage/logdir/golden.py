"""Golden data directories and their expected contents."""

import gzip
import hashlib
import json
import tarfile
from collections.abc import Iterator
from pathlib import Path
from typing import Any

from ottla.model import TopicId, TopicPartition, parse_uuid
from tests.server.storage.harness import GOLDEN

CASES = (
    "compacted",
    "groups",
    "metadata",
    "multi-dir",
    "older",
    "plain",
    "timestamps",
    "torn",
    "transactions",
    "two-nodes",
    "unclean",
    "upgrade-levels-3.9-iv0",
    "upgrade-levels-4.0-iv3",
)
ADOPTED = {("torn", TopicPartition("compacted-later", 0))}
"""Its `partition.metadata` was deleted: Kafka puts the records aside and starts empty, we keep them."""
KEEP_TRANSACTIONS_OPEN = {"transaction.abort.timed.out.transaction.cleanup.interval.ms": "2147483647"}
"""For a broker on the real clock. The open transactions of the cases have timed out since they were recorded."""
LONG_VALUE_BYTES = 160


def expectation(case: str) -> dict[str, Any]:
    with gzip.open(GOLDEN / "directories" / f"{case}.json.gz", "rt", encoding="utf-8") as file:
        found: dict[str, Any] = json.load(file)
    return found


def partitions_of(expected: dict[str, Any]) -> Iterator[tuple[TopicPartition, TopicId, dict[str, Any]]]:
    for topic, facts in expected["topics"].items():
        for number, partition in facts["partitions"].items():
            yield TopicPartition(topic, int(number)), TopicId(parse_uuid(facts["id"])), partition


def log_directories(directory: Path) -> list[Path]:
    """The log directories of a case's broker; the other node's is no business of ours."""
    return sorted(path for path in directory.glob("kafka-logs*") if not path.name.endswith("-controller"))


def digest(value: bytes | None) -> str | None:
    if value is None:
        return None
    return hashlib.sha256(value).hexdigest() if len(value) > LONG_VALUE_BYTES else value.hex()


def unpack(case: str, directory: Path) -> list[Path]:
    with tarfile.open(GOLDEN / "directories" / f"{case}.tar.gz") as archive:
        archive.extractall(directory, filter="fully_trusted")
    return log_directories(directory)
