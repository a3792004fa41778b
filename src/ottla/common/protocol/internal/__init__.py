"""Kafka's storage formats: records of the metadata, group, transaction and share logs."""
