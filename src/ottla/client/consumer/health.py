"""Finds what keeps a consumer from doing its job, for `ConsumerStatus.problems`. No I/O."""

from collections.abc import Container, Mapping

from ottla.client.consumer.subscription import PartitionState, Subscription
from ottla.client.runtime.outage import Outage
from ottla.model import TopicPartition
lazy from ottla.client.consumer.group_consumer import GroupConsumer


def find_problems(
    subscription: Subscription, group: GroupConsumer | None, held: Container[PartitionState], now: float
) -> dict[str, str | None]:
    """Return a sentence, or None, for each kind of problem that a consumer can have without a worker.

    `held` are the partitions that a worker has paused although it wants their records. `now` is the loop time.
    """
    states = subscription.states.values()
    wanted = [state for state in states if not state.is_paused or state in held]
    found = {"fetch": _describe("cannot read", {state.partition: state.read_outage for state in wanted}, now)}
    if group is not None:
        found["membership"] = group.describe_absence()
        outages = {state.partition: group.commits.outage_of(state) for state in states}
        found["commit"] = _describe("cannot commit", outages, now)
    if not states and (group is None or not group.is_subscribed):
        found["stopped"] = "the consumer has no subscription and no assignment"
    return found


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
