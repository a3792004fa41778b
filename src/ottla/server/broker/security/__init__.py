"""Access control and quota enforcement. The stored ACLs and quotas are in `broker.metadata`."""
