"""`Erasure`: scans a topic, has the values that it found compacted away, and scans again.

Only a scan of the whole topic that finds no value ends an erasure with success. So the steps between two scans need not
allow for a key that is written again, for new partitions, or for an earlier run that was interrupted.
"""

import asyncio
import time
from collections import Counter
from collections.abc import Callable, Sequence
from contextlib import AbstractContextManager
from typing import Final

from ottla.acls import Operation
from ottla.client.network.metadata import PartitionInfo
from ottla.client.producer.producer import Producer
from ottla.client.requests.results import or_raise
from ottla.common.config.erasure_mark import ROLL_MS
from ottla.common.config.values import INT64_MAX
from ottla.common.inputs.times import ExactTime
from ottla.common.inputs.wording import count_text, some
from ottla.errors import InvalidTimestamp, KafkaError
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, IsolationLevel, TopicPartition
from ottla.toolkit.erasure.keys import Keys, key_name
from ottla.toolkit.erasure.scan import Scan
from ottla.toolkit.erasure.settings import SettingsForbidden, TemporarySettings
from ottla.toolkit.errors import Refused, describe_error
from ottla.toolkit.manage.permissions import topic_denials
from ottla.toolkit.manage.topic_settings import source_in
from ottla.toolkit.mirror.model import wall_ms
from ottla.toolkit.mirror.side import Side
from ottla.toolkit.reporting import Reporter

POLL_SECONDS: Final = 1.0
ROLL_AGAIN_SECONDS: Final = 20.0
"""A little longer than the cleaner's default pause, so that one roll is usually enough."""
MAX_ROUNDS: Final = 3
"""How often the values of a key that keeps being written are erased."""

type ShowProgress = Callable[[int], AbstractContextManager[Callable[[int], None]]]
"""Takes the number of offsets that a scan will read, and provides a function that counts those it has read."""


