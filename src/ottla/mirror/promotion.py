"""`ottla mirror promote`: makes mirrors writable. Each step can be repeated, so the command can be killed.

1. Check that the source is quiet and the copy complete. If schemas may be lost, have the registry skip ids.
2. Mark the mirrors as promoting, which refuses further copies.
3. Copy the final group offsets.
4. Abort the open transactions.
5. Remove the marks.
"""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Mapping
from typing import Final, NamedTuple

from ottla.client.requests.chunks import chunks
from ottla.client.requests.results import all_or_raise
from ottla.config.mirror_mark import COPYING, PROMOTING, MirrorMark
from ottla.errors import InvalidTxnState, InvalidUpdateVersion, KafkaError, RequestTimedOut
from ottla.mirror.access import AccessCopier
from ottla.mirror.comparison import MirrorComparison, compare, compare_promoting, describe
from ottla.mirror.groups import GroupCopier
from ottla.mirror.holes import find_losses
from ottla.mirror.model import Messages, MirrorError, Selection, some
from ottla.mirror.resume import CopyPosition, Stop, Verdict
from ottla.mirror.settings import copy_settings, failures_of
from ottla.mirror.side import PARTITIONS_PER_REQUEST, Side
from ottla.mirror.status import PartitionStatus, read_status, selected_mirrors, source_ends
from ottla.mirror.survey import Mirror, Survey, take_survey
from ottla.model import LATEST_TIMESTAMP, SCHEMAS_TOPIC, IsolationLevel, TopicId, TopicPartition
from ottla.protocol.mirror import MirrorPartitionState

QUIET_SECONDS: Final = 2.0
"""How long the source must receive no record."""
CHECK_ATTEMPTS: Final = 20
_NOT_QUIET: Final = "producers still write to the source; stop them"
_NO_OFFSETS: Final = "no group offsets are copied, because the source has other records than the copy"


class ForcedAbort(NamedTuple):
    topic: str
    partition: int
    producer_id: int
    start_offset: int


class Promoted(NamedTuple):
    """The result. `problems` and `partitions` say what a forced promotion may have lost."""

    topics: list[str]
    partitions: list[PartitionStatus]
    aborted_transactions: list[ForcedAbort]
    problems: list[str]


class Incomplete(MirrorError):
    """The copy is not ready for a promotion. `reasons` has a line for each cause."""

    def __init__(self, reasons: list[str]) -> None:
        super().__init__("the mirrors are still read-only; correct this and try again, or accept the loss with --force")
        self.reasons = reasons


