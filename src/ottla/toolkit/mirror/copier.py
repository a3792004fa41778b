"""`Copier`: `ottla mirror run`. It creates the mirrors, assigns partitions to pumps, and copies the metadata.

It stores nothing itself, so it can be killed at any time. See `docs/design/mirror.md`.
"""

import asyncio
import time
from collections.abc import Awaitable, Callable
from contextlib import suppress
from itertools import batched
from typing import Final, NamedTuple

from ottla.common.config.mirror_mark import COPYING, MirrorMark
from ottla.common.inputs.wording import some
from ottla.common.protocol.mirror import CopiedPartition
from ottla.errors import (
    ClusterAuthorizationFailed,
    InvalidProducerIdMapping,
    InvalidUpdateVersion,
    KafkaError,
    OffsetNotAvailable,
    OffsetOutOfRange,
    PolicyViolation,
    TopicAuthorizationFailed,
)
from ottla.model import TopicId, TopicPartition
from ottla.toolkit.mirror.access import AccessCopier
from ottla.toolkit.mirror.comparison import UP_TO_DATE, describe, judge_conflicts
from ottla.toolkit.mirror.creation import create_mirror
from ottla.toolkit.mirror.first_pass import end_open_transactions
from ottla.toolkit.mirror.groups import GroupCopier
from ottla.toolkit.mirror.holes import find_losses
from ottla.toolkit.mirror.model import Messages, MirrorError, Selection, SourceUnreachable, wall_ms
from ottla.toolkit.mirror.producer_ids import TargetInUse, highest_id, separate_producer_ids
from ottla.toolkit.mirror.pump import PartitionCopy, Pump
from ottla.toolkit.mirror.resume import (
    DIVERGED,
    PARTITIONS_PER_CHECK,
    CopyPosition,
    Stop,
    Verdict,
    find_resume_points,
    pairs_of,
)
from ottla.toolkit.mirror.settings import copy_settings, failures_of, report_left_out
from ottla.toolkit.mirror.side import Copy, Side
from ottla.toolkit.mirror.survey import (
    Mirror,
    Original,
    Survey,
    check_selection,
    check_target,
    read_mirrors,
    take_survey,
)

TICK_SECONDS: Final = 0.1
RETRY_SECONDS: Final = 0.5
SURVEY_SECONDS: Final = 5.0
"""How often new topics and partitions are looked for, and group offsets copied."""
SETTINGS_SECONDS: Final = 30.0
"""How often settings, ACLs and quotas are copied, and the target's ordinary topics compared."""
FAILING_SECONDS: Final = 30.0
"""How long a partition's errors are retried before they are also reported to the target."""
PATIENCE_SECONDS: Final = 300.0
"""How long a run that stops at the end may make no progress."""
BUFFER_BYTES: Final = 24 * 1024 * 1024
"""What the pumps fetch at once, in all."""
MIN_FETCH_BYTES: Final = 1024 * 1024
MAX_FETCH_BYTES: Final = 4 * 1024 * 1024
MARK_INTERVAL_MS: Final = 10_000
"""The least time between two updates of a mark's `complete_ms`, which are metadata changes."""
MAX_PROBLEM_CHARS: Final = 250
"""Keeps a report for each of many topics within the size of a request."""
_NO_TOPICS: Final = "the source has no selected topic that this user can see"


class Summary(NamedTuple):
    """The result of a run. `problems` has a line for each thing that was not copied."""

    topics: int
    partitions: int
    copied_bytes: int
    is_promoted: bool
    problems: list[str]


