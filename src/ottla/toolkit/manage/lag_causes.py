"""Why a group lags, as far as the brokers know it now. The command line and the console show the same causes.

Only transactions take further requests. Whatever the user may not see, or does not learn in `MAX_SECONDS`, is
left out, so the search for causes never fails.
"""

import asyncio
import shlex
from collections import defaultdict
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Final, NamedTuple

from ottla.acls import Operation
from ottla.client.admin.admin import Admin
from ottla.client.admin.groups import GroupDescription, MemberDescription
from ottla.client.admin.lag import GroupLag, PartitionLag
from ottla.client.requests.list_offsets import available_offsets
from ottla.common.health.report import ReportedProblem
from ottla.common.inputs.times import format_time
from ottla.common.inputs.wording import some
from ottla.errors import KafkaError, UnsupportedVersion
from ottla.model import LATEST_TIMESTAMP, IsolationLevel, TopicPartition
from ottla.toolkit.manage.backlog import find_without_records
from ottla.toolkit.manage.health import ClusterHealth
from ottla.toolkit.manage.permissions import topic_denials
from ottla.toolkit.manage.sizes import partitions_of
from ottla.toolkit.manage.unread import GroupProgress
lazy from ottla.client.admin.transactions import TransactionDescription

type _Transaction = TransactionDescription
"""A `NamedTuple` evaluates the types of its fields. The alias keeps that from running the lazy import."""

MAX_SECONDS: Final = 3.0
STUCK_MS: Final = 60_000
"""Waiting for a transaction is normal. But with Kafka's default timeout, no transaction is open for this long."""
_UNFINISHED: Final = ("Ongoing", "PrepareCommit", "PrepareAbort")
"""The states of a transaction for which readers wait."""
_REBALANCING: Final = ("PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling")
_RUNNING: Final = ("Stable", *_REBALANCING)


class CauseKind(StrEnum):
    NO_MEMBERS = "no_members"
    REBALANCE = "rebalance"
    UNASSIGNED = "unassigned"
    BLOCKED = "blocked"
    TRANSACTION = "open_transaction"
    NO_RECORDS = "no_records"


class Cause(NamedTuple):
    """One cause. `transaction` is the open one, if the user may describe it.

    `is_stuck` means that the group is running, and has read up to a transaction that has been open for `STUCK_MS`.
    It then waits if it reads only committed records, which no broker knows.
    `may_be_stuck` means that it is running, and that the transaction's age is unknown.
    """

    kind: CauseKind
    text: str
    transaction: _Transaction | None = None
    is_stuck: bool = False
    may_be_stuck: bool = False

    @property
    def remedy(self) -> str | None:
        """The command that ends an open transaction."""
        if self.transaction is None:
            return None
        return shlex.join(["ottla", "transactions", "abort", self.transaction.transactional_id])


class _OpenTransaction(NamedTuple):
    """The oldest open transaction of a partition. `owner` is None if the user may not describe it."""

    start_offset: int
    owner: _Transaction | None


type _OpenTransactions = Mapping[TopicPartition, _OpenTransaction]


async def find_causes(
    admin: Admin, group: GroupDescription, rows: Sequence[PartitionLag], health: ClusterHealth, now_ms: int
) -> list[Cause]:
    """Return the known causes of a group's lag. A rebalance and a blockage are named even if no record waits yet."""
    without_records = await _find_only_markers(admin, rows)
    behind = [row for row in rows if row.unread and row.partition not in without_records]
    causes = _causes_among_members(group, behind)
    if without_records:
        text = f"only transaction markers and aborted records remain in {some(sorted(without_records))}"
        causes.append(Cause(CauseKind.NO_RECORDS, text))
    causes += [Cause(CauseKind.BLOCKED, describe_blockage(one)) for one in health.blockages(group.group_id)]
    found = await _find_open_transactions(admin, {row.partition: row.high_watermark or 0 for row in behind})
    return causes + await _causes_among_transactions(admin, group.state, behind, found, now_ms)


