"""The error for a read that has reached records which the broker has lost, or found damaged."""

from ottla.errors import CorruptMessage
from ottla.model import TopicPartition


def error_at_gap(partition: TopicPartition, offset: int | None) -> CorruptMessage:
    """Say where the read stopped and what to do, since a broker answers with only an error code.

    `offset` is None if the broker has refused to look up an offset by its time.
    """
    where = "at that time" if offset is None else f"at offset {offset}"
    return CorruptMessage(
        f"{partition}: the records {where} are missing or damaged. The broker's log says which offsets are affected. "
        "Its operator can restore them or give them up with `ottla storage repair`; see docs/operations/repair.md"
    )
