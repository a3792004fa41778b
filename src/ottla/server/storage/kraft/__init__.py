"""The KRaft metadata log, its snapshots and its quorum state."""
