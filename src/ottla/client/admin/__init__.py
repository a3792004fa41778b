"""The admin client, with the types of its arguments and results."""

lazy from ottla.acls import Acl, AclFilter, Operation, Pattern, Permission, Resource
lazy from ottla.client.admin.acls import Acls
lazy from ottla.client.admin.admin import BROKER_DEFAULT, Admin, ClusterDescription, CreatedTopic, NewTopic
lazy from ottla.client.admin.configs import AlterOperation, ConfigEntry, ConfigResource, ConfigSource, ResourceType
lazy from ottla.client.admin.groups import GroupDescription, GroupListing, Groups, MemberDescription
lazy from ottla.client.admin.lag import GroupLag, PartitionLag, total_lag
lazy from ottla.client.admin.quorum import Quorum, QuorumDescription, QuorumReplica, UpgradeType
lazy from ottla.client.admin.replicas import ActiveProducer, Election, LogDirectory, Reassignment, Replicas, ReplicaSize
lazy from ottla.client.admin.share_groups import ShareGroups, ShareOffset
lazy from ottla.client.admin.tokens import DelegationToken, Tokens
lazy from ottla.client.admin.transactions import (
    HangingTransaction,
    TransactionDescription,
    TransactionListing,
    Transactions,
)
lazy from ottla.client.admin.users import DEFAULT_ENTITY, QuotaEntity, ScramCredential, ScramMechanism, Users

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