async def find_held_groups(
    admin: Admin, measured: Sequence[tuple[GroupLag, GroupProgress]], now_ms: int, topic: str | None = None
) -> dict[str, list[Cause]]:
    """Return the open transactions that each group has not passed, in all topics or in one. They are looked up once."""
    topics = [one for one in admin.cluster.topics.values() if topic in (None, one.name) and not one.is_internal]
    ends = await available_offsets(admin.cluster, partitions_of(topics) if measured else (), LATEST_TIMESTAMP)
    found = await _find_open_transactions(admin, ends)
    rows = {one.group_id: {row.partition: row for row in one.partitions} | more.awaited for one, more in measured}
    if any(one.owner is None or _age_ms(one.owner, now_ms) > STUCK_MS for one in found.values()):
        # A group that has waited since its start has no commit there, so only its members show that it reads the
        # partition. That takes a request for each group, so it is asked only now.
        running = [one.group_id for one, _ in measured if one.state in _RUNNING and one.error is None]
        for name, group in (await admin.groups.describe(running)).items():
            for partition in () if isinstance(group, KafkaError) else group.assigned:
                rows[name].setdefault(partition, PartitionLag(partition, None, None, None, None))
    return {
        one.group_id: await _causes_among_transactions(admin, one.state, rows[one.group_id].values(), found, now_ms)
        for one, _ in measured
    }


async def find_old_transactions(admin: Admin, now_ms: int) -> list[TransactionDescription] | None:
    """Return the visible transactions that are older than `STUCK_MS`, oldest first, or None if the search fails.

    This asks the coordinators, because the groups do not reveal every reader that waits. A consumer that uses `assign`
    is in no group, and a transaction that holds only a group's offsets blocks no partition that the group reads.
    """
    try:
        async with asyncio.timeout(MAX_SECONDS):
            try:
                listed = await admin.transactions.list_transactions(states=_UNFINISHED, min_duration_ms=STUCK_MS)
            except UnsupportedVersion:  # Kafka before 3.8 cannot filter by age
                listed = await admin.transactions.list_transactions(states=_UNFINISHED)
            described = await asyncio.gather(*(admin.transactions.describe(one.transactional_id) for one in listed))
    except UnsupportedVersion:
        return []
    except KafkaError, TimeoutError:
        return None
    # A producer may have ended its transaction, and begun the next one, since it was listed.
    old = [one for one in described if one.state in _UNFINISHED and _age_ms(one, now_ms) > STUCK_MS]
    return sorted(old, key=lambda one: _age_ms(one, now_ms), reverse=True)


def _age_ms(transaction: TransactionDescription | None, now_ms: int) -> int:
    """Return 0 if the age is unknown."""
    return max(0, now_ms - transaction.start_time_ms) if transaction and transaction.start_time_ms else 0


def describe_blockage(problem: ReportedProblem) -> str:
    summary = f"share group {problem.group!r} has stopped behind a job of {problem.topic}; see the broker's log"
    return f"since {format_time(problem.since_ms)}, {problem.message or summary}"


def _causes_among_members(group: GroupDescription, behind: Sequence[PartitionLag]) -> list[Cause]:
    if group.state in _REBALANCING:
        text = f"the group is rebalancing, and {_describe_wait(group)}; only the broker's log says since when"
        return [Cause(CauseKind.REBALANCE, text)]
    if not behind:
        return []
    if not group.members:
        return [Cause(CauseKind.NO_MEMBERS, "no member is running")]
    if any(member.assignment is None for member in group.members):  # a protocol whose assignments cannot be read
        return []
    unassigned = sorted({row.partition for row in behind}.difference(group.assigned))
    return [Cause(CauseKind.UNASSIGNED, f"no member reads {some(unassigned)}")] if unassigned else []


def _describe_wait(group: GroupDescription) -> str:
    """Say what a rebalance waits for. No answer of a broker has its age, or the classic members that have rejoined."""
    if group.state == "Assigning":
        return "waits for the broker to compute the new assignment"
    if group.state == "CompletingRebalance":
        return "waits for its leading member to compute the new assignment"
    if group.state == "PreparingRebalance":
        # A new member has just joined, so the suspects are those that still have their old partitions.
        old_members = [member for member in group.members if member.assignment]
        return f"waits until these members have joined again: {_name(old_members or group.members)}"
    # A member keeps its old epoch until it has given up the partitions that others are to get.
    late = [member for member in group.members if member.member_epoch != group.assignment_epoch]
    return f"waits for {_name(late) or 'its members'} to take the new assignment"


