"""The dry run of `ottla mirror run`: what would be copied, and what cannot be. It changes neither cluster."""

from contextlib import suppress
from itertools import batched
from typing import NamedTuple

from ottla.common.config.replication import SHARE_STATE_FACTOR
from ottla.common.inputs.wording import some
from ottla.errors import ClusterAuthorizationFailed, KafkaError, SecurityDisabled, UnsupportedVersion
from ottla.model import EARLIEST_TIMESTAMP, LATEST_TIMESTAMP, TopicPartition
from ottla.toolkit.mirror.access import PERMISSIONS, read_acls, read_quotas
from ottla.toolkit.mirror.comparison import UP_TO_DATE, compare
from ottla.toolkit.mirror.groups import HIDDEN_GROUPS, is_share_group
from ottla.toolkit.mirror.hazards import future_timestamps, refused_groups, refused_topics, unreadable_records
from ottla.toolkit.mirror.holes import find_losses
from ottla.toolkit.mirror.model import ACLS, GROUPS, QUOTAS, Selection, by_reason
from ottla.toolkit.mirror.producer_ids import check_producers, highest_id
from ottla.toolkit.mirror.resume import CopyPosition
from ottla.toolkit.mirror.settings import left_out
from ottla.toolkit.mirror.side import TOPICS_PER_REQUEST, Side
from ottla.toolkit.mirror.status import CHECK_ATTEMPTS, attended_topics
from ottla.toolkit.mirror.survey import Survey, check_selection, check_target, take_survey


class PlannedTopic(NamedTuple):
    """`offsets` is how many remain to be copied, or None if a leader did not respond."""

    topic: str
    is_new: bool
    partitions: int
    offsets: int | None


class Omission(NamedTuple):
    """Something of the source that the mirror does not copy."""

    kind: str
    name: str
    reason: str


class Preview(NamedTuple):
    """`failures` are those of the omissions that would make a run fail."""

    topics: list[PlannedTopic]
    groups: list[str]
    acls: int
    quotas: int
    not_copied: list[Omission]
    failures: list[Omission]


async def preview(
    source: Side, target: Side, selection: Selection, *, stops_at_end: bool = False, accepts_compaction: bool = False
) -> Preview:
    """Make the checks of a run and list its work. Raises as `Copier.run`."""
    await check_target(target)
    survey = await take_survey(source, target, selection)
    check_selection(survey, selection)
    survey.check_not_promoted()
    if survey.new:
        await check_producers(source, target, await highest_id(source, target))
    if accepts_compaction:
        survey.originals = {name: one.accepting_compaction() for name, one in survey.originals.items()}
    failures, omissions = await _check_topics(source, target, survey, selection)
    unmatched = [Omission("topic", pattern, reason) for pattern, reason in survey.unmatched.items()]
    (failures if stops_at_end and not survey.source_topics else omissions).extend(unmatched)
    listed = await source.admin.groups.list_groups()
    if not listed and GROUPS not in selection.skipped and await source.lacks_cluster_describe():
        failures.append(Omission("group", "all", HIDDEN_GROUPS))
    groups = [one for one in listed if selection.has_group(one.group_id)]
    queues = [one.group_id for one in groups if is_share_group(one)]
    if queues and (reason := await refused_groups(target, SHARE_STATE_FACTOR)):
        failures += [Omission("share group", name, f"on the target, {reason}") for name in queues]
        groups = [one for one in groups if not is_share_group(one)]
    acls, quotas = await _count_access(source, target, selection, failures)
    omissions += await _secrets_and_transactions(source)
    copied_groups = [one.group_id for one in groups]
    if copied_groups and (reason := await refused_groups(target)):
        failures.append(Omission("group", some(copied_groups), f"on the target, {reason}"))
    return Preview(
        await _planned_topics(source, target, survey), copied_groups, acls, quotas, failures + omissions, failures
    )


