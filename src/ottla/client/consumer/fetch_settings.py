"""The settings of a consumer's fetches."""

from dataclasses import dataclass
from typing import TYPE_CHECKING

from ottla.client.arguments.validation import NON_NEGATIVE_INT32, POSITIVE, check_settings
from ottla.model import IsolationLevel

if TYPE_CHECKING:
    from ottla.client.arguments.forms import ConvertedField, IsolationLevelLike


@dataclass(frozen=True, slots=True)
class FetchSettings:
    """Fetch settings. Most have the names of Kafka's consumer settings.

    Attributes:
        fetch_min_bytes: The broker waits for this much data before responding.
        fetch_max_wait_ms: The limit of that wait.
        fetch_max_bytes: The size limit of a response.
        max_partition_fetch_bytes: The size limit per partition in a response.
        max_buffered_bytes: Fetching stops while unpaused partitions have this much buffered. Not a Kafka setting.
        isolation_level: "read_uncommitted" also returns the records of open and aborted transactions.
        auto_offset_reset: Where to start without a valid position: "earliest", "latest", "none" (raise an error), or an
            ISO 8601 age such as "by_duration:P7D" (KIP-1106).
        check_crcs: Whether to verify batch checksums.
        client_rack: Lets the leader select a nearby replica to read from.
    """

    fetch_min_bytes: int = 1
    fetch_max_wait_ms: int = 500
    fetch_max_bytes: int = 52_428_800
    max_partition_fetch_bytes: int = 1_048_576
    max_buffered_bytes: int = 67_108_864
    if not TYPE_CHECKING:  # first, because the reference shows that one
        isolation_level: IsolationLevel = IsolationLevel.READ_COMMITTED
    else:
        isolation_level: ConvertedField[IsolationLevelLike, IsolationLevel] = ConvertedField()
    auto_offset_reset: str = "earliest"
    check_crcs: bool = True
    client_rack: str = ""

    def __post_init__(self) -> None:
        check_settings(
            self,
            fetch_min_bytes=NON_NEGATIVE_INT32,
            fetch_max_wait_ms=NON_NEGATIVE_INT32,
            fetch_max_bytes=NON_NEGATIVE_INT32,
            max_partition_fetch_bytes=NON_NEGATIVE_INT32,
            max_buffered_bytes=POSITIVE,
        )
