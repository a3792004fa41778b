"""`ottla mirror promote`: turns mirrors into ordinary topics, to which clients can write.

A *mirror* is a topic of the target cluster that has a source topic's records at the same offsets. Its *mark* is the
setting `ottla.mirror`, which makes the broker refuse all writes except those of the copier, `ottla mirror run`.

A promotion cannot be undone. Once a client has written offset 100 on the target, the source's offset 100 can never be
copied. So `Promotion.run` takes five steps, in this order:

1. Check that the copy is complete and has no holes, and that the source is quiet throughout. Copy the latest settings,
   ACLs and group offsets. If this step finds a problem, the mirrors are still mirrors, and the copier can go on.
2. Change the marks from `copying` to `promoting`, and wait until every leader refuses copies and has flushed. Otherwise
   a copier that still runs could append more of a transaction after step 4 has looked for open ones. Such a copier
   exits by itself once it sees that none of its mirrors is `copying` any more.
3. Copy the final group offsets, so that consumers continue on the target where they stopped on the source. The check
   may have taken long, and groups may have committed since step 1 read their offsets.
4. Abort the open transactions, with their producers' epochs. No coordinator of the target knows them, so nothing else
   would end them, and they would block `read_committed` consumers for good. Step 1 refuses a source with an open
   transaction, so this step matters mainly with `--force`, or if the source is a backup.
5. Remove the marks, and wait until every leader accepts writes.

## If the command is killed or fails

The operator runs it again, and it starts at step 1. The marks are removed last, so the second run still finds the
unfinished mirrors, and each step is safe to repeat. After step 2, though, such a mirror can no longer be completed,
because an abort marker may have taken an offset that the source uses for something else. So a second run does not
refuse the mirror for records that it lacks, but reports them.

If the command was killed in step 5, some topics may be writable already. The second run does not change them. It only
checks that each has the source's last records (`judge_conflicts` in `comparison.py`). If one does not, because the
source has received more since, the run is refused until the operator excludes that topic or adds `--force`.

## What is refused, and what is only reported

| What goes wrong | Without `--force` | With `--force` |
| --- | --- | --- |
| The source is unreachable at the start | `why_lost` in `losses.py` raises | Reported. `Promotion` gets no source |
| Step 1 finds the copy incomplete or the source busy | Refused with `Incomplete` | Reported |
| The source is a backup, and has records past their retention | Refused with `Incomplete` | Reported |
| The source fails in step 1 | Its error is raised | Reported. The source is not used again |
| Step 3 cannot copy the offsets | `Incomplete`; the marks stay `promoting` | Reported |
| The source gets records or topics during steps 2 and 3 | Reported | Reported |

*Reported* means that the promotion is completed, and that the command says what may be lost. The last row cannot be
prevented, because Ottla only reads the source, and so cannot stop its producers. What they write after step 3 is not
even noticed. With `--force`, step 1 also does not wait for the source to become quiet. The function `_rules` decides
everything that `--force` changes in the five steps.

## A partition that has diverged

A partition has *diverged* if the clusters have different records at one offset, for example after the source was
restored from a backup. The source's group offsets then point at other records, so they are never copied into it.
Step 2 lists such partitions in the mark. A second run also compares each partition again, at the last batch before any
trailing abort markers, because those may be the first run's.
"""

import asyncio
from collections.abc import Callable, Mapping
from itertools import batched
from typing import Final, NamedTuple

