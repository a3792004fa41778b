"""Why a topic cannot be read as a table."""

from ottla.common.schemas.paths import path_of

type Path = tuple[str, ...]
"""The names that lead to a nested field."""


class TableError(Exception):
    """A topic cannot be read as a table, or a query on it is invalid."""


class RecordMismatch(TableError):
    """A record cannot be decoded, or does not fit the table's columns without a change.

    Attributes:
        topic: The record's topic.
        partition: Its partition.
        offset: Its offset.
        problem: What does not fit.
    """

    def __init__(self, topic: str, partition: int, offset: int, problem: str) -> None:
        super().__init__(topic, partition, offset, problem)
        self.topic, self.partition, self.offset, self.problem = topic, partition, offset, problem

    def __str__(self) -> str:
        return (
            f"{self.topic}-{self.partition} at offset {self.offset}: {self.problem}; sample=None takes the columns "
            'from all records, and on_error="column" keeps those that do not fit'
        )


class UnknownPolicy(TableError):
    """A table depends on whether its topic is compacted, and the reader may not see that."""

    def __init__(self, topic: str, problem: str) -> None:
        super().__init__(topic, problem)
        self.topic = topic
        self.problem = f"{problem}, but seeing whether {topic!r} is compacted needs the permission DescribeConfigs"

    def __str__(self) -> str:
        return f"{self.problem}; pass latest=True for the latest record of each key, or latest=False for all records"


class Unfit(ValueError):
    """At least one of the values that were decoded together does not fit. The caller finds out which."""

    def __init__(self, problem: object, path: Path = ()) -> None:
        super().__init__(f"{path_of(path)}: {problem}" if path else str(problem))
