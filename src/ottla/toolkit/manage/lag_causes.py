"""Why a group lags, as far as the brokers know it now. The command line and the console show the same causes.

Only transactions take further requests. Whatever the user may not see, or does not learn in `MAX_SECONDS`, is
left out, so the search for causes never fails.
"""

import asyncio
import shlex
from collections import defaultdict
from collections.abc import Mapping, Sequence
from contextlib import suppress
from enum import StrEnum
from typing import Final, NamedTuple

from ottla.client.admin.admin import Admin
from ottla.client.admin.groups import GroupDescription, MemberDescription
from ottla.client.admin.lag import PartitionLag
from ottla.client.requests.list_offsets import available_offsets
from ottla.common.health.report import ReportedProblem
from ottla.common.inputs.times import format_time
from ottla.common.inputs.wording import some
from ottla.errors import KafkaError
from ottla.model import LATEST_TIMESTAMP, IsolationLevel, TopicPartition
from ottla.toolkit.manage.backlog import find_without_records
from ottla.toolkit.manage.health import ClusterHealth
lazy from ottla.client.admin.transactions import TransactionDescription

type _Transaction = TransactionDescription
"""A `NamedTuple` evaluates the types of its fields. The alias keeps that from running the lazy import."""

MAX_SECONDS: Final = 3.0
_REBALANCING: Final = ("PreparingRebalance", "CompletingRebalance", "Assigning", "Reconciling")


class CauseKind(StrEnum):
    NO_MEMBERS = "no_members"
    REBALANCE = "rebalance"
    UNASSIGNED = "unassigned"
    BLOCKED = "blocked"
    TRANSACTION = "open_transaction"
    NO_RECORDS = "no_records"


class Cause(NamedTuple):
    """One cause. `transaction` is the open one, if the user may describe it."""

    kind: CauseKind
    text: str
    transaction: _Transaction | None = None

    @property
    def remedy(self) -> str | None:
        """The command that ends an open transaction."""
        if self.transaction is None:
            return None
        return shlex.join(["ottla", "transactions", "abort", self.transaction.transactional_id])


async def find_causes(
    admin: Admin, group: GroupDescription, rows: Sequence[PartitionLag], health: ClusterHealth, now_ms: int
) -> list[Cause]:
    """Return the known causes of a group's lag. A rebalance and a blockage are named even if no record waits yet."""
    without_records: set[TopicPartition] = set()
    with suppress(TimeoutError):
        async with asyncio.timeout(MAX_SECONDS):
            without_records = await find_without_records(admin, rows)
    behind = [row for row in rows if row.unread and row.partition not in without_records]
    causes = _causes_among_members(group, behind)
    if without_records:
        text = f"only transaction markers and aborted records remain in {some(sorted(without_records))}"
        causes.append(Cause(CauseKind.NO_RECORDS, text))
    causes += [Cause(CauseKind.BLOCKED, describe_blockage(one)) for one in health.blockages(group.group_id)]
    return causes + await _find_open_transactions(admin, behind, now_ms)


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


async def _find_open_transactions(admin: Admin, behind: Sequence[PartitionLag], now_ms: int) -> list[Cause]:
    starts: Mapping[TopicPartition, int] = {}
    owners: Mapping[TopicPartition, TransactionDescription] = {}
    with suppress(KafkaError, TimeoutError):
        async with asyncio.timeout(MAX_SECONDS):
            starts = await _find_starts(admin, behind)
            owners = await _find_owners(admin, starts) if starts else {}

    held: defaultdict[str | None, list[TopicPartition]] = defaultdict(list)
    for partition in sorted(starts):
        held[owners[partition].transactional_id if partition in owners else None].append(partition)
    return [_transaction_cause(owners.get(partitions[0]), partitions, now_ms) for partitions in held.values()]


async def _find_starts(admin: Admin, behind: Sequence[PartitionLag]) -> dict[TopicPartition, int]:
    """Return the offset at which an open transaction starts, in each partition where the group has not passed it.

    A group that has passed it reads uncommitted records. The offsets are looked up after the rows' high watermarks, so
    that a record which is written in between is not taken for a transaction.
    """
    partitions = [row.partition for row in behind]
    stable = await available_offsets(admin.cluster, partitions, LATEST_TIMESTAMP, IsolationLevel.READ_COMMITTED)
    return {
        row.partition: stable[row.partition]
        for row in behind
        if row.partition in stable and (row.committed or 0) <= stable[row.partition] < (row.high_watermark or 0)
    }


async def _find_owners(
    admin: Admin, starts: Mapping[TopicPartition, int]
) -> dict[TopicPartition, TransactionDescription]:
    """Return the transaction that starts at each offset, if the user may see it."""
    producer_ids = {
        partition: producer.producer_id
        for partition, producers in (await admin.replicas.producers(starts)).items()
        if not isinstance(producers, KafkaError)
        for producer in producers
        if producer.txn_start_offset == starts[partition]
    }
    if not producer_ids:
        return {}
    listed = await admin.transactions.list_transactions(states=["Ongoing"], producer_ids=set(producer_ids.values()))
    described = {one.producer_id: await admin.transactions.describe(one.transactional_id) for one in listed}
    return {
        partition: described[producer_id]
        for partition, producer_id in producer_ids.items()
        if producer_id in described and partition in described[producer_id].partitions
    }


def _transaction_cause(
    owner: TransactionDescription | None, partitions: Sequence[TopicPartition], now_ms: int
) -> Cause:
    effect = f"holds back readers of committed records in {some(partitions)}"
    if owner is None:
        return Cause(CauseKind.TRANSACTION, f"an open transaction {effect}; see `ottla transactions list`")
    age_seconds = max(0, now_ms - (owner.start_time_ms or now_ms)) // 1000
    text = f"the transaction {owner.transactional_id!r} has been open for {age_seconds:,} s, and {effect}"
    return Cause(CauseKind.TRANSACTION, text, owner)
