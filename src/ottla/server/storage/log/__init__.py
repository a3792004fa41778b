"""One partition's log: segments, indexes, producer state (idempotence) and recovery."""
