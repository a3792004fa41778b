"""Positions in a partition as people write them, such as `start`, `22`, `-10` or `@-2h`, and their offsets.

The commands, the console and `read_topic` all parse, check and resolve them here. A `Use` says which kinds a caller
takes, so that a check which is added for one caller also reaches the others.
"""

from collections.abc import Awaitable, Callable, Collection, Mapping
from enum import Enum
from typing import TYPE_CHECKING, Final, NamedTuple

from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.times import ExactTime, format_time, is_plausible, parse_time
from ottla.errors import KafkaError
from ottla.model import TopicPartition
lazy from ottla.client.requests.list_offsets import OffsetAndTimestamp

if TYPE_CHECKING:
    TimeLookup = Callable[
        [Mapping[TopicPartition, int]], Awaitable[Mapping[TopicPartition, OffsetAndTimestamp | KafkaError | None]]
    ]
    """`Admin.list_offsets` or `Consumer.offsets_for_times`."""

_MAX_AHEAD_MS: Final = 300_000  # allows for wrong clocks, but not for a forgotten time zone
_SYNONYMS: Final = {"earliest": "start", "beginning": "start", "oldest": "start", "latest": "end", "newest": "end"}


class Anchor(Enum):
    """The kind of a position, which says what its number counts from. The values are the names in messages."""

    START = "start"
    END = "end"
    OFFSET = "OFFSET"
    LAST = "-N"  # counts back from the end
    SHIFT = "+N, -N"  # counts from a group's committed offset
    TIME = "@TIME"


class Position(NamedTuple):
    """`number` is the offset, the signed count, or the time in milliseconds."""

    kind: Anchor
    number: int = 0


class Use(NamedTuple):
    """The forms that a command accepts, the warning for a time in the future, and the flag to suggest instead."""

    kinds: tuple[Anchor, ...]
    harm: str = ""
    option: str = ""


START: Final = Position(Anchor.START)
END: Final = Position(Anchor.END)

READ_FROM: Final = Use((Anchor.START, Anchor.END, Anchor.OFFSET, Anchor.LAST, Anchor.TIME), "reading begins at the end")
READ_UNTIL: Final = Use(READ_FROM.kinds)
TRIM: Final = Use(
    (Anchor.OFFSET, Anchor.TIME, Anchor.END),
    "records up to the present would be deleted",
    "to delete all, use --before end",
)
RESET: Final = Use(
    (Anchor.START, Anchor.END, Anchor.OFFSET, Anchor.SHIFT, Anchor.TIME),
    "the group would skip its unread records",
    "to do that, use --to end",
)


class InvalidPosition(ValueError):
    """The text is no position of a kind that is allowed."""


class Resolved(NamedTuple):
    """A position's offset within a log. If that is not the requested one, `remark` continues "The partition ..."."""

    offset: int
    remark: str | None = None


def parse_position(text: str, use: Use, now_ms: int) -> Position:
    """Parse a position, and doubt a time that is probably a mistake. Raises `InvalidPosition` or `InvalidTime`."""
    word = _SYNONYMS.get(text, text)
    position = {"start": START, "end": END}.get(word)
    if word.startswith("@"):
        position = Position(Anchor.TIME, _checked_time(word[1:], use, now_ms))
    elif word.isdecimal():
        position = Position(Anchor.OFFSET, int(word))
    elif word.startswith(("+", "-")) and word[1:].isdecimal():
        counts_from_end = word.startswith("-") and Anchor.LAST in use.kinds
        position = Position(Anchor.LAST if counts_from_end else Anchor.SHIFT, int(word))
    if position is None or position.kind not in use.kinds:
        *others, last = (kind.value for kind in use.kinds)
        raise InvalidPosition(f"expected {', '.join(others)} or {last}, got {text!r}")
    return position


def _checked_time(text: str, use: Use, now_ms: int) -> int:
    time_ms = parse_time(text, now_ms)
    if use.harm and time_ms > now_ms + _MAX_AHEAD_MS:
        doubt(f"{use.harm}, because {format_time(time_ms)} is in the future", use.harm, option=use.option)
    elif text.isdecimal() and not is_plausible(time_ms):
        option = "for an offset, leave out the @" if Anchor.OFFSET in use.kinds else ""
        doubt(f"{text} is a time in the first days of 1970", option=option)
    return time_ms


