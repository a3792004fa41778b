"""Partition logs in Kafka's on-disk format. All I/O goes through a `FileSystem`; nothing here awaits."""
