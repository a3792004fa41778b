"""Released import path of `ottla.client.admin.groups`."""

from ottla.client.admin.groups import (
    CLASSIC,
    CONSUMER,
    CONSUMER_PROTOCOL,
    DEAD,
    GroupDescription,
    GroupListing,
    Groups,
    MemberDescription,
    PartitionLag,
)

__all__ = [
    "CLASSIC",
    "CONSUMER",
    "CONSUMER_PROTOCOL",
    "DEAD",
    "GroupDescription",
    "GroupListing",
    "Groups",
    "MemberDescription",
    "PartitionLag",
]
