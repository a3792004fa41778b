"""The classic group protocol: JoinGroup, SyncGroup and rebalancing."""
