"""The consumer group protocol (KIP-848): heartbeats and incremental rebalancing."""