class Erasure:
    """One attempt to erase the keys."""

    def __init__(
        self,
        side: Side,
        producer: Producer[bytes, bytes],
        topic: str,
        keys: Keys,
        timeout_seconds: float,
        reporter: Reporter,
        show_progress: ShowProgress,
    ) -> None:
        self.erased: Counter[bytes] = Counter()
        """The number of values that the leaders had of each key."""
        self.source: str | None = None
        """The source, if the topic is a mirror."""
        self.is_ottla = False
        self.is_trimmed = False
        self._side = side
        self._producer = producer
        self._topic = topic
        self._keys = keys
        self._timeout_seconds = timeout_seconds
        self._settings = TemporarySettings(side, topic, reporter)
        self._reporter = reporter
        self._show_progress = show_progress
        self._out_of_sync: list[str] = []
        self._too_far_ahead: set[TopicPartition] = set()

    async def run(self) -> None:
        """Return once no value is left and the topic has its own settings. Raises `KafkaError` or `Refused`."""
        await self._check_topic()
        try:
            await self._erase()
        except BaseException:
            await self._restore_after_failure()
            raise
        await self._settings.restore(is_mirror=self.source is not None)
        if self._out_of_sync:
            raise Refused(f"cannot search {some(self._out_of_sync)}; run this again when all replicas are in sync")

    async def _check_topic(self) -> None:
        await self._side.admin.describe_topic(self._topic)
        await self._require(Operation.READ, Operation.DESCRIBE_CONFIGS)
        settings = await self._settings.read()
        policy = settings["cleanup.policy"].value or ""
        if "compact" not in policy:
            raise Refused(
                f"topic {self._topic!r} is not compacted (cleanup.policy={policy}), so single keys cannot be erased; "
                "wait for retention, or remove all records up to theirs with `ottla topics trim`"
            )
        self.source = source_in(settings)
        self.is_ottla = await self._side.next_producer_id() is not None

    async def _require(self, *operations: Operation) -> None:
        for operation in operations:
            if denials := await topic_denials(self._side.admin, [self._topic], operation):
                raise denials[self._topic]

    async def _restore_after_failure(self) -> None:
        try:
            await self._settings.restore(is_mirror=self.source is not None)
        except (KafkaError, Refused) as error:
            cause = f": {describe_error(error)}" if isinstance(error, KafkaError) else ""
            self._reporter.warn(
                f"{self._topic} may have temporary compaction settings until this command is run again{cause}"
            )

    async def _erase(self) -> None:
        rounds = 0
        while scans := await self._scan():
            if rounds:
                names = some(sorted({key_name(key) for scan in scans for key in scan.values}))
                if rounds == MAX_ROUNDS:
                    raise Refused(f"values are left, because {names} keeps being written; stop its producers first")
                self._reporter.warn(f"{names} was written again meanwhile; erasing the new values too")
            rounds += 1
            await self._require(Operation.ALTER_CONFIGS)
            await self._settings.mention_early_removal()
            if self.source is None:
                await self._start_compaction(scans)
            await self._wait_for_compaction(scans)
            for scan in scans:
                if scan.follower is None:
                    self.erased += scan.values

    # ---- searching

    async def _scan(self) -> list[Scan]:
        """Read the whole topic, and return the replicas that have values."""
        topic = await self._side.admin.describe_topic(self._topic)
        partitions = {TopicPartition(self._topic, one.partition): one for one in topic.partitions}
        starts = await self._offsets(list(partitions), EARLIEST_TIMESTAMP)
        ends = await self._offsets(list(partitions), LATEST_TIMESTAMP)
        self.is_trimmed = any(starts.values())
        self._out_of_sync = []
        scans = []
        for partition, info in partitions.items():
            for follower in (None, *self._followers(info)):
                scan = Scan(self._side, partition, topic.topic_id, follower, starts[partition])
                if follower is None or follower in info.isr:
                    scans.append(scan)
                else:
                    self._out_of_sync.append(str(scan))
        self._reporter.say(f"searching {count_text(len(partitions), 'partition')} of {self._topic}")
        total = sum(ends[scan.partition] - scan.position for scan in scans)
        with self._show_progress(total) as advance:
            for scan in scans:
                await scan.read_to(ends[scan.partition], self._keys, advance)
        return [scan for scan in scans if scan.values]

    def _followers(self, partition: PartitionInfo) -> list[int]:
        """Each of Kafka's replicas compacts its own log. Ottla stores a partition once."""
        return [] if self.is_ottla else [node for node in partition.replicas if node != partition.leader]

    async def _offsets(
        self,
        partitions: Sequence[TopicPartition],
        timestamp_ms: int,
        isolation: IsolationLevel = IsolationLevel.READ_UNCOMMITTED,
    ) -> dict[TopicPartition, int]:
        found = await self._side.offsets(partitions, timestamp_ms, isolation=isolation)
        return {partition: or_raise(offset) for partition, offset in found.items()}

    # ---- writing

    async def _start_compaction(self, scans: Sequence[Scan]) -> None:
        """Lower the settings, write the tombstones and roll the segments."""
        await self._require(Operation.WRITE)
        try:
            await self._settings.apply()
        except SettingsForbidden as error:
            await self._write_tombstones(scans)
            raise Refused(
                f"values are left, because {error}. The tombstones remove them when the cluster next compacts "
                f"{self._topic}, which can take days. If you may, lower the topic's max.compaction.lag.ms or "
                "segment.ms. Run this again later, until it exits with 0"
            ) from None
        await self._write_tombstones(scans)
        await asyncio.sleep(ROLL_MS / 1000)
        await self._roll(scans)

    async def _write_tombstones(self, scans: Sequence[Scan]) -> None:
        """A key that already has a tombstone gets another, because that one may belong to an aborted transaction."""
        places = sorted({(scan.partition.partition, key) for scan in scans for key in scan.values})
        for partition, key in places:
            await self._producer.enqueue(self._topic, None, key=key, partition=partition)
        await self._producer.flush()
        self._reporter.say(f"wrote {count_text(len(places), 'tombstone')}")

    async def _roll(self, scans: Sequence[Scan]) -> None:
        """Start a new segment with one more tombstone, because compaction skips the active segment."""
        for partition, scan in {scan.partition.partition: scan for scan in scans}.items():
            await self._producer.enqueue(self._topic, None, key=min(scan.values), partition=partition)
        await self._producer.flush()

    async def _roll_again(self, scans: Sequence[Scan]) -> None:
        """Repeat the roll. A segment that begins with a future timestamp only rolls for a still later one.

        That is not tried at first, because the next segment then begins in the future too.
        """
        await self._settings.apply()  # another erasure of this topic may have ended, and restored them
        await self._roll(scans)
        self._too_far_ahead.clear()
        for partition, scan in {one.partition: one for one in scans if one.max_timestamp_ms > wall_ms()}.items():
            timestamp_ms = ExactTime(min(scan.max_timestamp_ms + ROLL_MS, INT64_MAX))
            try:
                await self._producer.send_and_wait(
                    self._topic, None, key=min(scan.values), partition=partition.partition, timestamp_ms=timestamp_ms
                )
            except InvalidTimestamp:
                self._too_far_ahead.add(partition)

    # ---- waiting

    async def _wait_for_compaction(self, scans: Sequence[Scan]) -> None:
        began = rolled_at = time.monotonic()
        shown = None
        while scans := [scan for scan in scans if await scan.has_values()]:
            if self.source is not None:
                await self._follow_copier(scans)
            elif time.monotonic() - rolled_at >= ROLL_AGAIN_SECONDS:
                await self._roll_again(scans)
                rolled_at = time.monotonic()
            awaited = await self._awaited(scans)
            if time.monotonic() - began >= self._timeout_seconds:
                raise Refused(
                    f"values are left after {self._timeout_seconds:g} s of waiting for {awaited}; "
                    "run this again, if necessary with a longer --timeout"
                )
            if awaited != shown:
                self._reporter.say(f"waiting for {awaited}")
                shown = awaited
            await asyncio.sleep(POLL_SECONDS)

    async def _follow_copier(self, scans: Sequence[Scan]) -> None:
        """Have a mirror compacted, and read its new records to tell which tombstones have arrived."""
        await self._settings.apply_to_mirror()
        ends = await self._offsets([scan.partition for scan in scans], LATEST_TIMESTAMP)
        for scan in scans:
            await scan.read_to(ends[scan.partition], self._keys, lambda _: None)

    async def _awaited(self, scans: Sequence[Scan]) -> str:
        """Say what keeps these replicas from being compacted."""
        if self.source is not None and (lacking := [scan for scan in scans if scan.without_tombstone]):
            return f"tombstones in {some(lacking)} (erase on the source, {self.source}, and run the copier)"
        stable = await self._offsets([one.partition for one in scans], LATEST_TIMESTAMP, IsolationLevel.READ_COMMITTED)
        if blocked := [scan for scan in scans if stable[scan.partition] < scan.position]:
            return f"an open transaction in {some(blocked)} (see `ottla transactions list`)"
        if ahead := [scan for scan in scans if scan.partition in self._too_far_ahead]:
            return f"a new segment in {some(ahead)}, which has future timestamps (raise message.timestamp.after.max.ms)"
        return f"the compaction of {some(scans)}"
