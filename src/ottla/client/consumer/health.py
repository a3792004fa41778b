"""Finds what keeps a consumer from doing its job, for `ConsumerStatus.problems`. No I/O."""

from __future__ import annotations

from collections.abc import Mapping
from typing import TYPE_CHECKING

from ottla.client.consumer.letter_tally import LONG_RUN, LetterTally
from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.runtime.outage import Outage
from ottla.model import TopicPartition

if TYPE_CHECKING:
    from ottla.client.consumer.group_consumer import GroupConsumer
    from ottla.client.consumer.processing import Processing


def find_problems(
    subscription: Subscription,
    group: GroupConsumer | None,
    processing: Processing | None,
    letters: LetterTally,
    now: float,
) -> dict[str, str]:
    """Return a sentence for each kind of problem that a consumer has. `now` is the loop time."""
    states = subscription.states.values()
    held = () if processing is None else processing.held
    wanted = [state for state in states if not state.is_paused or state in held]
    found = {"fetch": _describe("cannot read", {state.partition: state.read_outage for state in wanted}, now)}
    if group is not None:
        found["membership"] = group.describe_absence()
        outages = {state.partition: group.commits.outage_of(state) for state in states}
        found["commit"] = _describe("cannot commit", outages, now)
    if processing is not None:
        found["registry"] = processing.describe_registry_outage()
        found["handler"] = processing.describe_failing_record()
    if letters.run >= LONG_RUN:
        found["dead_letters"] = f"the last {letters.run} records became dead letters, last with {letters.last_error}"
    if not states and (group is None or not group.is_subscribed):
        found["stopped"] = "the consumer has no subscription and no assignment"
    return {kind: sentence for kind, sentence in found.items() if sentence is not None}


def is_unreadable(state: PartitionState) -> bool:
    """Return whether the partition's known end is outdated, because its leader has not served it for some time."""
    return state.read_outage is not None and state.read_outage.is_lasting


def _describe(what: str, outages: Mapping[TopicPartition, Outage | None], now: float) -> str | None:
    """Describe the longest of the lasting outages, and count the others."""
    lasting = {partition: outage for partition, outage in outages.items() if outage is not None and outage.is_lasting}
    if not lasting:
        return None
    partition = min(lasting, key=lambda partition: lasting[partition].began_at)
    outage = lasting[partition]
    others = f" and {len(lasting) - 1} more" if len(lasting) > 1 else ""
    return f"{what} partition {partition}{others} for {now - outage.began_at:.0f} s: {outage.reason}"