class Promotion:
    """One promotion of the selected mirrors. `source` is None if it is lost, which needs `is_forced`."""

    def __init__(
        self, source: Side | None, target: Side, selection: Selection, messages: Messages, *, is_forced: bool
    ) -> None:
        self._source = source
        self._target = target
        self._selection = selection
        self._messages = messages
        self._is_forced = is_forced
        self._problems: list[str] = []
        self._checked = Survey({})
        self._same_history: dict[TopicPartition, TopicId] = {}
        """The partitions whose offsets mean the same in both clusters."""
        self._diverged: list[TopicPartition] = []

    async def run(self, mirrors: Mapping[str, Mirror], quiet_seconds: float = QUIET_SECONDS) -> Promoted:
        """Promote the mirrors. Raises `Incomplete` unless it is forced, `MirrorError` or `KafkaError`."""
        source = self._source
        if source is not None:
            source = await self._check_or_abandon(source, quiet_seconds)
        is_from_backup = source is not None and source.is_backup_of(self._target)
        if SCHEMAS_TOPIC in mirrors and (self._is_forced or is_from_backup):
            await self._target.skip_schema_ids()  # clients may have cached ids that the copy lacks
        mirrors = await self._refuse_copies(set(mirrors))
        partitions = {key: topic_id for mirror in mirrors.values() for key, topic_id in mirror.partitions.items()}
        await self._wait_for_leaders(partitions, _is_settled)
        ends = {} if source is None else await self._finish_with_source(source, mirrors)
        status = await read_status(self._target, mirrors.values(), ends)
        if (
            source is not None
            and not self._is_forced
            and (late := [row for row in status if row.lag and row[:2] in ends])
        ):
            names = some(TopicPartition(row.topic, row.partition) for row in late)
            self._problems.append(f"the source received records during the promotion, which were not copied: {names}")
        aborted = await self._abort_transactions(list(partitions))
        await self._wait_for_leaders(partitions, _is_settled)  # the markers of another promotion, too
        await self._remove_marks(mirrors)
        await self._wait_for_leaders(partitions, lambda one: not one.is_mirror)
        if is_from_backup:
            self._messages.inform(
                "restart these topics' producers and consumers before they continue, because the offsets and sequence "
                "numbers after the backup will be used again"
            )
        return Promoted(list(mirrors), status, aborted, list(dict.fromkeys(self._problems)))

    def _require_none(self, problems: list[str]) -> None:
        if problems and not self._is_forced:
            raise Incomplete(problems)
        self._problems += problems

    # ---- 1. the check

    async def _check_or_abandon(self, source: Side, quiet_seconds: float) -> Side | None:
        try:
            await self._check(source, quiet_seconds)
        except (KafkaError, MirrorError) as error:
            if not self._is_forced:
                raise
            self._problems.append(f"the copy was not compared with the source: {error}")
            return None
        return source

    async def _check(self, source: Side, quiet_seconds: float) -> None:
        survey = await take_survey(source, self._target, self._selection)
        before = await source_ends(source, survey.copying)
        if before and not self._is_forced:
            await asyncio.sleep(quiet_seconds)
            survey = await take_survey(source, self._target, self._selection)
        attempts = 1 if self._is_forced else CHECK_ATTEMPTS
        found = await compare(source, self._target, survey, attempts=attempts)
        begun = await compare_promoting(source, self._target, survey, attempts=attempts)
        self._checked = survey
        self._note_history(survey, found.verdicts | begun)
        problems = describe(found.blocked) + describe(found.pending) + describe(found.problems())
        unfinished = await _unfinished(source, found, before, is_backup=source.is_backup_of(self._target))
        self._require_none([*survey.unmatched.values(), *problems, *unfinished])
        errors = {key: one for key, one in begun.items() if isinstance(one, KafkaError)}
        self._require_none(describe({key: f"the copy cannot be checked: {one}" for key, one in errors.items()}))
        self._problems += describe(found.too_late) + describe(dict.fromkeys(self._diverged, _NO_OFFSETS))
        await self._check_whole_copy(source, survey, before)
        if topics := [name for name in survey.copying if name in survey.originals]:
            access = AccessCopier(source, self._target, self._selection)
            groups = GroupCopier(source, self._target, self._selection, self._messages)
            # A backup's settings cannot have changed since the copy. Copying them again would undo a retention that the
            # operator has raised to keep expired records.
            settings = {} if source.is_backup_of(self._target) else await copy_settings(source, self._target, topics)
            self._require_none(failures_of(settings) + await access.copy() + await groups.copy(self._same_history))
            if access.extra_acls:
                principals = some(sorted({acl.principal for acl in access.extra_acls}))
                self._messages.warn(f"the target has ACLs that the source lacks or has revoked, for {principals}")

    async def _check_whole_copy(self, source: Side, survey: Survey, ends: Mapping[TopicPartition, int]) -> None:
        """Search for lost records. That may take long, so the source must still have the same `ends` afterwards."""
        losses = await find_losses(source, self._target, survey, self._selection, self._same_history.keys())
        self._require_none(describe({key: text for key, text in losses.items() if key.topic in survey.copying}))
        self._problems += describe({key: text for key, text in losses.items() if key.topic not in survey.copying})
        if not self._is_forced:
            now = await source_ends(source, survey.copying)
            self._require_none(describe({key: _NOT_QUIET for key, end in now.items() if end != ends.get(key)}))

    def _note_history(self, survey: Survey, verdicts: Mapping[TopicPartition, Verdict]) -> None:
        for key, verdict in verdicts.items():
            if isinstance(verdict, Stop) and verdict.has_diverged:
                self._diverged.append(key)
            elif not isinstance(verdict, KafkaError):
                self._same_history[key] = survey.mirrors[key.topic].topic.topic_id

    # ---- 2. to 5.

    async def _refuse_copies(self, names: set[str]) -> dict[str, Mirror]:
        """Return the mirrors with their new marks. A running copier may change a mark first."""
        conflicts = 0
        while True:
            current = await selected_mirrors(self._target, self._selection)
            mirrors = {name: mirror for name, mirror in current.items() if name in names}
            copying = [mirror for mirror in mirrors.values() if mirror.mark.state == COPYING]
            if not copying:
                return mirrors
            try:
                await self._target.change_mirrors([one.change(self._promoting_mark(one)) for one in copying])
            except InvalidUpdateVersion:
                conflicts += 1
                if conflicts == CHECK_ATTEMPTS:
                    raise

    def _promoting_mark(self, mirror: Mirror) -> MirrorMark:
        """Store a divergence, whose evidence retention or compaction may remove before the command is repeated."""
        diverged = [key.partition for key in self._diverged if key.topic == mirror.topic.name]
        return mirror.mark.with_diverged(diverged)._replace(state=PROMOTING)

    async def _remove_marks(self, mirrors: Mapping[str, Mirror]) -> None:
        await self._target.change_mirrors([mirror.change(None) for mirror in mirrors.values()])

    async def _wait_for_leaders(
        self, partitions: Mapping[TopicPartition, TopicId], is_ready: Callable[[MirrorPartitionState], bool]
    ) -> None:
        """In a cluster, each leader learns of a new mark in its own time."""
        cluster, attempt = self._target.cluster, 0
        deadline = cluster.deadline()
        while True:
            states = await self._target.describe(partitions)
            partitions = {
                key: partitions[key] for key, one in states.items() if isinstance(one, KafkaError) or not is_ready(one)
            }
            if not partitions:
                return
            attempt += 1
            error = RequestTimedOut(f"the target does not confirm {some(partitions)}; run the command again")
            await cluster.pause(attempt, deadline, error, is_brief=True)

    async def _finish_with_source(self, source: Side, mirrors: Mapping[str, Mirror]) -> dict[TopicPartition, int]:
        """Copy the final offsets, and return the source's ends."""
        groups = GroupCopier(source, self._target, self._selection, self._messages)
        try:
            failures = await groups.copy(self._same_history, is_final=True)
            ends = await source_ends(source, mirrors)
            self._problems += await self._late_changes(source, ends)
        except (KafkaError, MirrorError) as error:
            failures, ends = [f"the final group offsets were not copied: {error}"], {}
        self._require_none(failures)
        names = f" ({some(sorted(groups.copied))})" if groups.copied else ""
        self._messages.inform(f"groups whose offsets were copied: {len(groups.copied):,}{names}")
        if groups.active:
            self._messages.warn(
                f"these groups still have members on the source, and will repeat what they read there from now on: "
                f"{some(groups.active)}; stop those members"
            )
        return ends

    async def _late_changes(self, source: Side, ends: Mapping[TopicPartition, int]) -> list[str]:
        """Describe what the source has created since the check, and the partitions whose end it does not report."""
        checked, late = self._checked.source_topics, []
        for name, topic in (await source.refresh()).items():
            is_known = name in checked and checked[name].topic_id == topic.topic_id
            if self._selection.has_topic(name) and not (
                is_known and len(checked[name].partitions) == len(topic.partitions)
            ):
                late.append(name)
        problems = dict.fromkeys(late, "the source created or grew it during the promotion, which was not copied")
        unknown = [key for key in self._same_history if key not in ends]
        return describe(problems) + describe(dict.fromkeys(unknown, "its last records on the source were not checked"))

    async def _abort_transactions(self, partitions: list[TopicPartition]) -> list[ForcedAbort]:
        """No coordinator of the target knows them, so they would block `read_committed` consumers for good."""
        admin, aborted = self._target.admin, []
        for chunk in chunks(partitions, PARTITIONS_PER_REQUEST):
            for key, producers in all_or_raise(await admin.replicas.producers(chunk)).items():
                for one in (producer for producer in producers if producer.txn_start_offset >= 0):
                    try:
                        await admin.transactions.abort(key, one.txn_start_offset)
                    except InvalidTxnState:  # another promotion has aborted it
                        continue
                    aborted.append(ForcedAbort(*key, one.producer_id, one.txn_start_offset))
                    self._messages.warn(
                        f"aborted the open transaction of producer {one.producer_id} in {key} from offset "
                        f"{one.txn_start_offset}"
                    )
        return aborted