from ottla.client.requests.results import all_or_raise
from ottla.common.config.mirror_mark import COPYING, PROMOTING, MirrorMark
from ottla.common.inputs.wording import some
from ottla.common.protocol.mirror import MirrorPartitionState
from ottla.errors import InvalidTxnState, InvalidUpdateVersion, KafkaError, RequestTimedOut
from ottla.model import LATEST_TIMESTAMP, SCHEMAS_TOPIC, IsolationLevel, TopicId, TopicPartition
from ottla.toolkit.mirror.access import AccessCopier
from ottla.toolkit.mirror.comparison import MirrorComparison, compare, compare_promoting, describe
from ottla.toolkit.mirror.groups import GroupCopier
from ottla.toolkit.mirror.holes import find_losses
from ottla.toolkit.mirror.model import Messages, MirrorError, Selection, wall_ms
from ottla.toolkit.mirror.resume import CopyPosition, Stop, Verdict
from ottla.toolkit.mirror.settings import copy_settings, failures_of
from ottla.toolkit.mirror.side import PARTITIONS_PER_REQUEST, Side
from ottla.toolkit.mirror.status import PartitionStatus, read_status, selected_mirrors, source_ends
from ottla.toolkit.mirror.survey import Mirror, Survey, take_survey, value_of

QUIET_SECONDS: Final = 2.0
"""How long the source must receive no record."""
CHECK_ATTEMPTS: Final = 20
"""The number of attempts to compare a partition, whose leader may be moving, and to change the marks."""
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


class _Rules(NamedTuple):
    """The ways in which a forced promotion differs from an ordinary one."""

    accepts_loss: bool
    """Whether a problem, or an error of the source, is only reported instead of ending the promotion."""
    watches_source: bool
    """Whether to wait and see if the source is quiet, and to look for writes again late in steps 1 and 3."""
    comparison_attempts: int
    may_lack_schemas: bool
    """Whether the source's registry may have given out schema ids that the copy lacks."""


def _rules(*, is_forced: bool) -> _Rules:
    if is_forced:
        # The source is failing, and clients wait for the target. Waiting or retrying would not change the outcome.
        # The records that the copy lacks, however late they came, are reported by `possible_losses` in `losses.py`.
        return _Rules(accepts_loss=True, watches_source=False, comparison_attempts=1, may_lack_schemas=True)
    return _Rules(accepts_loss=False, watches_source=True, comparison_attempts=CHECK_ATTEMPTS, may_lack_schemas=False)


