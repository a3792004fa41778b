"""The records that the readers of `ottla produce` pass to its sender, singly and in runs."""

from collections.abc import Callable, Iterable, Iterator
from dataclasses import dataclass
from typing import Final

from ottla.common.records.record import Headers

RUN_RECORDS: Final = 1000
"""Converting a record can be slow, so signals are handled after this many."""
RUN_BYTES: Final = 1024 * 1024


@dataclass(slots=True)
class InputRecord:
    """A record to send. `where` locates it in the input, for error messages."""

    where: str
    key: bytes | None
    value: bytes | None
    headers: Headers = ()
    partition: int | None = None
    timestamp_ms: int | None = None


@dataclass(slots=True)
class InputRun:
    """Consecutive records, as one list for each field. Checking and sending whole lists needs no object per record."""

    where: Callable[[int], str]
    keys: list[bytes | None]
    values: list[bytes | None]
    headers: list[Headers]
    partitions: list[int | None]
    timestamps_ms: list[int | None]

    @classmethod
    def like(cls, common: InputRecord, values: list[bytes | None], where: Callable[[int], str]) -> InputRun:
        """Return records that differ from `common` only in their values."""
        count = len(values)
        keys, headers, partitions = [common.key] * count, [common.headers] * count, [common.partition] * count
        return cls(where, keys, values, headers, partitions, [common.timestamp_ms] * count)

    @classmethod
    def of(cls, records: list[InputRecord]) -> InputRun:
        """Return the run that has these records."""
        return cls(
            lambda index: records[index].where,
            [record.key for record in records],
            [record.value for record in records],
            [record.headers for record in records],
            [record.partition for record in records],
            [record.timestamp_ms for record in records],
        )

    def __len__(self) -> int:
        return len(self.values)

    def __iter__(self) -> Iterator[InputRecord]:
        places = map(self.where, range(len(self)))
        return map(
            InputRecord, places, self.keys, self.values, self.headers, self.partitions, self.timestamps_ms, strict=False
        )


def runs_of(records: Iterable[InputRecord]) -> Iterator[InputRun]:
    """Gather records into runs. If making a record fails, the records before it are yielded first."""
    gathered: list[InputRecord] = []
    size_bytes = 0
    try:
        for record in records:
            gathered.append(record)
            size_bytes += len(record.value or b"")
            if len(gathered) == RUN_RECORDS or size_bytes >= RUN_BYTES:
                yield InputRun.of(gathered)
                gathered, size_bytes = [], 0
    except Exception:
        yield InputRun.of(gathered)
        raise
    yield InputRun.of(gathered)
