"""The topics of one query, and which of their records it reads.

A compacted topic is a table, in which a customer who has not changed for a year is still current. So if a query joins
it with a log of sales, `--from @-1h` is meant for the sales alone. But DuckDB names the topics one at a time. A topic
is therefore opened on a guess, and again if `settle` finds that the guess was wrong.
"""

from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import replace
from typing import NamedTuple

from ottla.toolkit.manage.positions import END, START, Anchor, Position
from ottla.toolkit.tables.errors import TableError, UnknownPolicy
from ottla.toolkit.tables.sampling import ScanOptions
from ottla.toolkit.tables.scan import TopicScan


class Selection(NamedTuple):
    """The records that the user has chosen."""

    partitions: Collection[int] | None = None
    start: Position = START
    end: Position = END

    def for_whole_table(self) -> Selection:
        """An end time still applies, and gives the table as it was at that time."""
        return Selection(end=self.end if self.end.kind is Anchor.TIME else END)


class QueryTopics:
    """Opens the topics of a query.

    Args:
        open_topic: Reads the sample of a topic.
        look_up_policy: Returns whether a topic is compacted, or None if the reader may not see that.
        policies: Whether single topics are compacted, according to the user.
    """

    def __init__(
        self,
        open_topic: Callable[[str, Selection, ScanOptions], TopicScan],
        look_up_policy: Callable[[str], bool | None],
        selection: Selection,
        options: ScanOptions,
        policies: Mapping[str, bool],
    ) -> None:
        self.options = replace(options, is_for_query=True)
        self._has_log: bool | None = None
        """Whether the query reads a topic that is not compacted."""
        self._open_topic, self._look_up_policy = open_topic, look_up_policy
        self._selection = selection
        self._is_cut = selection != selection.for_whole_table()
        self._named = set(policies)
        self._policies: dict[str, bool | None] = dict(policies)
        self._scans: dict[tuple[str, bool], TopicScan] = {}

    def expect(self, *, has_log: bool) -> None:
        """Guess whether the query reads a topic that is not compacted, unless that is known."""
        if self._has_log is None:
            self._has_log = has_log

    def scan(self, topic: str) -> TopicScan:
        """Raises `UnknownPolicy`, and the errors of a scan."""
        is_whole = self._is_whole(topic)
        if (topic, is_whole) not in self._scans:
            latest = self._is_compacted(topic) if self.options.latest is None else self.options.latest
            selection = self._selection.for_whole_table() if is_whole else self._selection
            self._scans[topic, is_whole] = self._open_topic(topic, selection, replace(self.options, latest=latest))
        return self._scans[topic, is_whole]

    def settle(self, topics: Collection[str], joins: Iterable[tuple[str, str]]) -> bool:
        """Take the query's topics and joins, and return whether a topic must be opened again. Raises `TableError`."""
        if strangers := self._named.difference(topics):
            raise TableError(f"--compacted or --not-compacted names {min(strangers)!r}, which the query does not read")
        if not self._is_cut:
            return False
        unknown = [topic for topic in topics if self._is_compacted(topic) is None]
        if unknown and len(topics) > 1 and self.options.latest is None:
            raise UnknownPolicy(unknown[0], "a join reads all of a compacted topic, and only a range of other topics")
        before = list(map(self._is_whole, topics))
        self._has_log = not all(map(self._is_compacted, topics))
        cuts_tables = self._selection.start != START and not self._has_log and self.options.latest is not False
        for one, other in joins:
            if cuts_tables and one != other and one in topics and other in topics:
                raise TableError(
                    f"--from would cut both compacted topics, {one!r} and {other!r}, so the join would lose rows; "
                    "instead, write a condition on one topic, such as where NAME._timestamp >= now() - interval 1 day"
                )
        return before != list(map(self._is_whole, topics))

    def _is_whole(self, topic: str) -> bool:
        return bool(self._is_cut and self._has_log and self._is_compacted(topic))

    def _is_compacted(self, topic: str) -> bool | None:
        if topic not in self._policies:
            self._policies[topic] = self._look_up_policy(topic)
        return self._policies[topic]
