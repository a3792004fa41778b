"""Released import path of `ottla.client.admin.quorum`."""

from ottla.client.admin.quorum import METADATA_TOPIC, Quorum, QuorumDescription, QuorumReplica, UpgradeType

__all__ = ["METADATA_TOPIC", "Quorum", "QuorumDescription", "QuorumReplica", "UpgradeType"]
