"""The failures of a tool, as its user reads them."""

from ottla.client.errors import ClusterUnreachable
from ottla.errors import KafkaError


class Refused(Exception):
    """The tool has failed. The message is shown to the user."""


class Unreachable(Refused):
    """A service other than the cluster cannot be reached."""


def describe_error(error: KafkaError) -> str:
    """Describe an error in one line, with Kafka's error name."""
    if isinstance(error, ClusterUnreachable):
        tried = "; ".join(f"{address} ({reason})" for address, reason in error.failures.items())
        return f"cannot reach the cluster: tried {tried}. Is a broker running? Set its address with -b HOST:PORT"
    text = " ".join(str(error).split()) or error.sentence
    return f"{text} [{error.name}]"
