"""What clients have sent and observed, and the safety rules that every response must obey.

The model shares no code with the broker. An operation without a response may or may not have happened; the first
observation decides, and all later ones must agree.
"""

import itertools
from dataclasses import dataclass, field

DAY_MS = 86_400_000
WEEK_MS = 7 * DAY_MS
MAX_BYTES_PER_OFFSET = 150
OPEN, COMMITTING, COMMITTED, ABORTED = "open", "committing", "committed", "aborted"


class Violation(Exception):
    """The broker broke a rule."""

    def __init__(self, kind, detail):
        super().__init__(f"{kind}: {detail}")


def require(condition, kind, *details):
    if not condition:
        raise Violation(kind, " ".join(map(str, details)))


@dataclass(eq=False)
class Transaction:
    state: str = OPEN

    def request_commit(self):
        if self.state == OPEN:
            self.state = COMMITTING

    def observe_commit(self, evidence):
        require(self.state in (COMMITTING, COMMITTED), "aborted or partial transaction", evidence)
        self.state = COMMITTED

    def observe_abort(self, evidence):
        require(self.state != COMMITTED, "lost write", evidence)
        self.state = ABORTED


@dataclass(eq=False)
class Write:
    """A record or an offset commit. Its serial number is its value."""

    serial: int
    timestamp_ms: int
    transaction: Transaction
    """Outside a transaction, one that is already committed."""
    key: bytes | None = None
    producer: tuple | None = None
    offset: int | None = None
    is_acknowledged: bool = False
    is_tombstone: bool = False
    sent_at: float = 0
    """For an offset commit, the monotonic time."""


@dataclass(eq=False)
class Topic:
    name: str
    topic_id: bytes
    settings: dict
    partitions: list = field(default_factory=list)
    is_deleted: bool = False
    """Set before the deletion is requested. Nothing is promised from then on."""
    is_tampered_with: bool = False
    """Set before a drill changes its files."""

    @property
    def is_compacted(self):
        return "compact" in self.settings.get("cleanup.policy", "delete")

    @property
    def is_jafka(self):
        return self.settings.get("ottla.format") == "jafka"

    def retention(self, unit):
        """Return the limit in `ms` or `bytes`, or None."""
        limit = self.settings.get(f"retention.{unit}", WEEK_MS if unit == "ms" else -1)
        return limit if limit >= 0 and "delete" in self.settings.get("cleanup.policy", "delete") else None