def _name(members: Sequence[MemberDescription]) -> str:
    return some(
        f"{one.instance_id or one.member_id!r} (client {one.client_id!r} at {one.client_host.removeprefix('/')})"
        for one in members
    )


async def _find_open_transactions(admin: Admin, ends: Mapping[TopicPartition, int]) -> _OpenTransactions:
    """`ends` are high watermarks that were read earlier, so that a new record is not taken for a transaction."""
    starts: Mapping[TopicPartition, int] = {}
    owners: Mapping[TopicPartition, TransactionDescription] = {}
    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(MAX_SECONDS):
            stable = await available_offsets(admin.cluster, ends, LATEST_TIMESTAMP, IsolationLevel.READ_COMMITTED)
            starts = {partition: offset for partition, offset in stable.items() if offset < ends[partition]}
            owners = await _find_owners(admin, starts) if starts else {}
            # A transaction that has just ended has no owner either, and must not be taken for one of unknown age.
            unowned = starts.keys() - owners.keys()
            stable = await available_offsets(admin.cluster, unowned, LATEST_TIMESTAMP, IsolationLevel.READ_COMMITTED)
            starts = {key: offset for key, offset in starts.items() if stable.get(key, offset) == offset}
    return {partition: _OpenTransaction(offset, owners.get(partition)) for partition, offset in starts.items()}


async def _find_owners(
    admin: Admin, starts: Mapping[TopicPartition, int]
) -> dict[TopicPartition, TransactionDescription]:
    """Return the transaction that starts at each offset, if the user may see it."""
    # A broker logs each denial, and the console's overview comes here every two seconds. So ask only where allowed.
    denials = await topic_denials(admin, {partition.topic for partition in starts}, Operation.READ)
    readable = [partition for partition in starts if partition.topic not in denials]
    producer_ids = {
        partition: producer.producer_id
        for partition, producers in (await admin.replicas.producers(readable)).items()
        if not isinstance(producers, KafkaError)
        for producer in producers
        if producer.txn_start_offset == starts[partition]
    }
    if not producer_ids:
        return {}
    listed = await admin.transactions.list_transactions(states=["Ongoing"], producer_ids=set(producer_ids.values()))
    owners = await asyncio.gather(*(admin.transactions.describe(one.transactional_id) for one in listed))
    described = {one.producer_id: one for one in owners}
    return {
        partition: described[producer_id]
        for partition, producer_id in producer_ids.items()
        if producer_id in described and partition in described[producer_id].partitions
    }


async def _causes_among_transactions(
    admin: Admin, state: str, rows: Iterable[PartitionLag], found: _OpenTransactions, now_ms: int
) -> list[Cause]:
    """Name each transaction whose start the group has not passed. To pass it, a group must read uncommitted records."""
    held: defaultdict[str | None, list[PartitionLag]] = defaultdict(list)
    for row in rows:
        if (one := found.get(row.partition)) and (row.committed or 0) <= one.start_offset:
            held[one.owner and one.owner.transactional_id].append(row)
    causes = []
    for name, held_rows in held.items():
        effect = f"holds back readers of committed records in {some(sorted(row.partition for row in held_rows))}"
        transaction = found[held_rows[0].partition]
        age_ms = _age_ms(transaction.owner, now_ms)
        text = f"the transaction {name!r} has been open for {age_ms // 1000:,} s, and {effect}"
        if name is None:
            text = f"an open transaction {effect}; see `ottla transactions list`"
        is_stuck = state in _RUNNING and age_ms > STUCK_MS and await _has_reached(admin, held_rows, found)
        may_be_stuck = state in _RUNNING and name is None
        causes.append(Cause(CauseKind.TRANSACTION, text, transaction.owner, is_stuck, may_be_stuck))
    return causes


async def _has_reached(admin: Admin, rows: Sequence[PartitionLag], found: _OpenTransactions) -> bool:
    """Return False if, in each of these partitions, the group still has records to read before the transaction."""
    before = [row._replace(high_watermark=found[row.partition].start_offset) for row in rows]
    if any(row.committed is None or not row.unread for row in before):
        return True
    return bool(await _find_only_markers(admin, before))


async def _find_only_markers(admin: Admin, rows: Sequence[PartitionLag]) -> set[TopicPartition]:
    with suppress(TimeoutError):
        async with asyncio.timeout(MAX_SECONDS):
            return await find_without_records(admin, rows)
    return set()