def _is_settled(state: MirrorPartitionState) -> bool:
    return not state.is_copying and state.high_watermark == state.log_end


async def _unfinished(
    source: Side, found: MirrorComparison, before: Mapping[TopicPartition, int], *, is_backup: bool
) -> list[str]:
    """Describe the partitions that could continue, but are not at the end of a quiet source."""
    points = {key: one for key, one in found.verdicts.items() if isinstance(one, CopyPosition)}
    stable = await source.admin.list_offsets(dict.fromkeys(points, LATEST_TIMESTAMP), IsolationLevel.READ_COMMITTED)
    reasons = {}
    for key, point in points.items():
        last_stable = stable[key]
        if isinstance(last_stable, KafkaError):
            reasons[key] = f"the copy cannot be checked: {last_stable}"
        elif reason := _why_incomplete(point, before.get(key), last_stable.offset, is_backup=is_backup):
            reasons[key] = reason
    return describe(reasons)


def _why_incomplete(point: CopyPosition, end_before: int | None, stable: int, *, is_backup: bool) -> str:
    if max(point.source_end, stable) != end_before:
        return _NOT_QUIET
    if point.end < point.source_end:
        return "the copy lacks records; let `ottla mirror run` catch up"
    if stable < point.source_end and not is_backup:  # in a backup it can never end, so the promotion aborts it
        return "the source has an open transaction; let it end, or abort it there"
    return ""
