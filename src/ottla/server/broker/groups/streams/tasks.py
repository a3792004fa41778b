"""Tasks, and their form in messages and records: one list per role, grouped by subtopology."""

from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from enum import IntEnum
from itertools import chain, repeat
from typing import NamedTuple, Protocol


class Role(IntEnum):
    ACTIVE = 0
    """Processes records."""
    STANDBY = 1
    """Keeps a copy of the state."""
    WARMUP = 2
    """Restores the state before becoming active. As in Kafka 4.4, the assignor does not use it."""


class Task(NamedTuple):
    """One partition of a subtopology's inputs, in one role."""

    subtopology_id: str
    partition: int
    role: Role = Role.ACTIVE

    def as_role(self, role: Role) -> Task:
        return self if role is self.role else Task(self.subtopology_id, self.partition, role)


type TaskOffsets = Mapping[Task, int]
"""The sum of each task's changelog offsets. Keys have the default role."""


class TaskRow(Protocol):
    subtopology_id: str
    partitions: list[int]


def read_tasks(*rows_by_role: Iterable[TaskRow]) -> frozenset[Task]:
    """Flatten the lists of active, standby and warm-up tasks."""
    return frozenset(
        chain.from_iterable(
            tasks_of(row.subtopology_id, row.partitions, role)
            for role, rows in zip(Role, rows_by_role, strict=True)
            for row in rows
        )
    )


def tasks_of(subtopology_id: str, partitions: Iterable[int], role: Role = Role.ACTIVE) -> Iterator[Task]:
    """Return a task for each partition, faster than the constructor."""
    return map(tuple.__new__, repeat(Task), zip(repeat(subtopology_id), partitions, repeat(role)))


def task_rows[RowT](tasks: Iterable[Task], row_class: Callable[..., RowT]) -> list[list[RowT]]:
    """Return the sorted lists of active, standby and warm-up tasks."""
    by_role: list[defaultdict[str, list[int]]] = [defaultdict(list) for _ in Role]
    for subtopology_id, partition, role in tasks:
        by_role[role][subtopology_id].append(partition)
    return [[row_class(subtopology_id=key, partitions=sorted(rows[key])) for key in sorted(rows)] for rows in by_role]
