"""Notice a record for a compacted topic that would not reach the partition of its key.

Compaction works within a partition. So a record replaces or deletes an earlier one only if both are in one partition.
Our producer places keys as Java's does, but librdkafka uses another hash, and a topic that has grown has its older keys
elsewhere too. A tombstone would then delete nothing, and an update would leave the old value in place.

Reading a whole topic before each send would be slow, so there are two steps. A sample shows whether any key is out of
place, which in most topics none is. Only then is the topic searched, so that no record is doubted without cause.
"""

import asyncio
from contextlib import aclosing, suppress
from itertools import starmap
from typing import Final

from ottla.client.admin.admin import Admin
from ottla.client.partitioner import DEFAULT_PLACEMENT, KEY_PLACEMENTS
from ottla.common.inputs.doubts import doubt
from ottla.common.inputs.mistakes import Mistake
from ottla.common.records.hashing import partition_for_key
from ottla.common.schemas.json_text import shown
from ottla.errors import KafkaError
from ottla.model import IsolationLevel, TopicPartition
from ottla.toolkit.loading.input_record import InputRecord, InputRun
from ottla.toolkit.search.fetching import Ranges, log_ranges, read_ranges

SAMPLED_OFFSETS: Final = 2000
"""At the start of the topic, and as many at its end. Each partition gets its share, but at least `MIN_OFFSETS`."""
MIN_OFFSETS: Final = 10
MAX_KEYS: Final = 500_000
MAX_SECONDS: Final = 10.0
"""For each read of the topic."""

_OTHER_PARTITIONERS: Final = ("consistent_random", "fnv1a_random")


class KeyPlacement:
    """The keys of a topic that are in another partition than the one to which our producer sends them."""

    def __init__(self, admin: Admin, topic: str, partition_count: int) -> None:
        self._admin = admin
        self._topic = topic
        self._count = partition_count
        self._logs: Ranges | None = None
        self._is_searched = False
        self._is_incomplete = False
        self._has_only_grown = False
        """If so, every client writes its updates where ours go, and only a tombstone can fail at its purpose."""
        self._misplaced: set[tuple[bytes, int]] = set()
        """Each such key with its partition, unless its last record there is a tombstone."""
        self._partition_of: dict[bytes, int] = {}
        self._partitioners = list(_OTHER_PARTITIONERS)
        """Those that explain the place of every value that was read."""

    async def may_miss(self, run: InputRun) -> bool:
        """Read the topic if these records need it, and return whether to `check` each of them."""
        if not any(run.keys) or None not in run.partitions:
            return False
        if self._logs is None:
            await self._sample()
        if self._misplaced and not self._is_searched and (None in run.values or not self._has_only_grown):
            await self._search()
        return bool(self._partition_of)

    def check(self, record: InputRecord) -> None:
        """Report a doubt if the record would miss its key."""
        key, is_tombstone = record.key, record.value is None
        if key is None or record.partition is not None or not self._partition_of:
            return
        found = self._partition_of.get(key)
        if (found is None and not self._is_incomplete) or (self._has_only_grown and not is_tombstone):
            return
        ours = partition_for_key(key, self._count)
        place = "may be in another partition" if found is None else f"is in partition {found}"
        if self._partitioners:
            remedy = f"to place keys as the topic's producers do, add -X partitioner={self._partitioners[0]}"
        else:
            remedy = "name the key's partition with --partition or --keep-partition, or use `ottla topics erase`"
        doubt(
            f"{record.where}: the key {shown(key.decode(errors='replace'))} {place} of {self._topic}, but the record "
            f"would go to partition {ours}, where it does not {'delete' if is_tombstone else 'replace'} the earlier "
            f"value; {remedy}; to keep this placement, add -X partitioner={DEFAULT_PLACEMENT}",
            "misplaced keys",
            name=Mistake.MISSED_KEY,
        )

    async def _sample(self) -> None:
        self._logs = {}
        partitions = [TopicPartition(self._topic, number) for number in range(self._count)]
        with suppress(KafkaError):  # producing does not require the permission to read
            self._logs = await log_ranges(self._admin, partitions, IsolationLevel.READ_UNCOMMITTED)
        share = max(MIN_OFFSETS, SAMPLED_OFFSETS // self._count)
        if await self._read({partition: log[:share] for partition, log in self._logs.items()}):
            await self._read({partition: log[share:][-share:] for partition, log in self._logs.items()})
        self._has_only_grown = not self._partitioners and all(starmap(self._was_default, self._misplaced))

    async def _search(self) -> None:
        self._is_searched = True
        self._is_incomplete = not await self._read(self._logs or {})
        self._partition_of = dict(self._misplaced)

    async def _read(self, ranges: Ranges) -> bool:
        """Note where the keys of these offsets are. Return whether all of them could be read."""
        runs = read_ranges(self._admin.cluster, ranges, IsolationLevel.READ_COMMITTED)
        with suppress(KafkaError, TimeoutError):
            async with asyncio.timeout(MAX_SECONDS), aclosing(runs):
                async for run in runs:
                    for record in run.records:
                        if record.key:
                            self._note(record.key, run.partition.partition, is_tombstone=record.value is None)
                    if len(self._misplaced) > MAX_KEYS:
                        return False
            return True
        return False

    def _note(self, key: bytes, partition: int, *, is_tombstone: bool) -> None:
        if is_tombstone:
            self._misplaced.discard((key, partition))
            return
        if partition_for_key(key, self._count) != partition:
            self._misplaced.add((key, partition))
        self._partitioners = [
            name for name in self._partitioners if KEY_PLACEMENTS[name](key, self._count) == partition
        ]

    def _was_default(self, key: bytes, partition: int) -> bool:
        """Return whether our producer put the key there, when the topic had fewer partitions."""
        return any(partition_for_key(key, count) == partition for count in range(partition + 1, self._count))
