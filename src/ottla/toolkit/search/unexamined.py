"""Count the records that a search could not examine, which every caller reports."""

from typing import Final, NamedTuple

from ottla.model import TopicPartition

MAX_REASON: Final = 1000


class UnexaminedRecord(NamedTuple):
    partition: TopicPartition
    offset: int
    reason: str

    def __str__(self) -> str:
        return f"{self.partition} at offset {self.offset}: {self.reason[:MAX_REASON]}"


class Unexamined:
    """Their number, and the first one. It is false while there are none."""

    def __init__(self) -> None:
        self.count = 0
        self.first: UnexaminedRecord | None = None

    def add(self, partition: TopicPartition, offset: int, reason: str) -> None:
        self.count += 1
        self.first = self.first or UnexaminedRecord(partition, offset, reason)

    def __bool__(self) -> bool:
        return self.count > 0

    def __str__(self) -> str:
        if self.count == 1:
            return f"1 record could not be examined, in {self.first}"
        return f"{self.count:,} records could not be examined, the first in {self.first}"
