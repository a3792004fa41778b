"""Brokers must agree on authorization, because any of them can come to lead any partition."""

from collections.abc import Iterator, Mapping
from typing import Final

from ottla.acls import parse_super_users
from ottla.common.config.broker_config import BrokerConfig
from ottla.server.broker.metadata.image import MetadataView
from ottla.server.cluster.control.reports import Report
from ottla.server.cluster.errors import ClusterError

AUTHORIZER: Final = "authorizer.class.name"
_SUPER_USERS: Final = "super.users"
_ALLOW_EVERYONE: Final = "allow.everyone.if.no.acl.found"


def access_settings(config: BrokerConfig) -> dict[str, str]:
    """Return the settings that decide what a principal may do, in a form that brokers can compare."""
    if not config.text(AUTHORIZER):
        return {AUTHORIZER: ""}
    return {
        AUTHORIZER: "standard",
        _SUPER_USERS: ";".join(sorted(parse_super_users(config.text(_SUPER_USERS) or ""))),
        _ALLOW_EVERYONE: str(config.boolean(_ALLOW_EVERYONE)),
    }


def check_enforces_acls(config: BrokerConfig, view: MetadataView) -> None:
    """Raise `ClusterError` if the cluster has ACLs that this broker would ignore."""
    if len(view.access_rules) and not config.text(AUTHORIZER):
        raise ClusterError(f"the cluster has ACLs, which this broker would ignore; set {AUTHORIZER} on every broker")


def check_matches_peers(config: BrokerConfig, peers: Mapping[int, Report]) -> None:
    """Raise `ClusterError` if a peer has an authorizer and this broker has none."""
    for node_id, report in peers.items():
        if report.access_settings[AUTHORIZER] and not config.text(AUTHORIZER):
            raise ClusterError(
                f"broker {node_id} has an authorizer, but this broker would allow everything; set {AUTHORIZER} on "
                "every broker"
            )


def disagreements(own: Mapping[str, str], peers: Mapping[int, Report]) -> Iterator[str]:
    """Describe each setting that differs from a peer's, as it does for a while during a rolling change."""
    for name, value in own.items():
        if others := [str(node) for node, report in peers.items() if report.access_settings.get(name, value) != value]:
            yield f"{name} differs from that of broker {', '.join(others)}, so access depends on which broker leads"
