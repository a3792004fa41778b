"""Brokers must agree on the policy of the size cap, because each applies its own to the partitions that it leads.

Suppose that the cap is full of records that `block` protects, and a broker is replaced by one whose properties lack the
setting. The default policy is `delete`, so that broker would delete those records within seconds of joining.
"""

from __future__ import annotations

from collections.abc import Mapping

from ottla.cluster.control.reports import Report
from ottla.cluster.errors import ClusterError
from ottla.config.broker_config import BrokerConfig
from ottla.config.size_cap import POLICY_SETTING


def check_cap_policy(settings: BrokerConfig, peers: Mapping[int, Report]) -> None:
    """Raise `ClusterError` if a peer has the policy `block`, and `settings` with their dynamic values name no policy.

    An explicit `delete` is accepted, so that the policy can be changed by restarting the brokers one by one.
    """
    if settings.explicit(POLICY_SETTING) is not None:
        return
    for node_id, report in peers.items():
        if report.cap_policy == "block":
            raise ClusterError(
                f"broker {node_id} has {POLICY_SETTING}=block, but this broker lacks that setting, and its size cap "
                f"would delete protected records; set {POLICY_SETTING} on every broker"
            )


def describe_policy_difference(reports: Mapping[int, Report]) -> str | None:
    """Return a warning if only some of the brokers have the policy `block`."""
    deleting = [str(node_id) for node_id, report in reports.items() if report.cap_policy != "block"]
    if len(deleting) in (0, len(reports)):
        return None
    return (
        f"the brokers differ in {POLICY_SETTING}, so the size cap can delete protected records on broker "
        f"{', '.join(deleting)}; give all the same value"
    )
