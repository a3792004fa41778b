"""Data directories written by Kafka, and what Kafka reported for them."""

import gzip
import json
from collections.abc import Mapping
from typing import Any

from tests.server.storage.harness import GOLDEN

DIRECTORIES = GOLDEN / "directories"


def expectation(case: str) -> Mapping[str, Any]:
    with gzip.open(DIRECTORIES / f"{case}.json.gz", "rt") as file:
        found: Mapping[str, Any] = json.load(file)
    return found
