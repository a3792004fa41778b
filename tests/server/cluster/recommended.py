"""The clients' settings of docs/cluster/clients.md. Tests of failover use either these or the defaults."""

import re
from pathlib import Path

GUIDE = Path(__file__).parents[3] / "docs/cluster/clients.md"


def recommended_settings(library):
    """Return the block of properties that follows the guide's "For librdkafka" or "For Kafka's Java client"."""
    (block,) = re.findall(rf"(?m)^For .*{library}.*:\n\n```properties\n([^`]+)```", GUIDE.read_text())
    return dict(line.split("=") for line in block.splitlines())