class Copier:
    """Call `run` once.

    Args:
        source: The cluster to copy, which is only read.
        target: The Ottla that receives the copy.
        selection: What to copy.
        messages: Receives notes and warnings.
        stops_at_end: Return once the records that the source has now are copied.
        accepts_compaction: Continue a compacted topic that may have missed tombstones and markers.
        on_progress: Called with the offsets that are copied and the total, until the copy has caught up.
    """

    def __init__(
        self,
        source: Side,
        target: Side,
        selection: Selection,
        messages: Messages,
        *,
        stops_at_end: bool = False,
        accepts_compaction: bool = False,
        on_progress: Callable[[int, int], None] = lambda done, total: None,
    ) -> None:
        self._source = source
        self._target = target
        self._selection = selection
        self._messages = messages
        self._stops_at_end = stops_at_end
        self._accepts_compaction = accepts_compaction
        self._on_progress = on_progress
        self._groups = GroupCopier(source, target, selection, messages)
        self._access = AccessCopier(source, target, selection)
        self._survey = Survey({})
        self._copies: dict[TopicPartition, PartitionCopy] = {}
        self._pumps: dict[int, Pump] = {}
        self._tasks: list[asyncio.Task[None]] = []
        self._followed: set[TopicId] = set()
        """The mirrors that this run has given their settings."""
        self._topic_failures: dict[str, str] = {}
        self._setting_failures: list[str] = []
        """What the followed mirrors lacked when they got their settings."""
        self._conflicts: dict[TopicId, str | None] = {}
        """What the target's ordinary topics lacked when they were last compared."""
        self._compared_at = 0.0
        self._foreign_ids: dict[PartitionCopy, int] = {}
        self._copied_bytes = 0
        self._has_caught_up = self._is_promoted = False
        self._progressed_at = self._surveyed_at = time.monotonic()

    async def run(self) -> Summary:
        """Copy until the end if so asked, until the target is promoted, or until nothing can be copied any more.

        Raises:
            MirrorError: The clusters do not belong together, or one of them was replaced.
            KafkaError: A cluster fails or refuses the mirror at startup. Later failures are retried.
        """
        await check_target(self._target)
        survey = await take_survey(self._source, self._target, self._selection)
        check_selection(survey, self._selection)
        survey.check_not_promoted()
        self._access.is_first_copy = not survey.mirrors
        if not (survey.originals or survey.problems or survey.conflicts):
            if self._stops_at_end:
                raise MirrorError(_NO_TOPICS)
            self._messages.warn(f"{_NO_TOPICS}; waiting for one")
        else:
            for problem in survey.unmatched.values():
                self._messages.warn(problem)
        await self._follow(survey, is_first=True)
        try:
            if not self._stops_at_end:
                self._tasks.append(asyncio.create_task(self._copy_metadata_forever()))
            await self._supervise()
        finally:
            for task in self._tasks:
                task.cancel()
            await asyncio.gather(*self._tasks, return_exceptions=True)
        problems = []
        if not self._is_promoted:
            await self._update_marks(is_last=True)
            await self._report_stops()
            problems = self._problems()
            if self._stops_at_end and self._healthy():
                failures = await self._groups.copy(self._healthy()) + await self._access.copy()
                failures += self._setting_failures
                await self._report_metadata(failures)
                problems += failures
            await self._report_exit()
            if self._stops_at_end:
                problems += await self._find_losses()
        topics = {key.topic for key in self._copies}
        return Summary(len(topics), len(self._copies), self._copied_bytes, self._is_promoted, problems)

    async def _find_losses(self) -> list[str]:
        """Check the partitions that earlier runs have written to, whose records may have been lost since."""
        resumed = {key for key, copy in self._copies.items() if copy.stop is None and not copy.began_empty}
        return describe(await find_losses(self._source, self._target, self._survey, self._selection, resumed))

    async def _supervise(self) -> None:
        retry_at = 0.0
        while not self._is_done():
            for task in self._tasks:
                if task.done():
                    task.result()
            now = time.monotonic()
            if now >= retry_at and (self._waiting() or now >= self._surveyed_at + SURVEY_SECONDS):
                try:
                    await self._maintain(is_retry=retry_at > 0)
                except (KafkaError, SourceUnreachable) as error:
                    self._messages.warn(f"retrying: {error}")
                retry_at = time.monotonic() + RETRY_SECONDS
            if self._stops_at_end and now > self._progressed_at + PATIENCE_SECONDS:
                unfinished = some(key for key, copy in self._copies.items() if not copy.has_reached_goal)
                raise MirrorError(f"nothing could be copied for {PATIENCE_SECONDS:g} s; {unfinished} are incomplete")
            await asyncio.sleep(TICK_SECONDS)

    async def _maintain(self, *, is_retry: bool) -> None:
        if time.monotonic() >= self._surveyed_at + SURVEY_SECONDS:
            try:
                survey = await take_survey(self._source, self._target, self._selection)
            except KafkaError, SourceUnreachable:
                if not await self._was_promoted():  # a lost source is the usual reason for a promotion
                    raise
                self._is_promoted = True
                return
            await self._follow(survey)
            await self._report_stops()
        elif is_retry:
            await self._target.refresh()
            await self._source.refresh()
        await self._admit_foreign_ids()
        await self._assign_waiting()
        self._note_progress()

    async def _was_promoted(self) -> bool:
        topics, mirrors = await read_mirrors(self._target)
        is_copying = any(one.mark.state == COPYING and self._selection.has_topic(name) for name, one in mirrors.items())
        return not is_copying and any(topic.topic_id in self._followed for topic in topics.values())

    def _running(self) -> list[PartitionCopy]:
        return [copy for copy in self._copies.values() if copy.stop is None]

    def _note_progress(self) -> None:
        running = self._running()
        if not self._has_caught_up and all(copy.goal >= 0 for copy in running):
            total = sum(copy.goal - copy.first_offset for copy in running)
            done = sum(min(max(copy.end, copy.first_offset), copy.goal) - copy.first_offset for copy in running)
            self._on_progress(done, total)
            self._has_caught_up = all(copy.has_reached_goal for copy in running)
            if self._has_caught_up and running and not self._stops_at_end:
                self._surveyed_at = 0.0  # the survey stores that the first pass is over
                self._messages.inform("the copy has caught up, and follows the source")

    def _is_done(self) -> bool:
        if not self._has_caught_up:
            self._note_progress()
        is_stuck = not self._running() and bool(self._problems())
        return self._is_promoted or is_stuck or (self._stops_at_end and self._has_caught_up)

    # ---- topics

    async def _follow(self, survey: Survey, *, is_first: bool = False) -> None:
        """Create and grow mirrors, and bring the set of partitions in line with a survey."""
        promoted = {one.topic.topic_id for one in survey.conflicts.values()}
        promoted |= {mirror.topic.topic_id for mirror in survey.mirrors.values()}
        if not survey.copying and promoted & self._followed:
            self._is_promoted = True
            return
        self._survey = survey
        if is_first or not self._stops_at_end:
            has_created = await self._create(survey.new)
            if await self._update_marks(is_first=is_first) or has_created:
                self._survey = await take_survey(self._source, self._target, self._selection)
            for name in {one.topic.name for one in survey.new} & {one.topic.name for one in self._survey.new}:
                self._topic_failures.setdefault(
                    name, f"{name} is not copied: the target's ACLs hide it from this user; grant it access"
                )
            await self._adopt()
        await self._judge_conflicts()
        self._track_partitions()
        for problem in self._problems() if not self._stops_at_end else ():
            self._messages.warn(problem)
        self._surveyed_at = time.monotonic()

    async def _create(self, originals: list[Original]) -> bool:
        self._topic_failures = {}
        if not originals:
            return False
        source_id = await highest_id(self._source, self._target)
        await separate_producer_ids(self._source, self._target, source_id, self._messages)
        for topic in (original.topic for original in originals):
            if problem := await create_mirror(self._source, self._target, topic):
                self._topic_failures[topic.name] = f"{topic.name} {problem}"
        return True

    async def _judge_conflicts(self) -> None:
        known = set(self._followed)  # promoted during this run
        if time.monotonic() < self._compared_at + SETTINGS_SECONDS:
            known.update(self._conflicts)
        else:
            self._compared_at = time.monotonic()
        new = {name: one for name, one in self._survey.conflicts.items() if one.topic.topic_id not in known}
        for name, problem in (await judge_conflicts(self._source, self._target, new)).items():
            topic_id = new[name].topic.topic_id
            if problem is None and topic_id not in self._conflicts:
                self._messages.warn(f"{name} is not copied: {UP_TO_DATE}")
            self._conflicts[topic_id] = problem

    async def _adopt(self) -> None:
        """Copy a mirror's settings before its records, which the target's defaults might compact."""
        new = {
            name: mirror for name, mirror in self._continuable().items() if mirror.topic.topic_id not in self._followed
        }
        results = await copy_settings(self._source, self._target, list(new))
        report_left_out(results, self._messages)
        for name, result in results.items():
            if not isinstance(result, KafkaError):
                self._followed.add(new[name].topic.topic_id)
            elif result.retriable:
                raise result
            else:
                (self._topic_failures[name],) = failures_of({name: result})
        if adopted := [name for name in new if name not in self._topic_failures]:
            self._messages.inform(f"copying {some(adopted)}")
            self._setting_failures += failures_of({name: results[name] for name in adopted})

    def _continuable(self) -> dict[str, Mirror]:
        return {name: mirror for name, mirror in self._survey.copying.items() if name in self._survey.originals}

    def _track_partitions(self) -> None:
        previous, self._copies = self._copies, {}
        for name, mirror in self._continuable().items():
            original = self._survey.originals[name]
            retention_ms = None if self._accepts_compaction else original.delete_retention_ms
            if mirror.topic.topic_id not in self._followed:
                continue
            for pair in pairs_of(original, mirror):
                key = pair.key
                if key in previous and previous[key].pair.target_id == pair.target_id:
                    copy = self._copies[key] = previous.pop(key)
                    copy.pair, copy.delete_retention_ms = pair, retention_ms
                else:
                    self._copies[key] = PartitionCopy(pair, retention_ms, mirror.mark.complete_ms)
                    if key.partition in mirror.mark.diverged:
                        self._copies[key].stop = DIVERGED
        for copy in previous.values():
            for pump in self._pumps.values():
                pump.remove(copy)

    async def _update_marks(self, *, is_first: bool = False, is_last: bool = False) -> bool:
        """Grow mirrors, and store what a later run cannot find out again. Returns whether a mirror changed."""
        changes = []
        for name, mirror in self._continuable().items():
            original, mark = self._survey.originals[name], mirror.mark
            if is_first:
                mark = mark._replace(address=self._source.address)
            if original.delete_retention_ms is not None:
                interval_ms = 0 if is_last else max(original.delete_retention_ms // 10, MARK_INTERVAL_MS)
                mark = self._with_progress(mirror, mark, interval_ms)
            if mark.is_first_pass and self._was_complete(mirror, is_last=is_last):
                mark = mark._replace(is_first_pass=False)
            if mark != mirror.mark or len(original.topic.partitions) > len(mirror.topic.partitions):
                changes.append(mirror.change(mark, len(original.topic.partitions)))
        with suppress(InvalidUpdateVersion):  # another copier or a promotion came first
            await self._target.change_mirrors(changes)
        return bool(changes)

    def _was_complete(self, mirror: Mirror, *, is_last: bool) -> bool:
        """Whether each partition has caught up at some time, or has reached the end that this run was to stop at."""
        return all(
            (copy := self._copies.get(key)) is not None
            and copy.pair.target_id == target_id
            and (copy.was_complete or (is_last and copy.has_reached_goal))
            for key, target_id in mirror.partitions.items()
        )

    def _with_progress(self, mirror: Mirror, mark: MirrorMark, interval_ms: int) -> MirrorMark:
        copies = [
            copy
            for key, target_id in mirror.partitions.items()
            if (copy := self._copies.get(key)) is not None and copy.pair.target_id == target_id
        ]
        lost = {copy.pair.key.partition for copy in copies if copy.stop is not None and copy.stop.has_diverged}
        mark = mark.with_diverged(lost)
        times = [copy.complete_ms for copy in copies if copy.pair.key.partition not in lost]
        complete_ms = min(min(times, default=0), wall_ms())
        return mark._replace(complete_ms=complete_ms) if complete_ms > mark.complete_ms + interval_ms else mark

    # ---- partitions

    def _waiting(self) -> list[PartitionCopy]:
        return [copy for copy in self._copies.values() if not copy.is_in_pump and copy.stop is None]

    async def _assign_waiting(self) -> None:
        leader_of = self._source.cluster.leader_of
        waiting = sorted(self._waiting(), key=lambda copy: leader_of(copy.pair.key) or 0)
        for chunk in batched(waiting, PARTITIONS_PER_CHECK):
            points = await find_resume_points(self._source, self._target, [copy.current_pair for copy in chunk])
            for copy in chunk:
                point, leader = points[copy.pair.key], leader_of(copy.pair.key)
                if isinstance(point, CopyPosition) and point.is_overtaken:
                    point = await self._skip_expired(copy, point)
                if not isinstance(point, CopyPosition):
                    self.on_released(copy, point, None)
                elif leader is not None:
                    if copy.goal < 0:
                        copy.first_offset, copy.goal = point.next_offset, point.source_end
                        copy.began_empty = point.is_empty
                        self._progressed_at = time.monotonic()
                    copy.end = point.end
                    copy.has_reached_goal |= copy.first_offset < copy.goal <= point.end  # by another copier
                    self._pump(leader).add(copy, point)

    async def _skip_expired(self, copy: PartitionCopy, point: CopyPosition) -> Verdict:
        verdict = await end_open_transactions(self._source, self._target, copy.pair, point)
        if isinstance(verdict, CopyPosition):
            self._messages.warn(
                f"{copy.pair.key}: the source deleted offsets {point.end} to {point.source_start - 1} during the first "
                "copy, which now starts where the source does"
            )
        return verdict

    def _pump(self, node_id: int) -> Pump:
        if node_id not in self._pumps:
            self._pumps[node_id] = Pump(node_id, self._source, self._target, self)
            self._tasks.append(asyncio.create_task(self._pumps[node_id].run()))
        return self._pumps[node_id]

    @property
    def fetch_bytes(self) -> int:
        return min(max(BUFFER_BYTES // len(self._pumps), MIN_FETCH_BYTES), MAX_FETCH_BYTES)

    def on_copied(self, size_bytes: int) -> None:
        if size_bytes:
            self._copied_bytes += size_bytes
            self._progressed_at = time.monotonic()

    def on_released(self, copy: PartitionCopy, cause: Stop | KafkaError, side: Side | None) -> None:
        where = "" if side is None else " on the source" if side is self._source else " on the target"
        if isinstance(cause, Stop):
            copy.stop, self._surveyed_at = cause, 0.0  # the survey reports and stores it
        elif isinstance(cause, TopicAuthorizationFailed | ClusterAuthorizationFailed):
            copy.obstacle = f"the mirror lacks a permission{where}: {cause}"
            if self._stops_at_end:
                copy.stop = Stop(copy.obstacle)
            else:
                self._messages.warn(f"retrying {copy.pair.key.topic}: {copy.obstacle}")
        elif isinstance(cause, PolicyViolation) and side is self._target and not copy.is_refused:
            copy.is_refused, self._surveyed_at = True, 0.0  # probably a promotion
        elif isinstance(cause, OffsetOutOfRange):  # on the source, the next resume point explains it
            if side is self._target:
                self._messages.warn("another copier seems to write to the target, which is slow; stop one of them")
        elif not isinstance(cause, OffsetNotAvailable | InvalidProducerIdMapping):
            subject = "" if cause.retriable else f" {copy.pair.key.topic}"
            self._messages.warn(f"retrying{subject} after an error{where}: {cause}")
            copy.failing_since = copy.failing_since or time.monotonic()
            if time.monotonic() >= copy.failing_since + FAILING_SECONDS:
                copy.obstacle = f"the copier keeps retrying after an error{where}: {cause}"[:MAX_PROBLEM_CHARS]

    def on_foreign_id(self, copy: PartitionCopy, producer_id: int) -> None:
        self._foreign_ids[copy] = producer_id

    async def _admit_foreign_ids(self) -> None:
        refused, self._foreign_ids = self._foreign_ids, {}
        try:
            if refused:
                await separate_producer_ids(self._source, self._target, max(refused.values()), self._messages)
        except TargetInUse as error:
            for copy in refused:
                self.on_released(copy, Stop(str(error)), None)

    def _healthy(self) -> dict[TopicPartition, TopicId]:
        """The partitions whose offsets mean the same in both clusters."""
        return {
            key: copy.pair.target_id
            for key, copy in self._copies.items()
            if copy.goal >= 0 and (copy.stop is None or not copy.stop.has_diverged)
        }

    # ---- problems

    def _problems(self) -> list[str]:
        survey = self._survey
        stopped: dict[tuple[str, str], list[TopicPartition]] = {}
        for key, copy in self._copies.items():
            if copy.stop is not None:
                stopped.setdefault((key.topic, copy.stop.reason), []).append(key)
        return [
            *(f"{some(keys)} stopped: {reason}" for (_, reason), keys in stopped.items()),
            *(f"{name} is not copied: {problem}" for name, problem in survey.problems.items()),
            *(
                f"{name} is not copied: {problem}"
                for name, conflict in survey.conflicts.items()
                if (problem := self._conflicts.get(conflict.topic.topic_id))
            ),
            *self._topic_failures.values(),
        ]

    async def _report_stops(self) -> None:
        """Tell the leaders, which show it in their metrics and to `ottla mirror status`."""
        reports = {}
        for name, mirror in self._survey.copying.items():
            for key, target_id in mirror.partitions.items():
                if (copy := self._copies.get(key)) is None:
                    problem = self._survey.problems.get(name, self._topic_failures.get(name))
                else:
                    problem = copy.obstacle if copy.stop is None else copy.stop.reason
                if problem is not None:
                    reports[key] = Copy(target_id, CopiedPartition(problem=problem))
        await self._target.send(reports)

    async def _report_exit(self) -> None:
        """Tell the leaders, so that `ottla mirror status` does not count on this copier."""
        report = CopiedPartition(is_leaving=True)
        with suppress(KafkaError):  # they notice the silence
            await self._target.send({key: Copy(copy.pair.target_id, report) for key, copy in self._copies.items()})

    # ---- metadata

    async def _copy_metadata_forever(self) -> None:
        settings_at = 0.0
        of_settings: list[str] = []
        while True:
            if self._copies and time.monotonic() >= settings_at:
                of_settings = await _failures("the topic settings", self._copy_settings()) + await self._access.copy()
                settings_at = time.monotonic() + SETTINGS_SECONDS
            failures = await _failures("the group offsets", self._groups.copy(self._healthy())) + of_settings
            for failure in failures:
                self._messages.warn(failure)
            await self._report_metadata(failures)
            await asyncio.sleep(SURVEY_SECONDS if self._healthy() else RETRY_SECONDS)

    async def _copy_settings(self) -> list[str]:
        topics = list({key.topic: None for key in self._copies})
        return failures_of(await copy_settings(self._source, self._target, topics))

    async def _report_metadata(self, failures: list[str]) -> None:
        """Tell each topic's first partition, since a standby without its groups' offsets would look healthy."""
        text = failures[0][:MAX_PROBLEM_CHARS] if failures else ""
        if len(failures) > 1:
            text += f"; the copier's log has {len(failures) - 1:,} more"
        report = CopiedPartition(metadata_problem=text)
        with suppress(KafkaError):  # the next pass reports again
            await self._target.send(
                {key: Copy(copy.pair.target_id, report) for key, copy in self._copies.items() if not key.partition}
            )


async def _failures(what: str, copying: Awaitable[list[str]]) -> list[str]:
    try:
        return await copying
    except KafkaError as error:
        return [f"{what} were not copied: {error}"]