class Promotion:
    """One promotion of the selected mirrors. `source` is None if it is lost, which needs `is_forced`."""

    def __init__(
        self, source: Side | None, target: Side, selection: Selection, messages: Messages, *, is_forced: bool
    ) -> None:
        self._source = source
        """Also becomes None if the source fails in step 1 of a forced promotion."""
        self._target = target
        self._selection = selection
        self._messages = messages
        self._rules = _rules(is_forced=is_forced)
        self._problems: list[str] = []
        """What is reported at the end."""

        # What step 1 finds out for the later steps
        self._is_from_backup = False  # the source serves a backup of the target
        self._checked = Survey({})  # the topics as they were then
        self._same_history: dict[TopicPartition, TopicId] = {}
        """The partitions whose offsets mean the same in both clusters. Only they get group offsets."""
        self._diverged: list[TopicPartition] = []

    async def run(self, mirrors: Mapping[str, Mirror], quiet_seconds: float = QUIET_SECONDS) -> Promoted:
        """Promote the mirrors. Raises `Incomplete` unless it is forced, `MirrorError` or `KafkaError`."""
        await self._prepare(mirrors, quiet_seconds)  # step 1
        mirrors = await self._refuse_copies(set(mirrors))  # step 2
        status = await self._finish_with_source(mirrors)  # step 3
        aborted = await self._abort_transactions(mirrors)  # step 4
        await self._remove_marks(mirrors)  # step 5

        if self._is_from_backup:
            self._messages.inform(
                "restart these topics' producers and consumers before they continue, because the offsets and sequence "
                "numbers after the backup will be used again"
            )
        distinct_problems = list(dict.fromkeys(self._problems))
        return Promoted(list(mirrors), status, aborted, distinct_problems)

    def _refuse_for(self, problems: list[str]) -> None:
        """Raise `Incomplete` if there are problems. A forced promotion only reports them."""
        if problems and not self._rules.accepts_loss:
            raise Incomplete(problems)
        self._report(problems)

    def _report(self, problems: list[str]) -> None:
        """Tell the operator of problems at the end, and go on."""
        self._problems += problems

    # ---- 1. check the copy

    async def _prepare(self, mirrors: Mapping[str, Mirror], quiet_seconds: float) -> None:
        if self._source is not None:
            try:
                await self._check(self._source, quiet_seconds)
                self._is_from_backup = self._source.is_backup_of(self._target)
            except (KafkaError, MirrorError) as error:
                if not self._rules.accepts_loss:
                    raise
                self._report([f"the copy was not compared with the source: {error}"])
                self._source = None
        if SCHEMAS_TOPIC in mirrors and (self._rules.may_lack_schemas or self._is_from_backup):
            # Suppose that the copy ends with schema 6, and a client has cached the lost schema 7. If the registry gave
            # the id 7 to another schema, that client would decode records with the wrong one. So it leaves a gap.
            await self._target.skip_schema_ids()

    async def _check(self, source: Side, quiet_seconds: float) -> None:
        """Compare the copy with the source, search it for lost records, and then copy the metadata.

        The source counts as quiet if its end offsets do not change from the start until after that search.
        """
        survey = await take_survey(source, self._target, self._selection)
        ends = await source_ends(source, survey.copying)
        if ends and self._rules.watches_source:
            await asyncio.sleep(quiet_seconds)
            survey = await take_survey(source, self._target, self._selection)
        self._checked = survey
        await self._compare_ends(source, survey, ends)
        await self._search_for_losses(source, survey)
        if source.is_backup_of(self._target):  # never for a standby, whose source has applied the same retention
            self._refuse_for(await _find_expired(self._target, survey.copying))
        if self._rules.watches_source:  # the search reads the whole copy, so a producer has had much time to start
            now = await source_ends(source, survey.copying)
            self._refuse_for(describe({key: _NOT_QUIET for key, end in now.items() if end != ends.get(key)}))
        await self._copy_metadata(source, survey)

    async def _compare_ends(self, source: Side, survey: Survey, ends: Mapping[TopicPartition, int]) -> None:
        """Check that each partition of the source has a copy, and that the copy ends with the source's last batch."""
        attempts = self._rules.comparison_attempts
        found = await compare(source, self._target, survey, attempts=attempts)
        # An earlier run that was killed or has failed may have left mirrors in the state `promoting`.
        promoting = await compare_promoting(source, self._target, survey, attempts=attempts)
        self._note_history(survey, found.verdicts | promoting)

        problems = describe(found.blocked) + describe(found.pending) + describe(found.problems())
        unfinished = await _unfinished(source, found, ends, is_backup=source.is_backup_of(self._target))
        self._refuse_for([*survey.unmatched.values(), *problems, *unfinished])

        # A partition that cannot be compared gets no group offsets. Another run may do better, so this is a refusal.
        errors = {key: one for key, one in promoting.items() if isinstance(one, KafkaError)}
        self._refuse_for(describe({key: f"the copy cannot be checked: {one}" for key, one in errors.items()}))
        self._report(describe(found.too_late) + describe(dict.fromkeys(self._diverged, _NO_OFFSETS)))

    def _note_history(self, survey: Survey, verdicts: Mapping[TopicPartition, Verdict]) -> None:
        for key, verdict in verdicts.items():
            if isinstance(verdict, Stop) and verdict.has_diverged:
                self._diverged.append(key)
            elif not isinstance(verdict, KafkaError):
                self._same_history[key] = survey.mirrors[key.topic].topic.topic_id

    async def _search_for_losses(self, source: Side, survey: Survey) -> None:
        """Look for records that the copy has lost below its end, for example in a repair."""
        losses = await find_losses(source, self._target, survey, self._selection, self._same_history.keys())
        self._refuse_for(describe({key: text for key, text in losses.items() if key.topic in survey.copying}))
        # The other mirrors are `promoting` already. A refusal would only leave them read-only.
        self._report(describe({key: text for key, text in losses.items() if key.topic not in survey.copying}))

    async def _copy_metadata(self, source: Side, survey: Survey) -> None:
        """Copy the settings, ACLs, quotas and group offsets now, while a failure still leaves the mirrors intact."""
        topics = [name for name in survey.copying if name in survey.originals]
        if not topics:
            return
        access = AccessCopier(source, self._target, self._selection)
        groups = GroupCopier(source, self._target, self._selection, self._messages)
        # A backup's settings cannot have changed since the copy. Copying them again would undo a retention that the
        # operator has raised to keep expired records.
        settings = {} if source.is_backup_of(self._target) else await copy_settings(source, self._target, topics)
        failures = failures_of(settings)
        failures += await access.copy()
        failures += await groups.copy(self._same_history)
        self._refuse_for(failures)
        if access.extra_acls:
            principals = some(sorted({acl.principal for acl in access.extra_acls}))
            self._messages.warn(f"the target has ACLs that the source lacks or has revoked, for {principals}")

    # ---- 2. refuse further copies

    async def _refuse_copies(self, names: set[str]) -> dict[str, Mirror]:
        """Return the mirrors with their new marks, once all copies that were accepted before are durable."""
        mirrors = await self._mark_as_promoting(names)
        await self._wait_for_leaders(_partitions_of(mirrors), _is_settled)
        return mirrors

    async def _mark_as_promoting(self, names: set[str]) -> dict[str, Mirror]:
        conflicts = 0
        while True:
            current = await selected_mirrors(self._target, self._selection)
            mirrors = {name: mirror for name, mirror in current.items() if name in names}
            copying = [mirror for mirror in mirrors.values() if mirror.mark.state == COPYING]
            if not copying:
                return mirrors
            try:
                await self._target.change_mirrors([one.change(self._promoting_mark(one)) for one in copying])
            except InvalidUpdateVersion:  # a running copier has changed a mark since it was read
                conflicts += 1
                if conflicts == CHECK_ATTEMPTS:
                    raise

    def _promoting_mark(self, mirror: Mirror) -> MirrorMark:
        """Return the new mark, which also lists the partitions that have diverged.

        Suppose that the command is killed, and retention then deletes the source's records that differ. A second run
        would see no divergence without this list, and would copy group offsets that point at the wrong records.
        """
        diverged = [key.partition for key in self._diverged if key.topic == mirror.topic.name]
        return mirror.mark.with_diverged(diverged)._replace(state=PROMOTING)

    # ---- 3. copy the final group offsets

    async def _finish_with_source(self, mirrors: Mapping[str, Mirror]) -> list[PartitionStatus]:
        """Copy the final offsets unless the source is lost, and return what each partition lacks.

        The lag is measured here, because the abort markers of step 4 take up offsets and would make it look smaller.
        """
        ends = {} if self._source is None else await self._copy_final_offsets(self._source, mirrors)
        status = await read_status(self._target, mirrors.values(), ends)
        behind = [TopicPartition(row.topic, row.partition) for row in status if row.lag]
        late = [key for key in behind if key in ends]  # any other lag is from the copier's last report
        if late and self._rules.watches_source:  # after a forced promotion, `possible_losses` reports every lag
            self._report([f"the source received records during the promotion, which were not copied: {some(late)}"])
        return status

    async def _copy_final_offsets(self, source: Side, mirrors: Mapping[str, Mirror]) -> dict[TopicPartition, int]:
        """Returns the source's end offsets as they are afterwards."""
        groups = GroupCopier(source, self._target, self._selection, self._messages)
        try:
            failures = await groups.copy(self._same_history, is_final=True)
            ends = await source_ends(source, mirrors)
            self._report(await self._late_changes(source, ends))
        except (KafkaError, MirrorError) as error:
            failures, ends = [f"the final group offsets were not copied: {error}"], {}
        self._refuse_for(failures)
        names = f" ({some(sorted(groups.copied))})" if groups.copied else ""
        self._messages.inform(f"groups whose offsets were copied: {len(groups.copied):,}{names}")
        if groups.active:
            self._messages.warn(
                f"these groups still have members on the source, and will repeat what they read there from now on: "
                f"{some(groups.active)}; stop those members"
            )
        return ends

    async def _late_changes(self, source: Side, ends: Mapping[TopicPartition, int]) -> list[str]:
        """Describe what the source has created since step 1, and the partitions whose end it does not report."""
        late = []
        for name, topic in (await source.refresh()).items():
            checked = self._checked.source_topics.get(name)
            is_unchanged = (
                checked is not None
                and checked.topic_id == topic.topic_id
                and len(checked.partitions) == len(topic.partitions)
            )
            if self._selection.has_topic(name) and not is_unchanged:
                late.append(name)
        problems = dict.fromkeys(late, "the source created or grew it during the promotion, which was not copied")
        unknown = [key for key in self._same_history if key not in ends]
        return describe(problems) + describe(dict.fromkeys(unknown, "its last records on the source were not checked"))

    # ---- 4. abort the open transactions

    async def _abort_transactions(self, mirrors: Mapping[str, Mirror]) -> list[ForcedAbort]:
        partitions = _partitions_of(mirrors)
        admin, aborted = self._target.admin, []
        for chunk in batched(list(partitions), PARTITIONS_PER_REQUEST):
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
        # An abort marker of another promotion may not be durable yet. If a crash lost it after step 5, its transaction
        # would be open again, and no promotion would come back for it.
        await self._wait_for_leaders(partitions, _is_settled)
        return aborted

    # ---- 5. remove the marks

    async def _remove_marks(self, mirrors: Mapping[str, Mirror]) -> None:
        await self._target.change_mirrors([mirror.change(None) for mirror in mirrors.values()])
        await self._wait_for_leaders(_partitions_of(mirrors), lambda one: not one.is_mirror)

    async def _wait_for_leaders(
        self, partitions: Mapping[TopicPartition, TopicId], is_ready: Callable[[MirrorPartitionState], bool]
    ) -> None:
        """Ask each partition's leader until its state `is_ready`. In a cluster, each learns of a mark in its own time.

        Raises `RequestTimedOut` at the client's deadline, even if the promotion is forced.
        """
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


