"""Brokers should agree on the size cap, because each applies its own settings to the partitions that it leads."""

from collections.abc import Iterator, Mapping

from ottla.common.config.size_cap import CLUSTER_CAP, POLICY_SETTING
from ottla.server.cluster.control.reports import Report


def describe_cap_differences(reports: Mapping[int, Report]) -> Iterator[str]:
    """Yield a warning for each setting of the cap in which the brokers differ."""
    if len({report.cap_bytes for report in reports.values()}) > 1:
        yield f"the brokers differ in {CLUSTER_CAP}, so they do not keep to it; give all the same value"
    policies = {node_id: report.cap_policy for node_id, report in reports.items() if report.cap_bytes is not None}
    deleting = [str(node_id) for node_id, policy in policies.items() if policy != "block"]
    if 0 < len(deleting) < len(policies):
        yield (
            f"the brokers differ in {POLICY_SETTING}, so the size cap deletes records on broker "
            f"{', '.join(deleting)}; give all the same value"
        )