class Partition:
    def __init__(self, model, topic, index):
        self.topic = topic
        self.index = index
        self.writes = {}
        self.by_offset = {}
        self.start_offset = self.end_offset = self.trimmed_to = 0
        self.deleted_to = 0
        """The highest acknowledged trim, whereas `trimmed_to` is the highest that may have happened."""
        self.stable_offset = 0
        """Follows the last record that any consumer has received."""
        self.commits = {}
        """Offset commits by group, in the order in which they were sent."""
        self._model = model

    def __repr__(self):
        return f"{self.topic.name}-{self.index}"

    def new_write(self, timestamp_ms, key, producer, transaction=None):
        write = Write(next(self._model.serials), timestamp_ms, transaction or Transaction(COMMITTED), key, producer)
        self.writes[write.serial] = write
        return write

    def observe_offset(self, write, offset):
        """A Produce or Fetch response has shown where a record is stored."""
        if write.offset != offset:
            require(write.offset is None, "duplicate", self, write, "is also at", offset)
            require(self.by_offset.setdefault(offset, write) is write, "reused offset", self, offset, write)
            write.offset = offset
            self.end_offset = max(self.end_offset, offset + 1)

    def observe_record(self, record):
        """A `read_committed` consumer has received a record."""
        write = self.writes.get(int(record.value or record.headers[0][1]))
        require(write is not None and write.key == record.key, "invented record", self, record)
        self.observe_offset(write, record.offset)
        write.transaction.observe_commit((self, write))
        self.stable_offset = max(self.stable_offset, record.offset + 1)

    def observe_range(self, offsets, records):
        """A `read_committed` consumer has received exactly these records for a range of offsets."""
        received = [record.offset for record in records]
        require(received == sorted(set(received)), "reordered", self, received)
        for record in records:
            self.observe_record(record)
        for offset in sorted(set(offsets).difference(received)):
            write = self.by_offset.get(offset)
            if write is not None and not self.may_be_compacted(offset):
                write.transaction.observe_abort((self, write))

    def observe_bounds(self, start_offset, high_watermark, known_end_offset):
        """`known_end_offset` is the value of `end_offset` when the request was sent."""
        require(high_watermark >= known_end_offset, "lost write", self, "ends at", high_watermark, known_end_offset)
        for offset in range(max(self.start_offset, self.trimmed_to), start_offset):
            write = self.by_offset.get(offset)
            if write is not None and write.transaction.state == COMMITTED:
                may_be_deleted = self._has_expired(write, high_watermark - offset) or self.may_be_compacted(offset)
                require(may_be_deleted, "deleted too early", self, write)
        self.start_offset = max(self.start_offset, start_offset)
        self.end_offset = max(self.end_offset, high_watermark)

    def acknowledge_trim(self, offset):
        self.deleted_to = max(self.deleted_to, offset)

    def observe_start(self, start_offset, known_deleted_to):
        """`known_deleted_to` is the value of `deleted_to` when the request was sent."""
        require(start_offset >= known_deleted_to, "undone trim", self, "starts at", start_offset, known_deleted_to)

    def _has_expired(self, write, later_offsets):
        limit_ms, limit_bytes = self.topic.retention("ms"), self.topic.retention("bytes")
        if limit_ms is not None and self._model.age_ms(write) >= limit_ms:
            return True
        return limit_bytes is not None and later_offsets * MAX_BYTES_PER_OFFSET >= limit_bytes

    def may_be_compacted(self, offset):
        write = self.by_offset[offset]
        if not self.topic.is_compacted:
            return False
        if write.is_tombstone and self._model.age_ms(write) >= self.topic.settings.get("delete.retention.ms", DAY_MS):
            return True
        return any(
            other.key == write.key
            and other.transaction.state in (COMMITTING, COMMITTED)
            and (other.offset is None or other.offset > offset)
            for other in reversed(self.writes.values())
        )

    def check_deletions(self, records):
        """In a complete read, no value outlives the tombstone that deleted it."""
        for record in {record.key: record for record in records}.values():
            for offset in range(record.offset + 1, self.end_offset):
                later = self.by_offset.get(offset)
                if record.value and later is not None and later.key == record.key:
                    require(later.transaction.state != COMMITTED, "stale value", self, record, "outlived", later)

    def check_order(self):
        latest = {}
        for _, write in sorted(self.by_offset.items()):
            if write.producer is not None:
                require(latest.get(write.producer, 0) < write.serial, "reordered", self, write)
                latest[write.producer] = write.serial

    def new_commit(self, group_id, transaction=None):
        model = self._model
        commit = Write(next(model.serials), model.clock.wall_ms(), transaction or Transaction(COMMITTED))
        commit.sent_at = model.clock.now
        self.commits.setdefault(group_id, []).append(commit)
        model.committers.setdefault(self.topic.name, {})[group_id] = None
        return commit

    def new_offset_deletion(self, group_id):
        deletion = self.new_commit(group_id)
        deletion.serial = -1
        return deletion

    def observe_committed_offset(self, group_id, offset):
        """OffsetFetch has returned a stable offset while no commit was in flight."""
        for commit in reversed(self.commits.get(group_id, ())):
            if commit.serial == offset:
                commit.transaction.observe_commit((group_id, self, commit))
                commit.is_acknowledged |= offset >= 0
                return
            if offset == -1 and self._model.age_ms(commit) >= self._model.offsets_retention_ms:
                return
            if commit.is_acknowledged:
                commit.transaction.observe_abort((group_id, self, commit, f"the committed offset is {offset}"))
        require(offset == -1, "offset of a deleted topic", group_id, self, offset)


class Model:
    def __init__(self, clock, settings):
        self.clock = clock
        self.serials = itertools.count(1)
        self.topics = {}
        self.committers = {}
        """By topic name, the groups that have ever committed offsets."""
        self.offsets_retention_ms = settings.get("offsets.retention.minutes", WEEK_MS // 60_000) * 60_000

    def age_ms(self, write):
        """Return the greatest age that the broker may have seen, given that its clock steps."""
        return self.clock.wall_ms() - write.timestamp_ms + self.clock.stepped_back_ms

    def grow(self, topic, count):
        self.topics[topic.name] = topic
        topic.partitions += [Partition(self, topic, index) for index in range(len(topic.partitions), count)]

    def delete(self, topic):
        del self.topics[topic.name]
        topic.is_deleted = True

    def partitions(self, name=None):
        return [one for topic in self.topics.values() if name in (None, topic.name) for one in topic.partitions]