async def _find_expired(target: Side, mirrors: Mapping[str, Mirror]) -> list[str]:
    """Describe the mirrors whose oldest records retention would delete once they are promoted."""
    problems = {}
    for name, settings in all_or_raise(await target.topic_settings(list(mirrors))).items():
        retention_ms = int(value_of(settings, "retention.ms"))
        if retention_ms < 0 or "delete" not in value_of(settings, "cleanup.policy"):
            continue
        oldest = all_or_raise(await target.admin.list_offsets(dict.fromkeys(mirrors[name].partitions, 0)))
        age_ms = max((wall_ms() - one.timestamp_ms for one in oldest.values() if one.offset >= 0), default=0)
        if age_ms > retention_ms:
            problems[name] = (
                f"its oldest record is {age_ms} ms old, and its retention.ms is {retention_ms}, so the broker would "
                f"delete records at once; to keep them, run `ottla configs set topic {name} retention.ms=-1`"
            )
    return describe(problems)


def _partitions_of(mirrors: Mapping[str, Mirror]) -> dict[TopicPartition, TopicId]:
    return {key: topic_id for mirror in mirrors.values() for key, topic_id in mirror.partitions.items()}


def _is_settled(state: MirrorPartitionState) -> bool:
    """Whether a leader refuses copies, and all that it has appended is durable."""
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
    """Compare the copy's end with the source's: at the start of step 1, now, and as its last stable offset."""
    if max(point.source_end, stable) != end_before:  # `stable` was read last, so it may show an even later write
        return _NOT_QUIET
    if point.end < point.source_end:
        return "the copy lacks records; let `ottla mirror run` catch up"
    if stable < point.source_end and not is_backup:  # in a backup it can never end, so the promotion aborts it
        return "the source has an open transaction; let it end, or abort it there"
    return ""