async def resolve(
    position: Position,
    logs: Mapping[TopicPartition, range],
    look_up: TimeLookup,
    committed: Mapping[TopicPartition, int] = {},
) -> dict[TopicPartition, Resolved]:
    """Return a position's offset in each log, or the nearest one that the log has. Raises `KafkaError`.

    `logs` are looked up first and bound the result, so a record that is appended meanwhile is never skipped or
    deleted. A shift needs the `committed` offset of each partition.
    """
    if position.kind is Anchor.TIME:
        found = await look_up(dict.fromkeys(logs, ExactTime(position.number)))
        return {key: _at_time(found[key], log) for key, log in logs.items()}
    if position.kind is Anchor.SHIFT:
        return {key: _nearest(committed[key] + position.number, log) for key, log in logs.items()}
    return {key: _within(position, log) for key, log in logs.items()}


def _at_time(found: OffsetAndTimestamp | KafkaError | None, log: range) -> Resolved:
    if isinstance(found, KafkaError):
        raise found  # if it counted as "no such record", a trim would delete the whole log
    if found is None or found.offset < 0:
        return Resolved(log.stop, "has no record at or after that time")
    return Resolved(_nearest(found.offset, log).offset)


def _within(position: Position, log: range) -> Resolved:
    if position.kind is Anchor.START:
        return Resolved(log.start)
    if position.kind is Anchor.OFFSET:
        return _nearest(position.number, log)
    assert position.kind in (Anchor.END, Anchor.LAST), position
    return _nearest(log.stop + position.number, log)


def _nearest(offset: int, log: range) -> Resolved:
    if offset < log.start:
        return Resolved(log.start, f"begins at {log.start}, and {offset} is before that")
    if offset > log.stop:
        return Resolved(log.stop, f"ends at {log.stop}, and {offset} is after that")
    return Resolved(offset)


def missed_starts(
    position: Position, logs: Mapping[TopicPartition, range], starts: Mapping[TopicPartition, Resolved]
) -> list[str]:
    """Describe each log that lacks the offset at which a read should begin. Offset 0 is a way to say "start"."""
    return [
        f"{key} has offsets {logs[key].start} to {logs[key].stop}, so reading begins at {start.offset}"
        for key, start in starts.items()
        if start.remark and position.kind is Anchor.OFFSET and position.number
    ]


def describe_open_transaction(partition: TopicPartition, offset: int) -> str:
    """Explain why a read of committed records ends before the end of the log."""
    return f"{partition} has an open transaction at offset {offset}: no later record is read, even if it is committed"


def check_order(start: Position, until: Position, lengths: Collection[int] = ()) -> None:
    """Doubt swapped bounds. Those of different kinds only show in the `lengths` from start to end in each partition."""
    is_reversed = min(lengths, default=0) < 0 and max(lengths) <= 0
    if is_reversed or (start.kind is until.kind and until.number < start.number):
        doubt("the range ends before it starts, so nothing is read", option="swap --from and --until")


def check_one_offset(
    position: Position, moves: Mapping[TopicPartition, range], *, names_topics: bool, names_partitions: bool
) -> None:
    """Doubt an offset or a shift that applies to several unnamed partitions, if one of them loses records.

    `moves` leads from each partition's beginning or committed offset to the new one. A partition that is already at
    the offset counts too, because the offset was probably read from that partition and is wrong for the others.
    """
    is_counted = position.kind in (Anchor.OFFSET, Anchor.SHIFT) and position.number > 0
    if not is_counted or all(move.stop <= move.start for move in moves.values()):
        return
    offset = position.number if position.kind is Anchor.OFFSET else None
    affected = [key for key, move in moves.items() if move.start != move.stop or move.start == offset]
    target = f"moved forward by {position.number}" if offset is None else f"set to {offset}"
    reason = f"each partition has its own offsets, but {len(affected):,} partitions would be {target}"
    problem = f"records may be lost, because {reason}"
    if not names_partitions and len({key.partition for key in affected}) > 1:
        doubt(problem, option="select with --partition")
    elif not names_topics and len({key.topic for key in affected}) > 1:
        doubt(problem, option="select with --topic")