async def _check_topics(
    source: Side, target: Side, survey: Survey, selection: Selection
) -> tuple[list[Omission], list[Omission]]:
    """Return what would make a run fail, and what else the operator should know about the topics."""
    attended = await attended_topics(target, survey.copying.values())
    found = await compare(source, target, survey, attempts=CHECK_ATTEMPTS, attended=attended)
    failures = [Omission("topic", name, problem) for name, problem in found.blocked.items()]
    omissions = [Omission("topic", name, UP_TO_DATE) for name in found.promoted]
    stops = found.problems()
    copied = {key: one.end for key, one in found.verdicts.items() if isinstance(one, CopyPosition)}
    stops |= await find_losses(source, target, survey, selection, copied.keys())
    timestamps: dict[str, str] = {}
    for chunk in batched(list(survey.originals), TOPICS_PER_REQUEST):
        described = (await source.topic_settings(chunk)).items()
        settings = {name: one for name, one in described if not isinstance(one, KafkaError)}
        for name, one in settings.items():
            omissions += [
                Omission("setting", f"{name}: {text}", "it does not apply to Ottla") for text in left_out(one)
            ]
        refused = await refused_topics(source, target, survey, settings)
        failures += [Omission("topic", name, f"it {problem}") for name, problem in refused.items()]
        stops = await unreadable_records(source, survey, settings, copied) | stops
        timestamps |= await future_timestamps(source, target, settings)
    failures += [Omission("records", some(keys), reason) for reason, keys in by_reason(stops).items()]
    omissions += [Omission("timestamps", some(names), reason) for reason, names in by_reason(timestamps).items()]
    return failures, omissions


async def _planned_topics(source: Side, target: Side, survey: Survey) -> list[PlannedTopic]:
    keys = {
        name: [TopicPartition(name, one.partition) for one in original.topic.partitions]
        for name, original in survey.originals.items()
    }
    everything = [key for partitions in keys.values() for key in partitions]
    starts = await source.offsets(everything, EARLIEST_TIMESTAMP)
    ends = await source.offsets(everything, LATEST_TIMESTAMP)
    copied = await target.offsets([key for one in survey.mirrors.values() for key in one.partitions], LATEST_TIMESTAMP)
    planned = []
    for name, partitions in keys.items():
        offsets: int | None = 0
        for key in partitions:
            start, end, done = starts[key], ends[key], copied.get(key, 0)
            if offsets is None or not (isinstance(start, int) and isinstance(end, int) and isinstance(done, int)):
                offsets = None
            else:
                offsets += max(end - max(start, done), 0)
        planned.append(PlannedTopic(name, name not in survey.mirrors, len(partitions), offsets))
    return planned


async def _count_access(source: Side, target: Side, selection: Selection, omissions: list[Omission]) -> tuple[int, int]:
    acls = quotas = 0
    if source.is_backup_of(target):
        return acls, quotas
    try:
        if found := await read_acls(source, selection):
            await target.admin.acls.describe()
            acls = len(found)
    except SecurityDisabled:
        omissions.append(Omission("ACLs", "all", "the target has no authorizer"))
    except ClusterAuthorizationFailed:
        omissions.append(Omission("ACLs", "all", PERMISSIONS[ACLS]))
    try:
        quotas = len(await read_quotas(source, selection))
    except ClusterAuthorizationFailed:
        omissions.append(Omission("quotas", "all", PERMISSIONS[QUOTAS]))
    return acls, quotas


async def _secrets_and_transactions(source: Side) -> list[Omission]:
    omissions = []
    if await source.lacks_cluster_describe():  # Kafka 4.4 would never respond to the request for users
        for kind in ("group", "SCRAM user"):
            omissions.append(Omission(kind, "unknown", "listing all needs Describe on the source's cluster"))
    else:
        with suppress(UnsupportedVersion, ClusterAuthorizationFailed):
            for user in await source.admin.users.scram_credentials():
                omissions.append(Omission("SCRAM user", user, "its secret cannot be read; see `ottla users set`"))
    with suppress(KafkaError):
        for one in await source.admin.transactions.list_transactions():
            omissions.append(Omission("transactional id", one.transactional_id, "its producer must restart"))
    return omissions
