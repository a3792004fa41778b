"""The admin client, with the types of its arguments and results."""

from typing import TYPE_CHECKING, Final

from ottla.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource
from ottla.lazy_exports import lazy_exports

if TYPE_CHECKING:
    from ottla.client.admin.acls import Acls
    from ottla.client.admin.admin import BROKER_DEFAULT, Admin, ClusterDescription, CreatedTopic, NewTopic
    from ottla.client.admin.configs import AlterOperation, ConfigEntry, ConfigResource, ConfigSource, ResourceType
    from ottla.client.admin.groups import GroupDescription, GroupListing, Groups, MemberDescription
    from ottla.client.admin.lag import GroupLag, PartitionLag, total_lag
    from ottla.client.admin.quorum import Quorum, QuorumDescription, QuorumReplica, UpgradeType
    from ottla.client.admin.replicas import ActiveProducer, Election, LogDirectory, Reassignment, Replicas, ReplicaSize
    from ottla.client.admin.share_groups import ShareGroups, ShareOffset
    from ottla.client.admin.tokens import DelegationToken, Tokens
    from ottla.client.admin.transactions import (
        HangingTransaction,
        TransactionDescription,
        TransactionListing,
        Transactions,
    )
    from ottla.client.admin.users import DEFAULT_ENTITY, QuotaEntity, ScramCredential, ScramMechanism, Users

__all__ = [
    "BROKER_DEFAULT",
    "DEFAULT_ENTITY",
    "Acl",
    "AclFilter",
    "Acls",
    "ActiveProducer",
    "Admin",
    "AlterOperation",
    "ClusterDescription",
    "ConfigEntry",
    "ConfigResource",
    "ConfigSource",
    "CreatedTopic",
    "DelegationToken",
    "Election",
    "GroupDescription",
    "GroupLag",
    "GroupListing",
    "Groups",
    "HangingTransaction",
    "LogDirectory",
    "MemberDescription",
    "NewTopic",
    "Operation",
    "PartitionLag",
    "Pattern",
    "Permission",
    "Quorum",
    "QuorumDescription",
    "QuorumReplica",
    "QuotaEntity",
    "Reassignment",
    "ReplicaSize",
    "Replicas",
    "Resource",
    "ResourceType",
    "ScramCredential",
    "ScramMechanism",
    "ShareGroups",
    "ShareOffset",
    "Tokens",
    "TransactionDescription",
    "TransactionListing",
    "Transactions",
    "UpgradeType",
    "Users",
    "total_lag",
]

_MODULES: Final = {
    "Acls": "acls",
    "ActiveProducer": "replicas",
    "Admin": "admin",
    "AlterOperation": "configs",
    "BROKER_DEFAULT": "admin",
    "ClusterDescription": "admin",
    "ConfigEntry": "configs",
    "ConfigResource": "configs",
    "ConfigSource": "configs",
    "CreatedTopic": "admin",
    "DEFAULT_ENTITY": "users",
    "DelegationToken": "tokens",
    "Election": "replicas",
    "GroupDescription": "groups",
    "GroupLag": "lag",
    "GroupListing": "groups",
    "Groups": "groups",
    "LogDirectory": "replicas",
    "MemberDescription": "groups",
    "NewTopic": "admin",
    "PartitionLag": "lag",
    "Quorum": "quorum",
    "QuorumDescription": "quorum",
    "QuorumReplica": "quorum",
    "QuotaEntity": "users",
    "Reassignment": "replicas",
    "ReplicaSize": "replicas",
    "Replicas": "replicas",
    "ResourceType": "configs",
    "ScramCredential": "users",
    "ScramMechanism": "users",
    "ShareGroups": "share_groups",
    "ShareOffset": "share_groups",
    "Tokens": "tokens",
    "HangingTransaction": "transactions",
    "TransactionDescription": "transactions",
    "TransactionListing": "transactions",
    "Transactions": "transactions",
    "UpgradeType": "quorum",
    "Users": "users",
    "total_lag": "lag",
}

__getattr__ = lazy_exports(__name__, _MODULES)
